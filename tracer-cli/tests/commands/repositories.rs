//! Tests `analyze`, `impact` and `explain` on the files of a repository: overlays, other files, tables and SARIF.

use crate::impact::shop::{Printed, object, run_command, workload};
use serde_json::Value;

const KUSTOMIZATION: &str = "resources: [../base, policy.yaml]\nnamePrefix: prod-\n";

fn app() -> String {
    let cart = workload("Deployment", "cart", "cart").replace("image: app", "image: app, args: ['http://web.shop']");
    let web =
        object("v1", "Service", "web", "{selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}]}");
    cart + &web + &workload("Deployment", "web", "web")
}

fn denial() -> String {
    object("security.istio.io/v1", "AuthorizationPolicy", "deny-all", "{}")
}

fn run(files: &[(&str, &str)], args: &str) -> Printed {
    run_command(&files.iter().map(|(name, text)| (*name, text.as_bytes())).collect::<Vec<_>>(), args)
}

/// Runs the program where the only other program is a script `name`, which logs its arguments.
#[cfg(unix)]
fn run_with_renderer((name, script): (&str, &str), kustomization: &str, args: &str) -> Printed {
    let folder = tempfile::tempdir().unwrap();
    let rendered = app().replace("name: cart", "name: prod-cart") + &denial();
    let script = format!("#!/bin/sh\necho \"ran with $*\" >&2\n{script}\n");
    for (file, text) in [
        ("base/kustomization.yaml", "resources: [app.yaml]"),
        ("base/app.yaml", &format!("# one\n# two\n{}", app())),
        ("prod/kustomization.yaml", kustomization),
        ("prod/policy.yaml", &denial()),
        ("rendered", &rendered),
        ("script", &script),
    ] {
        std::fs::create_dir_all(folder.path().join(file).parent().unwrap()).unwrap();
        std::fs::write(folder.path().join(file), text).unwrap();
    }
    // A file that this process has written cannot run while the child of another test holds it open.
    let install = format!("mkdir bin && cp script bin/{name} && chmod +x bin/{name}");
    assert!(std::process::Command::new("sh").args(["-c", &install]).current_dir(&folder).status().unwrap().success());
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    command.current_dir(&folder).args(args.split(' ')).env("PATH", folder.path().join("bin")).env_remove("RUST_LOG");
    let (output, text) = (command.output().unwrap(), |bytes| String::from_utf8(bytes).unwrap());
    Printed { status: output.status.code().unwrap(), out: text(output.stdout), errors: text(output.stderr) }
}

#[cfg(unix)]
const RENDER: &str = "/bin/cat rendered";

#[cfg(unix)]
#[test]
fn renders_an_overlay_and_names_its_source_files() {
    for args in ["analyze -k prod", "analyze -f prod", "analyze -f prod/kustomization.yaml"] {
        let found = ["base/app.yaml:7: error: authorization-denied", "ran with kustomize prod"];
        run_with_renderer(("kubectl", RENDER), KUSTOMIZATION, args).assert(1, &found);
    }
    run_with_renderer(("kustomize", RENDER), KUSTOMIZATION, "analyze -k prod").assert(1, &["ran with build prod"]);
    let run = |args| run_with_renderer(("kubectl", RENDER), KUSTOMIZATION, args);
    run("explain -k prod --from shop/prod-cart --to http://web.shop").assert(0, &["authorization-denied"]);
    run("impact --base base/app.yaml -k prod").assert(1, &["breaks Deployment shop/prod-cart -> web.shop:80"]);
}

#[cfg(unix)]
#[test]
fn a_missing_or_failing_renderer_is_an_error() {
    run_with_renderer(("other", ""), KUSTOMIZATION, "analyze -k prod")
        .assert(2, &["neither kubectl nor kustomize", "`kubectl kustomize prod`"]);
    let failing = format!("{RENDER}; printf 'no \\033[2Jbase' >&2; exit 3");
    let printed = run_with_renderer(("kubectl", &failing), KUSTOMIZATION, "analyze -k prod");
    printed.assert(2, &["cannot render the overlay prod: `kubectl kustomize` failed", "base"]);
    assert!(printed.out.is_empty() && !printed.errors.contains('\x1b'));
    run_with_renderer(("kubectl", ""), KUSTOMIZATION, "analyze -k prod").assert(2, &["contains no object"]);
}

#[cfg(unix)]
#[test]
fn only_the_flag_k_lets_kustomize_fetch_or_configure_plugins() {
    for kustomization in [
        "resources: ['https://example.com/app.yaml']",
        "Resources: [github.com/team/repo//base]",
        "components: ['git@example.com:team/repo']",
        "patches: [{path: 'http://example.com/patch.yaml'}]",
        "configMapGenerator: [{name: a, files: ['key=https://example.com/a']}]",
        "helmCharts: [{name: web}]",
        "transformers: [policy.yaml]",
        "resources: [",
    ] {
        let refused = run_with_renderer(("kubectl", RENDER), kustomization, "analyze -f prod");
        refused.assert(2, &["use -k prod"]);
        assert!(!refused.errors.contains("ran with"), "{kustomization}");
        run_with_renderer(("kubectl", RENDER), kustomization, "analyze -k prod")
            .assert(1, &["ran with kustomize prod"]);
    }
    let annotated = format!("{KUSTOMIZATION}commonAnnotations: {{docs: 'https://example.com'}}");
    run_with_renderer(("kubectl", RENDER), &annotated, "analyze -f prod").assert(1, &["authorization-denied"]);
}

#[test]
fn names_and_skips_the_files_that_are_no_manifests() {
    let app = app();
    let files = [
        ("all/app.yaml", &*app),
        ("all/owners.yaml", "team: shop"),
        ("all/board.json", r#"{"panels": [{"kind": "row"}]}"#),
    ];
    run(&files, "analyze -f all").assert(0, &["all/board.json, all/owners.yaml"]);
    run(&files, "explain --facts all --from shop/cart --to http://web.shop").assert(0, &["all/owners.yaml is skipped"]);
    run(
        &[&files[..], &[("calls", r#"{"from":"shop/cart","to":"http://ann:secret@web.shop/?key=secret"}"#)]].concat(),
        "impact -f all --facts all --calls calls --allow-gaps mesh-config",
    )
    .assert(0, &["all/owners.yaml is skipped", "shop/cart -> http://web.shop/ "]);
    run(&files, "analyze -f all/app.yaml all/owners.yaml").assert(2, &["all/owners.yaml"]);
    let beside = |text| run(&[files[0], ("all/other.yaml", text)], "analyze -f all");
    beside("objects:\n- {apiVersion: security.istio.io/v1, kind: AuthorizationPolicy}")
        .assert(1, &["gap (unread-change): all/other.yaml"]);
    beside("a: [").assert(1, &["gap (unread-change): all/other.yaml"]);
    beside("apiVersion: v1\nkind: Service\nspec: [").assert(2, &["all/other.yaml"]);
}

#[test]
fn uses_the_users_table_and_names_its_mistakes() {
    let table = "- name: Mine\n  source: wiki\n  images: [app]\n  ports:\n  - {number: 7777, sends: tcp, by: ip}\n";
    let web = workload("Deployment", "web", "web");
    let analyze =
        |table: &str| run(&[("web.yaml", &web), ("apps.yaml", table)], "analyze -f web.yaml --applications apps.yaml");
    analyze(table).assert(1, &["runs Mine (image app)", "name: tcp-7777"]);
    analyze(&table.replace("by: ip", "by: address")).assert(2, &["apps.yaml:5: expected one of ip, name"]);
    run(&[("web.yaml", &web)], "analyze -f web.yaml --applications none.yaml").assert(2, &["none.yaml"]);
}

#[test]
fn shows_guesses_only_on_request() {
    let set = object(
        "apps/v1",
        "StatefulSet",
        "db",
        "{replicas: 2, template: {spec: {containers: [{name: db, ports: [{containerPort: 7000}]}]}}}",
    );
    run(&[("db.yaml", &set)], "analyze -f db.yaml").assert(0, &["0 errors, 0 hints", "--guesses shows 1 more finding"]);
    run(&[("db.yaml", &set)], "analyze -f db.yaml --guesses").assert(0, &["db.yaml:5: guess: plaintext-to-strict"]);
}

/// Returns the rule, the level, the file and the line of each result.
fn list_results(printed: &Printed) -> Vec<String> {
    let log: Value = serde_json::from_str(&printed.out).unwrap_or_else(|_| panic!("{printed:?}"));
    let run = &log["runs"][0];
    let describe = |result: &Value| {
        let (place, rule) = (&result["locations"][0]["physicalLocation"], &result["ruleId"]);
        assert!(run["tool"]["driver"]["rules"].as_array().unwrap().iter().any(|own| own["id"] == *rule));
        format!("{rule} {} {}:{}", result["level"], place["artifactLocation"]["uri"], place["region"]["startLine"])
            .replace('"', "")
    };
    assert_eq!(log["version"], "2.1.0");
    run["results"].as_array().unwrap().iter().map(describe).collect()
}

#[test]
fn sarif_has_the_file_and_the_line() {
    let (old, new) = (app(), app() + &denial());
    let from_helm = new.replace("---\n", "---\n# Source: shop/templates/all.yaml\n");
    let files = [
        ("old.yaml", &*old),
        ("n#w.yaml", &*new),
        ("helm.yaml", &*from_helm),
        ("chart/Chart.yaml", ""),
        ("chart/templates/all.yaml", "{{ if .Values.on }}\napiVersion: v1\nkind: Service\n"),
        ("calls", r#"{"from":"shop/cart","to":"http://web.shop"}"#),
    ];
    let results = |args: &str, status| {
        let printed = run(&files, &format!("{args} -o sarif"));
        assert_eq!(printed.status, status, "{printed:?}");
        list_results(&printed)
    };
    assert_eq!(results("analyze -f old.yaml", 0), [""; 0]);
    assert_eq!(results("analyze -f ./n#w.yaml", 1), ["authorization-denied error n%23w.yaml:5"]);
    assert_eq!(
        results("analyze -f helm.yaml --chart chart", 1),
        ["authorization-denied error chart/templates/all.yaml:3"]
    );
    assert_eq!(results("impact --base old.yaml -f n#w.yaml", 1)[0], "authorization-denied error n%23w.yaml:19");
    assert!(results("impact --facts old.yaml --calls calls -f n#w.yaml", 1)[0].starts_with("breaks error n%23w.yaml:"));
    run(&files, "impact --strict -o sarif").assert(2, &["needs -f or -k"]);
}

#[test]
fn a_comparison_follows_fail_on() {
    let new = app() + &object("security.istio.io/v1", "PeerAuthentication", "off", "{mtls: {mode: DISABLE}}");
    let files = [("old.yaml", &*app()), ("new.yaml", &*new), ("gone.yaml", &app().replace("port: 80,", "port: 81,"))];
    run(&files, "impact --base old.yaml -f old.yaml").assert(0, &["Both renders have the same objects"]);
    run(&files, "impact --base old.yaml -f new.yaml").assert(0, &["decrypts Deployment shop/cart -> web.shop:80"]);
    run(&files, "impact --base old.yaml -f new.yaml --fail-on decrypts").assert(1, &["would change"]);
    run(&files, "impact --base old.yaml -f gone.yaml --fail-on breaks")
        .assert(1, &["breaks Deployment shop/cart -> web.shop:80"]);
}

#[test]
fn a_policy_cuts_off_an_istiod_that_the_facts_lack() {
    let policy = |ports: &str| {
        let spec = format!(
            "{{podSelector: {{matchLabels: {{app: web}}}}, policyTypes: [Egress], egress: [{{ports: [{{port: 53, protocol: UDP}}, {ports}]}}]}}"
        );
        object("networking.k8s.io/v1", "NetworkPolicy", "out", &spec)
    };
    let impact = |ports| {
        let files = [
            ("app.yaml", &*app()),
            ("new.yaml", &*policy(ports)),
            ("calls", r#"{"from":"shop/cart","to":"http://web.shop"}"#),
        ];
        run(&files, "impact --facts app.yaml --calls calls -f new.yaml --allow-gaps mesh-config")
    };
    impact("{port: 443}").assert(1, &["is cut off from istiod"]);
    impact("{port: 15012}").assert(0, &[]);
}
