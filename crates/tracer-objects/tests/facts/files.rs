//! Tests how facts are read from files: the formats, errors, and reloads after a change. Some tests read the files of
//! whole clusters.

use crate::{facts, read, write, write_temp_file};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use tracer_istio::mesh::facts::{Delta, Fact, Kind};
use tracer_objects::{ClusterEvent, FactFiles, FactsError, IstioInstallation, ObjectKind, lower, read_facts};

fn namespace(name: &str) -> String {
    format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}\n")
}

/// Returns the names of the objects in a file or directory.
fn object_names(path: &Path) -> Result<Vec<String>, FactsError> {
    let mut facts = FactFiles::open(&[path.to_owned()], IstioInstallation::default())?;
    let names = facts.load()?.into_iter().filter_map(|event| match event {
        ClusterEvent::Applied(object) => Some(object.metadata().name.clone()),
        _ => None,
    });
    Ok(names.collect())
}

fn load_error(path: &Path) -> String {
    object_names(path).expect_err("no facts").to_string()
}

#[test]
fn splits_documents_at_markers() {
    let (a, b) = (namespace("a"), namespace("b"));
    let block = "# a comment\napiVersion: v1\nkind: Namespace\nmetadata:\n  name: c\n  annotations:\n    text: |\n      a\n\n       --- b\n";
    for text in [
        format!("{a}---\n{b}"),
        format!("---\n{a}---\n---\n# nothing\n---\n{b}---\n"),
        format!("%YAML 1.2\n---\n{a}...\n---\n{b}..."),
        format!("\u{feff}{a}--- # b\n{b}"),
        format!("---\r\n{}---\r\n{}", a.replace('\n', "\r\n"), b.replace('\n', "\r\n")),
        format!("--- {a}--- {b}"),
        format!("{block}---\n{b}"),
    ] {
        assert_eq!(facts(&text).len(), 2, "{text:?}");
    }
}

#[test]
fn reads_nested_lists_and_json() {
    let (a, b) = (namespace("a"), namespace("b"));
    for text in [
        format!("{{apiVersion: v1, kind: List, metadata: {{resourceVersion: ''}}, items: [{a}, {b}]}}"),
        format!("items: [{{kind: List, apiVersion: v1, items: [{a}]}}, {b}]\nkind: List\napiVersion: v1"),
        "apiVersion: v1\nkind: NamespaceList\nitems:\n- metadata: {name: a}\n- metadata: {name: b}\n".to_owned(),
        r#"{"apiVersion":"v1","kind":"List","items":[{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"a","labels":null}},
           {"apiVersion":"v1","kind":"Namespace","metadata":{"name":"b"}}]}"#
            .to_owned(),
    ] {
        assert_eq!(facts(&text).len(), 2, "{text:?}");
    }
    assert_eq!(facts("{apiVersion: v1, kind: List, items: []}").len(), 0);
    assert_eq!(facts("{apiVersion: v1, kind: List, items: null}").len(), 0);
}

#[test]
fn counts_objects_of_unknown_kinds() {
    let class = "{apiVersion: networking.k8s.io/v1, kind: IngressClass, metadata: {name: a}, spec: [anything: goes]}";
    let account = "{apiVersion: v1, kind: ServiceAccount, metadata: {name: a}}";
    let text = format!("{class}\n---\n{{kind: List, items: [{account}, {class}, {}]}}", namespace("a"));
    let facts = read(&text).expect("readable facts");
    let expected = BTreeMap::from([("ServiceAccount".to_owned(), 1), ("IngressClass".to_owned(), 2)]);
    assert_eq!(facts.report.unknown_kinds, expected);
    assert_eq!(facts.report.objects, 1);
}

#[test]
fn reports_every_kind_as_synced() {
    let (_dir, file) = write_temp_file(namespace("a"));
    let mut facts = FactFiles::open(&[file], IstioInstallation::default()).expect("facts");
    let events = facts.load().expect("readable facts");
    let synced: Vec<_> = events
        .iter()
        .filter_map(|event| match event {
            ClusterEvent::Synced(kind) => Some(*kind),
            _ => None,
        })
        .collect();
    assert_eq!(synced, ObjectKind::IN_FILES);
}

#[test]
fn reads_the_files_of_a_directory_except_hidden_ones() {
    let dir = TempDir::new().expect("a temporary directory");
    let inner = dir.path().join("..2026_08_01");
    std::fs::create_dir(&inner).expect("a directory");
    write(&inner.join("b.yml"), namespace("b"));
    symlink(inner.join("b.yml"), dir.path().join("b.yml")).expect("a symlink");
    write(&dir.path().join("a.yaml"), namespace("a"));
    write(&dir.path().join("c.json"), r#"{"apiVersion":"v1","kind":"Namespace","metadata":{"name":"c"}}"#);
    write(&dir.path().join(".hidden.yaml"), "{");
    write(&dir.path().join("README.md"), "# not facts {");
    assert_eq!(object_names(dir.path()).expect("readable facts"), ["a", "b", "c"]);
}

#[test]
fn reports_unreadable_files() {
    let dir = TempDir::new().expect("a temporary directory");
    let missing = dir.path().join("missing.yaml");
    let expected = format!(
        "cannot read facts from {}: No such file or directory (os error 2); try a file, a directory, or - for stdin",
        missing.display()
    );
    assert_eq!(load_error(&missing), expected);
    let expected =
        format!("cannot read facts from {}: the directory has no .yaml, .yml or .json file", dir.path().display());
    assert_eq!(load_error(dir.path()), expected);

    let (_dir, file) = write_temp_file(b"kind: \0");
    let expected = format!("cannot read facts from {}: byte 6 is zero; expected YAML or JSON", file.display());
    assert_eq!(load_error(&file), expected);

    let twice = FactFiles::open(&["-".into(), "-".into()], IstioInstallation::default());
    let twice = twice.err().map(|error| error.to_string());
    assert_eq!(twice.as_deref(), Some("`--facts -` can be used only once, because it reads stdin"));
}

fn pod(name: &str, ip: &str) -> String {
    format!("{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, namespace: a}}, status: {{podIP: {ip}}}}}\n")
}

fn open_and_load(path: PathBuf) -> FactFiles {
    let mut facts = FactFiles::open(&[path], IstioInstallation::default()).expect("facts");
    facts.load().expect("readable facts");
    facts
}

/// Loads the files again. Returns `+web-0` for an applied object and `-web-0` for a deleted one.
fn load_changes(facts: &mut FactFiles) -> Vec<String> {
    let events = facts.load().expect("readable facts");
    let changes = events.into_iter().map(|event| match event {
        ClusterEvent::Applied(object) => format!("+{}", object.metadata().name),
        ClusterEvent::Deleted { object, .. } => format!("-{}", object.name),
        ClusterEvent::Synced(kind) => format!("={kind}"),
        other => format!("{other:?}"),
    });
    changes.collect()
}

#[test]
fn reports_only_the_differences_after_a_reload() {
    let (_dir, file) =
        write_temp_file([pod("a", "10.0.0.1"), pod("b", "10.0.0.2"), pod("c", "10.0.0.3")].join("---\n"));
    let mut facts = open_and_load(file.clone());
    assert_eq!(load_changes(&mut facts), Vec::<String>::new());
    write(&file, [pod("c", "10.0.0.3"), pod("b", "10.0.0.9"), pod("d", "10.0.0.1")].join("---\n"));
    assert_eq!(load_changes(&mut facts), ["-a", "+b", "+d"]);
    assert_eq!(load_changes(&mut facts), Vec::<String>::new());
}

#[test]
fn keeps_the_objects_if_a_reload_fails() {
    let (_dir, file) = write_temp_file([pod("a", "10.0.0.1"), pod("b", "10.0.0.2")].join("---\n"));
    let mut facts = open_and_load(file.clone());
    write(&file, "{");
    facts.load().expect_err("malformed facts");
    fs::remove_file(&file).expect("the file was there");
    facts.load().expect_err("no file");
    write(&file, pod("b", "10.0.0.2"));
    assert_eq!(load_changes(&mut facts), ["-a"]);
}

#[tokio::test(start_paused = true)]
async fn reports_a_change_once() {
    let (_dir, file) = write_temp_file(pod("a", "10.0.0.1"));
    let mut facts = open_and_load(file.clone());
    let timeout = Duration::from_mins(1);
    let unchanged = tokio::time::timeout(timeout, facts.changed()).await;
    unchanged.expect_err("nothing changed");

    write(&file, pod("bb", "10.0.0.1"));
    tokio::time::timeout(timeout, facts.changed()).await.expect("the file changed");
    assert_eq!(load_changes(&mut facts), ["-a", "+bb"]);
    tokio::time::timeout(timeout, facts.changed()).await.expect_err("nothing changed since");

    write(&file, "{");
    tokio::time::timeout(timeout, facts.changed()).await.expect("the file changed");
    facts.load().expect_err("malformed facts");
    tokio::time::timeout(timeout, facts.changed()).await.expect_err("the same error is reported once");
}

#[tokio::test(start_paused = true)]
async fn notices_new_files_and_the_symlink_swap_of_a_mounted_config_map() {
    let dir = TempDir::new().expect("a temporary directory");
    let at = |name: &str| dir.path().join(name);
    for (version, name) in [("..1", "a"), ("..2", "b")] {
        fs::create_dir(at(version)).expect("a directory");
        write(&at(version).join("facts.yaml"), pod(name, "10.0.0.1"));
    }
    symlink("..1", at("..data")).expect("a symlink");
    symlink("..data/facts.yaml", at("facts.yaml")).expect("a symlink");
    let mut facts = open_and_load(dir.path().to_owned());
    let timeout = Duration::from_mins(1);

    symlink("..2", at("..tmp")).expect("a symlink");
    fs::rename(at("..tmp"), at("..data")).expect("a rename");
    tokio::time::timeout(timeout, facts.changed()).await.expect("the mount was swapped");
    assert_eq!(load_changes(&mut facts), ["-a", "+b"]);

    write(&at("more.yaml"), pod("c", "10.0.0.3"));
    tokio::time::timeout(timeout, facts.changed()).await.expect("a file was added");
    assert_eq!(load_changes(&mut facts), ["+c"]);

    fs::remove_file(at("more.yaml")).expect("the file was there");
    tokio::time::timeout(timeout, facts.changed()).await.expect("a file was removed");
    assert_eq!(load_changes(&mut facts), ["-c"]);
}

#[tokio::test(start_paused = true)]
async fn standard_input_never_changes() {
    let mut facts = FactFiles::open(&["-".into()], IstioInstallation::default()).expect("facts");
    let timeout = Duration::from_hours(1);
    tokio::time::timeout(timeout, facts.changed()).await.expect_err("standard input cannot change");
}

#[test]
fn remembers_the_objects_of_a_pipe() {
    let dir = TempDir::new().expect("a temporary directory");
    let pipe = dir.path().join("pipe");
    let mkfifo = std::process::Command::new("mkfifo").arg(&pipe).status().expect("mkfifo");
    assert!(mkfifo.success());
    let other = dir.path().join("other.yaml");
    write(&other, pod("b", "10.0.0.2"));
    let writer = {
        let pipe = pipe.clone();
        std::thread::spawn(move || fs::write(pipe, pod("a", "10.0.0.1")))
    };
    let mut facts = FactFiles::open(&[pipe, other.clone()], IstioInstallation::default()).expect("facts");
    facts.load().expect("readable facts");
    writer.join().expect("the writer ends").expect("the pipe takes it");
    write(&other, pod("c", "10.0.0.2"));
    assert_eq!(load_changes(&mut facts), ["-b", "+c"], "the pipe's objects are still there");
}

/// Returns the path of each `cluster.yaml` in the lab's meshes and in `testing/data/truth`.
fn cluster_files() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    for (folder, minimum) in [("../../testing/lab/meshes", 4), ("../../testing/data/truth", 40)] {
        let entries = std::fs::read_dir(root.join(folder)).expect("the clusters are in the repository");
        let clusters = entries.map(|entry| entry.expect("an entry").path().join("cluster.yaml"));
        let clusters: Vec<_> = clusters.filter(|cluster| cluster.exists()).collect();
        assert!(clusters.len() >= minimum, "only {} clusters in {folder}", clusters.len());
        files.extend(clusters);
    }
    files
}

#[test]
fn every_object_of_a_cluster_becomes_a_fact() {
    for file in cluster_files() {
        let text = std::fs::read_to_string(&file).expect("the mesh is in the repository");
        let objects = text.lines().filter(|line| line.starts_with("kind: ")).count();
        let facts = read_facts(std::slice::from_ref(&file), &IstioInstallation::default()).expect("readable facts");
        assert_eq!(facts.skipped, [], "{}", file.display());
        assert!(facts.report.unknown_kinds.is_empty() && facts.report.remarks.is_empty(), "{:?}", facts.report);
        let upserts = facts.deltas.iter().filter(|delta| matches!(delta, Delta::Upsert(_))).count();
        assert_eq!(upserts, objects, "{}", file.display());
        for kind in [Kind::Pod, Kind::Service, Kind::EndpointSlice, Kind::Namespace] {
            let has_kind = facts.deltas.iter().any(|delta| matches!(delta, Delta::Upsert(fact) if fact.kind() == kind));
            assert!(has_kind, "no {kind:?} in {}", file.display());
        }
    }
}

#[test]
fn objects_on_a_tape_become_the_same_facts() {
    for file in cluster_files() {
        let istio = IstioInstallation::default();
        let mut files = FactFiles::open(&[file], istio.clone()).expect("facts");
        for event in files.load().expect("readable facts") {
            let json = serde_json::to_string(&event).expect("events are JSON");
            let parsed: ClusterEvent = serde_json::from_str(&json).expect("its own JSON");
            assert_eq!(parsed, event);
            assert_eq!(lower(&parsed, &istio), lower(&event, &istio));
        }
    }
}

#[test]
fn json_and_yaml_have_the_same_objects() {
    for file in cluster_files() {
        let text = std::fs::read_to_string(&file).expect("the mesh is in the repository");
        let items: Vec<serde_json::Value> = serde_saphyr::from_multiple(&text).expect("YAML");
        let list = serde_json::json!({"apiVersion": "v1", "kind": "List", "items": items});
        let (_dir, json) = write_temp_file(list.to_string());
        let load = |path| {
            let mut files = FactFiles::open(&[path], IstioInstallation::default()).expect("facts");
            files.load().expect("readable facts")
        };
        assert_eq!(load(json), load(file));
    }
}

#[test]
fn does_not_store_private_values() {
    let secret = "keep-this-out";
    let text = format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: a, namespace: b, annotations: {{note: {secret}, \
         sidecar.istio.io/status: '{{}}'}}, managedFields: [{{manager: {secret}}}]}}\nspec:\n  volumes: [{{name: {secret}}}]\n  \
         containers:\n  - {{name: {secret}, image: {secret}, command: [{secret}], args: [{secret}], env: [{{name: A, value: {secret}}}]}}\n  \
         - {{name: istio-proxy, image: 'p:1', args: [{secret}], env: [{{name: A, value: {secret}}}]}}\n  \
         initContainers:\n  - {{name: istio-init, image: {secret}, args: [-p, '15001'], env: [{{name: A, value: {secret}}}]}}\n---\n\
         apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: istio, namespace: istio-system}}\ndata:\n  meshNetworks: {secret}\n  \
         mesh: |\n    trustDomain: td\n    extensionProviders: [{{name: {secret}}}]\n"
    );
    let (_dir, file) = write_temp_file(&text);
    let mut files = FactFiles::open(&[file], IstioInstallation::default()).expect("facts");
    let events = files.load().expect("readable facts");
    let stored = events.iter().map(|event| serde_json::to_string(event).expect("events are JSON")).collect::<String>();
    assert!(!stored.contains(secret), "{stored}");
    assert!(stored.contains("15001") && stored.contains("\"p:1\"") && stored.contains("\"td\""), "{stored}");
    let deltas = events.iter().filter_map(|event| lower(event, &IstioInstallation::default()).expect("good values"));
    assert!(deltas.into_iter().any(|delta| matches!(delta, Delta::Upsert(fact) if matches!(*fact, Fact::Pod(_)))));
}
