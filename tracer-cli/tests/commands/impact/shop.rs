//! A small cluster from manifests, and a way to run `impact` on it.

use std::fs;
use std::process::Command;

/// What the command did.
#[derive(Debug)]
pub(crate) struct Printed {
    pub(crate) status: i32,
    pub(crate) out: String,
    pub(crate) errors: String,
}

impl Printed {
    /// Checks the exit status, and that the output or the errors have these texts. Line breaks do not count.
    #[track_caller]
    pub(crate) fn assert(&self, status: i32, texts: &[&str]) {
        let all = format!("{} {}", self.out, self.errors).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            self.status == status && texts.iter().all(|text| all.contains(text)),
            "expected {status} and {texts:?}, got {}:\n{}{}",
            self.status,
            self.out,
            self.errors
        );
    }
}

/// Runs `impact` with the arguments in a folder that has these files.
pub(crate) fn run(files: &[(&str, &[u8])], args: &str) -> Printed {
    run_command(files, &format!("impact {args}"))
}

/// Runs the program with the arguments in a folder that has these files.
pub(crate) fn run_command(files: &[(&str, &[u8])], args: &str) -> Printed {
    let folder = tempfile::tempdir().expect("a folder");
    for (name, content) in files {
        let path = folder.path().join(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("a new folder");
        fs::write(path, content).expect("a new file");
    }
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    command.current_dir(&folder).args(args.split_whitespace()).env_remove("RUST_LOG");
    let output = command.output().expect("mesh-tracer runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    Printed { status: output.status.code().expect("a status"), out: text(output.stdout), errors: text(output.stderr) }
}

/// Returns an object of the namespace `shop`.
pub(crate) fn object(api_version: &str, kind: &str, name: &str, spec: &str) -> String {
    format!("---\napiVersion: {api_version}\nkind: {kind}\nmetadata: {{name: {name}, namespace: shop}}\nspec: {spec}\n")
}

pub(crate) fn namespace(name: &str, labels: &str) -> String {
    format!("---\napiVersion: v1\nkind: Namespace\nmetadata: {{name: {name}, labels: {{{labels}}}}}\n")
}

/// Returns a workload whose pods have the label `app: APP` and declare the port 8080 as `http`.
pub(crate) fn workload(kind: &str, name: &str, app: &str) -> String {
    let container = "{name: app, image: app, ports: [{name: http, containerPort: 8080}]}";
    let template = format!(
        "{{metadata: {{labels: {{app: {app}}}}}, spec: {{serviceAccountName: {app}, containers: [{container}]}}}}"
    );
    let spec = format!("{{replicas: 2, selector: {{matchLabels: {{app: {app}}}}}, template: {template}}}");
    object("apps/v1", kind, name, &spec)
}

/// Returns a Service that leads from port 80 to the port `http` of the pods with the label `app: NAME`.
pub(crate) fn service(name: &str, ip: &str) -> String {
    let spec =
        format!("{{clusterIP: {ip}, selector: {{app: {name}}}, ports: [{{name: http, port: 80, targetPort: http}}]}}");
    object("v1", "Service", name, &spec)
}

pub(crate) fn mtls(mode: &str) -> String {
    object("security.istio.io/v1", "PeerAuthentication", "default", &format!("{{mtls: {{mode: {mode}}}}}"))
}

pub(crate) fn authorization(spec: &str) -> String {
    object("security.istio.io/v1", "AuthorizationPolicy", "web", spec)
}
