//! The Go templates with which an alert names its client, its server and its `why` command.

const CLIENT: [&str; 2] = ["source_workload_namespace", "source_workload"];
const SERVICE: [&str; 2] = ["destination_service_namespace", "destination_service_name"];
const SERVER: [&str; 2] = ["destination_workload_namespace", "destination_workload"];

/// Returns a template that sets `$name` to the first `namespace/name` of these labels that is no placeholder.
///
/// A pod can give its owner any name, so only names that are safe in a shell count.
fn choose_name(labels: &[[&str; 2]]) -> String {
    let candidates =
        labels.iter().map(|[namespace, name]| format!(r#"(print $labels.{namespace} "/" $labels.{name})"#));
    [
        r#"{{ $name := "" }}{{ range args "#,
        &candidates.collect::<Vec<_>>().join(" "),
        r#" }}{{ if and (not $name) (match "^[a-z0-9][a-z0-9-]*/[a-z0-9][a-z0-9.-]*$" .) "#,
        r#"(not (match "^(unknown/unknown|other/other)$" .)) }}{{ $name = . }}{{ end }}{{ end }}"#,
    ]
    .concat()
}

fn print_name(labels: &[[&str; 2]], fallback: &str) -> String {
    [&choose_name(labels), r#"{{ or $name ""#, fallback, r#"" }}"#].concat()
}

pub(super) fn name_workload() -> String {
    print_name(&[["workload_namespace", "workload"]], "an unnamed workload")
}

/// Returns the label `subject`, by which Alertmanager groups the alerts on calls.
pub(super) fn name_subject() -> String {
    print_name(&[SERVICE, SERVER, CLIENT], "unnamed")
}

pub(super) fn summarize_call() -> String {
    [
        &print_name(&[CLIENT], "an outside or unnamed client"),
        " -> ",
        &print_name(&[SERVICE, SERVER], "an outside or unnamed server"),
        r#": {{ reReplaceAll "^(unknown|other)$" "no certain reason" $labels.reason }}"#,
        r#"{{ if not (match "^(unknown|other|)$" $labels.cause) }} ({{ $labels.cause }}){{ end }}"#,
    ]
    .concat()
}

/// Returns the command that explains the calls. It prefers the client, which usually has fewer peers than the server.
pub(super) fn suggest_why(flags: &str) -> String {
    [
        &choose_name(&[CLIENT, SERVICE, SERVER]),
        "mesh-tracer why -A{{ with $name }} {{ . }}{{ end }}",
        r#"{{ if not (match "^(app|)$" $labels.traffic) }} --all{{ end }}"#,
        flags,
    ]
    .concat()
}
