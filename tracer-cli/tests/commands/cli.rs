//! Tests the program `mesh-tracer`: its messages, its output and its exit status.

mod kubeconfig;

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use tracer_cli::cli::Cli;

/// Returns `mesh-tracer` with these arguments and without settings from the environment.
fn mesh_tracer(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    for name in ["RUST_LOG", "NODE_NAME", "NO_COLOR", "KUBECONFIG", "KUBERNETES_SERVICE_HOST"] {
        command.env_remove(name);
    }
    command.args(args).stdin(Stdio::null());
    command
}

fn run(args: &[&str]) -> Output {
    mesh_tracer(args).output().unwrap()
}

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

/// Asserts that the program failed with this status, and with one line of stderr that contains all words.
fn assert_error(output: &Output, status: i32, words: &[&str]) {
    let message = stderr(output);
    assert_eq!(output.status.code(), Some(status), "{message}");
    assert_eq!(message.lines().count(), 1, "expected one line: {message}");
    for word in words {
        assert!(message.contains(word), "{word:?} is not in {message}");
    }
}

const FACTS: &str = "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop}\n";

fn write_facts(dir: &Path) -> String {
    write(dir, "cluster.yaml", FACTS)
}

fn write(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

const COMMANDS: [&str; 11] =
    ["run", "observe", "why", "explain", "impact", "replay", "check", "status", "version", "page", "completions"];

#[test]
fn help_begins_with_an_example() {
    for command in COMMANDS {
        let output = run(&[command, "--help"]);
        assert_eq!(output.status.code(), Some(0));
        let text = stdout(&output);
        let example = text.lines().next().unwrap();
        let words = example.trim().trim_start_matches("sudo ");
        assert!(words.starts_with(&format!("mesh-tracer {command}")), "{example}");
    }
    let text = stdout(&run(&["--help"]));
    assert!(text.lines().next().unwrap().contains("mesh-tracer run --facts"), "{text}");
}

#[test]
fn examples_in_help_are_valid() {
    // The files in the examples do not exist, so the commands fail. The test therefore checks only that the error is
    // not about invalid arguments. Such an error would contain "Usage:".
    let dir = tempfile::tempdir().unwrap();
    // Skip `check`, because it would load the probes.
    for command in COMMANDS.into_iter().filter(|command| *command != "check") {
        let text = stdout(&run(&[command, "--help"]));
        let example = text.lines().next().unwrap().trim().trim_start_matches("sudo ").to_owned();
        let words: Vec<&str> = example.split(" > ").next().unwrap().split(' ').skip(1).collect();
        let output = mesh_tracer(&words).current_dir(dir.path()).output().unwrap();
        assert!(!stderr(&output).contains("Usage:"), "{example}: {}", stderr(&output));
    }
}

/// Only parses the documented commands. `tests/cluster` also runs most of them.
#[test]
fn commands_in_the_documentation_are_valid() {
    let mut count = 0;
    for page in ["README.md", "docs/analyze.md", "docs/impact.md", "docs/install.md", "docs/oncall.md"] {
        let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page)).unwrap();
        for block in text.split("```").skip(1).step_by(2) {
            for line in block.lines() {
                let line = line.trim_start_matches("$ ").trim_start_matches("kubectl ");
                let Some(line) = line.strip_prefix("mesh-tracer ") else { continue };
                let words = line.split(" #").next().unwrap().split('|').next().unwrap().split_whitespace();
                let words: Vec<_> = ["mesh-tracer"].into_iter().chain(words).map(Into::into).collect();
                if let Err(error) = Cli::parse_all(words) {
                    panic!("{page}: {line}: {error}");
                }
                count += 1;
            }
        }
    }
    assert!(count > 15, "{count}");
}

/// A new user pastes these commands in a fresh clone. In a printed answer, `...` stands for lines that are left out.
#[test]
fn the_examples_of_the_readme_are_real_and_need_only_the_clone() {
    let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let readme = fs::read_to_string(checkout.join("README.md")).unwrap();
    let run_example = |start: &str| {
        let block = readme.split("```\n").find(|block| block.starts_with(start)).unwrap();
        let (line, shown) = block.split_once('\n').unwrap();
        let words: Vec<_> = line.trim_start_matches("$ ").split_whitespace().skip(1).collect();
        let output = mesh_tracer(&words).current_dir(&checkout).output().unwrap();
        assert!(output.status.success(), "{line}: {}", stderr(&output));
        (stdout(&output), shown)
    };
    let (why, shown) = run_example("$ mesh-tracer why ");
    assert!(shown.contains("REJECTED  plaintext-to-strict"), "{shown}");
    let mut rest = why.as_str();
    for part in shown.split("...\n") {
        rest = rest.split_once(part).unwrap_or_else(|| panic!("the answer lacks\n{part}\nin\n{why}")).1;
    }
    let (explain, _) = run_example("mesh-tracer explain ");
    assert!(explain.starts_with("MESH-ROUTED  service-vip"), "{explain}");
}

/// kubectl runs `kubectl-mesh_tracer` from the PATH, with the arguments after `kubectl mesh-tracer`.
#[test]
fn works_as_a_kubectl_plugin() {
    let dir = tempfile::tempdir().unwrap();
    let plugin = dir.path().join("kubectl-mesh_tracer");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_mesh-tracer"), &plugin).unwrap();
    let run = |args: &[&str]| {
        let mut command = Command::new("sh");
        command.args(["-c", "exec kubectl-mesh_tracer \"$@\"", "sh"]).args(args).stdin(Stdio::null());
        command.env("PATH", format!("{}:/usr/bin:/bin", dir.path().display()));
        command.env("KUBECONFIG", dir.path().join("none")).output().unwrap()
    };
    let help = stdout(&run(&["why", "--help"]));
    assert!(help.contains("Usage: kubectl mesh-tracer why"), "{help}");
    let version = stdout(&run(&["--version"]));
    assert_eq!(version, stdout(&mesh_tracer(&["--version"]).output().unwrap()));
    let invalid = run(&["why", "--nothing"]);
    assert_eq!(invalid.status.code(), Some(2));
    assert!(stderr(&invalid).contains("Usage: kubectl mesh-tracer why"), "{}", stderr(&invalid));
    // If no daemon runs on this machine, the plugin reads from the cluster. With `--socket`, it reads only from the
    // given socket.
    for command in ["why", "observe", "status"] {
        let from_cluster = run(&[command]);
        assert!(stderr(&from_cluster).contains("kubeconfig"), "{command}: {}", stderr(&from_cluster));
        let from_socket = run(&[command, "--socket", "/nowhere/flows.sock"]);
        assert!(stderr(&from_socket).contains("no daemon is running"), "{command}: {}", stderr(&from_socket));
    }
}

#[test]
fn invalid_usage_exits_with_2_and_names_valid_values() {
    for (args, words) in [
        (&["observe", "--class", "reject"][..], &["rejected", "headless-fallback", "undetermined"][..]),
        (&["observe", "--reason", "nope"], &["plaintext-to-strict", "blackhole"]),
        (&["observe", "--cause", "nope"], &["port-undeclared"]),
        (&["observe", "--reporter", "both"], &["source", "destination"]),
        (&["observe", "--pod", "a/b/c"], &["shop/web-0"]),
        (&["observe", "--ip", "10.0.0.300"], &["10.244.0.0/16"]),
        (&["observe", "--since", "soon"], &["5m"]),
        (&["observe", "--port", "70000"], &["65535"]),
        (&["observe", "--not"], &["--not needs a filter"]),
        (&["observe", "--not", "--not", "--rejected"], &["twice"]),
        (&["observe", "--follow", "--until", "5m"], &["--until"]),
        (&["observe", "--journal", "a", "--socket", "b"], &["--socket"]),
        (&["run", "--facts", "x", "--journal-size", "lots"], &["256MiB"]),
        (&["run", "--facts", "x", "--journal-size", "1KiB"], &["at least"]),
        (&["run", "--facts", "x", "--verdict-deadline", "0s"], &["longer than 0s"]),
        (&["run", "--facts", "x", "--listen", "9464"], &["--listen"]),
        (&["frobnicate"], &["Usage"]),
        (&[], &["Usage"]),
    ] {
        let output = run(args);
        assert_eq!(output.status.code(), Some(2), "{args:?}: {}", stderr(&output));
        for word in words {
            assert!(stderr(&output).contains(word), "{args:?}: {word:?} is not in {}", stderr(&output));
        }
        assert_eq!(output.stdout, [] as [u8; 0]);
    }
}

#[test]
#[cfg(target_os = "linux")]
fn reports_contradictory_settings_in_one_line() {
    assert_error(&run(&["run"]), 2, &["no facts", "--facts FILE"]);
    assert_error(
        &run(&["run", "--facts", "x", "--scope", "all", "--pod-cidr", "10.0.0.0/8"]),
        2,
        &["--pod-cidr", "--scope all"],
    );
    assert_error(
        &run(&["run", "--facts", "x", "--verdict-deadline", "9s"]),
        2,
        &["--verdict-deadline 9s", "--stall-deadline 5s"],
    );
    assert_error(&run(&["run", "--facts", "x", "--node-name", ""]), 2, &["--node-name is empty"]);
    assert_error(&run(&["status", "--log", "a=b=c"]), 2, &["invalid --log \"a=b=c\":"]);
}

#[test]
#[cfg(target_os = "linux")]
fn reports_unreadable_facts_before_the_daemon_starts() {
    let dir = tempfile::tempdir().unwrap();
    let run = |facts: &str| {
        let socket = dir.path().join("s").display().to_string();
        mesh_tracer(&["run", "--facts", facts, "--listen", "127.0.0.1:0", "--socket", &socket, "--log", "error"])
            .output()
            .unwrap()
    };
    assert_error(&run("/nowhere/cluster.yaml"), 2, &["/nowhere/cluster.yaml"]);
    assert_error(
        &run(&write(dir.path(), "half.yaml", "kind: Pod\nmetadata: {name: [\n")),
        2,
        &["half.yaml", "document 1", "line"],
    );
    assert_error(&run(&write(dir.path(), "not.yaml", "\tno: yaml: at: all")), 2, &["not.yaml", "line 1"]);
    assert!(!dir.path().join("s").exists(), "a failed start must not leave a socket behind");
}

#[test]
#[cfg(target_os = "linux")]
fn reports_an_unusable_address_or_socket() {
    let dir = tempfile::tempdir().unwrap();
    let facts = write_facts(dir.path());
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = other.local_addr().unwrap().to_string();
    let socket = dir.path().join("flows.sock").display().to_string();
    let run =
        |more: &[&str]| mesh_tracer(&[&["run", "--facts", &facts, "--log", "error"], more].concat()).output().unwrap();
    assert_error(&run(&["--listen", &address, "--socket", &socket]), 3, &[&address, "in use", "--listen ADDR:PORT"]);

    let _running = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    assert_error(
        &run(&["--listen", "127.0.0.1:0", "--socket", &socket]),
        3,
        &["already running", &socket, "--socket PATH"],
    );
}

#[test]
#[cfg(target_os = "linux")]
fn reports_a_missing_daemon() {
    let socket = "/nowhere/flows.sock";
    for command in [&["observe", "--socket", socket][..], &["status", "--socket", socket]] {
        assert_error(&run(command), 3, &[socket, "mesh-tracer run --facts", "--journal FILE"]);
    }
    // Without a daemon, `version` still prints the version of the client.
    let output = run(&["version", "--socket", socket]);
    assert_error(&output, 1, &[socket, "mesh-tracer run --facts"]);
    assert_eq!(stdout(&output), format!("client  {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
#[cfg(target_os = "linux")]
fn reads_the_configuration_file_and_prefers_flags() {
    let dir = tempfile::tempdir().unwrap();
    let valid = write(
        dir.path(),
        "good.toml",
        "facts = [\"/nowhere/a.yaml\", \"/nowhere/b.yaml\"]\nlisten = \"127.0.0.1:0\"\nfirst-bytes = false\n\
         verdict-deadline = \"9s\"\njournal-size = 1048576\n",
    );
    let deadlines = ["--verdict-deadline 9s", "--stall-deadline 5s"];
    assert_error(&run(&["run", "--config", &valid]), 2, &deadlines);
    let socket = dir.path().join("s").display().to_string();
    let flags = ["run", "--config", &valid, "--verdict-deadline", "2s", "--socket", &socket, "--log", "error"];
    assert_error(&run(&flags), 2, &["/nowhere/a.yaml"]);
    assert_error(&run(&[&flags[..], &["--facts", "/nowhere/flag.yaml"]].concat()), 2, &["/nowhere/flag.yaml"]);

    for (text, words) in [
        ("journa = \"x\"", &["line 1, column 1: unknown key", "journal-size", "verdict-deadline"][..]),
        ("config = \"x\"", &["unknown key"]),
        ("scope = \"all\"\n  listen = \"nonsense\"", &["line 2, column 12: key \"listen\"", "expected an IP address"]),
        ("listen = 1.5", &["key \"listen\"", "float"]),
        ("[run]\nlisten = \"x\"", &["line 1", "unknown key"]),
        ("journal = true", &["key \"journal\"", "use the same value as for the flag --journal"]),
        ("scope = \"some\"", &["key \"scope\"", "expected one of pods, all"]),
        ("journal-size = 1", &["key \"journal-size\"", "expected at least"]),
        ("listen = ", &["bad.toml", "line 1"]),
    ] {
        let invalid = write(dir.path(), "bad.toml", text);
        assert_error(&run(&["run", "--config", &invalid]), 2, &[&[invalid.as_str()], words].concat());
    }
    assert_error(&run(&["run", "--config", "/nowhere/c.toml"]), 2, &["/nowhere/c.toml", "--config FILE"]);
}

/// A user who may run `mesh-tracer` in the daemon's pod must not be able to read the pod's secrets with it.
#[test]
#[cfg(target_os = "linux")]
fn errors_do_not_contain_text_of_files() {
    let dir = tempfile::tempdir().unwrap();
    for (text, secret) in [
        ("eyJhbGciOiJSUzI1NiJ9.c2VjcmV0", "eyJ"),
        ("PASSWORD=hunter2", "hunter2"),
        ("PASSWORD=\"hunter2\"", "hunter2"),
        ("listen = \"hunter2\"", "hunter2"),
        ("scope = \"hunter2\"", "hunter2"),
        ("root:hunter2:0:0\n", "hunter2"),
        ("a: b\nhunter2: [\n", "hunter2"),
        ("hunter2: 1\nhunter2: 2", "hunter2"),
        ("\"hunter2\"", "hunter2"),
        ("{\"kind\": \"Pod\", \"spec\": \"hunter2\"}", "hunter2"),
        ("{\"mesh_tracer_tape\": \"hunter2\"}", "hunter2"),
        ("4711", "4711"),
    ] {
        let file = write(dir.path(), "secret", text);
        for command in [
            &["run", "--config", &file][..],
            &["check", "--facts", &file],
            &["explain", "--from", "a/b", "--to", "10.0.0.1:1", "--facts", &file],
            &["replay", &file],
            &["observe", "--tape", &file],
            &["observe", "--journal", &file, "-o", "json"],
        ] {
            let output = run(command);
            let printed = format!("{}{}", String::from_utf8_lossy(&output.stdout), stderr(&output));
            assert!(!printed.contains(secret), "{command:?} of {text:?}: {printed}");
        }
    }
}

#[test]
fn exits_without_a_message_if_the_pipe_is_closed() {
    let mut child =
        mesh_tracer(&["completions", "bash"]).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), stderr(&output).as_str()), (Some(0), ""));
}

#[test]
fn prints_completions_for_each_shell() {
    for (shell, word) in [("bash", "complete -F"), ("zsh", "#compdef mesh-tracer"), ("fish", "complete -c mesh-tracer")]
    {
        let output = run(&["completions", shell]);
        assert_eq!(output.status.code(), Some(0));
        assert!(stdout(&output).contains(word), "{shell}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn check_shows_every_requirement_and_its_fix() {
    let dir = tempfile::tempdir().unwrap();
    let mut incomplete = std::fs::File::create(dir.path().join("half.yaml")).unwrap();
    incomplete.write_all(b"kind: Pod\nmetadata: {").unwrap();
    let output = mesh_tracer(&["check", "--facts", "half.yaml"]).current_dir(dir.path()).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    let text = stdout(&output);
    for word in ["kernel", "btf", "cgroup2", "CAP_BPF", "CAP_PERFMON", "CAP_NET_ADMIN", "facts"] {
        assert!(text.lines().any(|line| line.split_whitespace().nth(1) == Some(word)), "{word} is not in {text}");
    }
    let facts = text.lines().find(|line| line.contains(" facts ")).unwrap();
    assert!(facts.starts_with("FAIL") && facts.contains("half.yaml") && facts.contains("fix:"), "{facts}");
    assert!(!text.contains('\u{1b}'), "the output to a pipe must not have colours");
    let coloured = mesh_tracer(&["check", "--color", "always"]).output().unwrap();
    assert!(stdout(&coloured).contains('\u{1b}'));
}

#[test]
#[cfg(target_os = "linux")]
fn check_counts_the_objects_of_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let namespace = |name: &str| format!("---\n{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}\n");
    fs::write(&file, namespace("shop") + &namespace("data")).unwrap();
    let text = stdout(&mesh_tracer(&["check", "--facts"]).arg(file.path()).output().unwrap());
    assert!(text.contains(" 2 objects"), "{text}");
}

#[test]
#[cfg(target_os = "linux")]
fn check_shows_which_connections_would_be_traced() {
    let cluster = concat!(env!("CARGO_MANIFEST_DIR"), "/../testing/lab/meshes/demo/cluster.yaml");
    let scope = |node: &str| {
        let output = mesh_tracer(&["check", "--facts", cluster, "--node-name", node]).output().unwrap();
        let text = stdout(&output);
        text.lines().find(|line| line.contains(" scope ")).map_or_else(|| panic!("{text}"), str::to_owned)
    };
    let known = scope("node-1");
    assert!(known.starts_with("OK") && known.contains("node node-1"), "{known}");
    let unknown = scope("laptop");
    assert!(unknown.starts_with("WARN") && unknown.contains("all connections"), "{unknown}");
    assert!(unknown.contains("--node-name") && unknown.contains("--pod-cidr"), "{unknown}");
}

#[test]
fn explain_requires_one_question_and_facts() {
    let dir = tempfile::tempdir().unwrap();
    let facts = write_facts(dir.path());
    for (args, words) in [
        (&["explain"][..], &["<FLOW_ID|--batch <FILE|->|--to"][..]),
        (&["explain", "--from", "a/b", "--facts", &facts], &["--to <DESTINATION>"]),
        (&["explain", "--from", "a/b", "--to", "10.0.0.1:80"], &["no facts are given", "--kube", "--facts FILE"]),
        (
            &["explain", "--from", "a/b", "--to", "10.0.0.1:80", "--facts", &facts, "--kube"],
            &["--facts cannot be used with --kube"],
        ),
        (&["explain", "n1-1-1", "--facts", &facts], &["cannot be used with"]),
        // A flow id with `--kube` is valid: the API server would forward the request to the daemon that reported the
        // flow. The command fails only because the test has no kubeconfig.
        (&["explain", "n1-1-1", "--kube=test"], &["cannot read kubeconfig"]),
        (&["explain", "n1-1-1", "--from", "a/b"], &["cannot be used with"]),
        (&["explain", "--from", "a/b", "--to", "10.0.0.1:80", "--facts", &facts, "--host", "x"], &["--send <WHAT>"]),
        (
            &["explain", "--batch", "-", "--facts", &facts, "--fail-on", "refused"],
            &["rejected, unmeshed, undetermined"],
        ),
    ] {
        let output = run(args);
        let message = stderr(&output);
        assert_eq!(output.status.code(), Some(2), "{args:?}: {message}");
        for word in words {
            assert!(message.contains(word), "{word:?} is not in {message}");
        }
    }
    assert_error(
        &run(&["explain", "--batch", "-", "--facts", "-"]),
        2,
        &["--facts - and --batch -", "use a file for one of them"],
    );
    assert_error(&run(&["explain", "--batch", "/no/such", "--facts", &facts]), 2, &["/no/such", "try a file"]);
    let question = ["explain", "--from", "a/b", "--to", "10.0.0.1:80", "--facts", &facts];
    assert_error(&run(&question), 2, &["pod a/b is not among the facts"]);
    assert_error(
        &run(&["explain", "n1-1-1", "--socket", "/no/such.sock"]),
        3,
        &["/no/such.sock", "no daemon is running", "with -A"],
    );
}

#[test]
fn explain_prints_the_verdict_and_sets_the_exit_status() {
    let demo = concat!(env!("CARGO_MANIFEST_DIR"), "/../testing/lab/meshes/demo/cluster.yaml");
    let question = ["explain", "--facts", demo, "--from", "search/es-0", "--to", "10.244.1.21:9300", "--send", "tcp"];
    let output = run(&question);
    assert_eq!(output.status.code(), Some(0), "a rejected call must not fail without --fail-on: {}", stderr(&output));
    assert!(stdout(&output).starts_with("REJECTED  plaintext-to-strict (port-undeclared)"), "{}", stdout(&output));
    let output = run(&[&question[..], &["-o", "json", "--fail-on", "undetermined,rejected"]].concat());
    assert_eq!(output.status.code(), Some(1));
    assert!(stdout(&output).starts_with(r#"{"version":"v1","class":"rejected""#), "{}", stdout(&output));
    let mut child = mesh_tracer(&["explain", "--facts", demo, "--batch", "-", "-o", "json"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"{\"id\":1}\n").unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(stdout(&output).starts_with(r#"{"id":1,"error":"to is missing"#), "{}", stdout(&output));
    assert_error(&output, 2, &["1 of 1 lines"]);
}
