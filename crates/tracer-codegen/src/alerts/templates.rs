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

/// Returns a template that looks up the Services of an alert's calls in `metrics`, and prints the three busiest.
///
/// Unlike a label, an annotation can change without restarting the alert's wait.
fn list_services(metrics: &[&str]) -> String {
    let labels = [&CLIENT[..], &SERVER, &["reason"]].concat();
    let matchers = labels.join("=%q,");
    let values = labels.join(" $labels.");
    let rates: Vec<_> = metrics.iter().map(|metric| format!("rate({metric}{{%[1]s}}[5m]) > 0")).collect();
    let query = format!("topk(3, sum by ({}) ({}))", SERVICE.join(", "), rates.join(" or "));
    [
        "{{ range $index, $service := ",
        &format!(r#"printf "{matchers}=%q,cause=~%q,destination_service_name!~'unknown|other|'" "#),
        &format!(r#"$labels.{values} (or $labels.cause ".*") | printf "{query}" | query "#),
        r#"| sortByLabel "destination_service_name" }}{{ if $index }}, {{ end }}"#,
        "{{ $service.Labels.destination_service_namespace }}/{{ $service.Labels.destination_service_name }}",
        "{{ else }}an outside or unnamed server{{ end }}",
    ]
    .concat()
}

pub(super) fn summarize_drops() -> String {
    ["to ", &print_name(&[SERVER], "an outside or unnamed server"), ": {{ $labels.reason }}"].concat()
}

pub(super) fn summarize_call(metrics: &[&str]) -> String {
    [
        &print_name(&[CLIENT], "an outside or unnamed client"),
        " -> ",
        &choose_name(&[SERVICE, SERVER]),
        "{{ with $name }}{{ . }}{{ else }}",
        &list_services(metrics),
        "{{ end }}",
        r#": {{ reReplaceAll "^(unknown|other)$" "no certain reason" $labels.reason }}"#,
        r#"{{ if not (match "^(unknown|other|)$" $labels.cause) }} ({{ $labels.cause }}){{ end }}"#,
    ]
    .concat()
}

/// Returns the command that explains the calls. It prefers the client, which usually has fewer peers than the server.
///
/// An alert sums all kinds of `traffic`, so the command needs `--all`. The chart and `mesh-tracer install` add
/// `--tracer-namespace` after the text `mesh-tracer why -A`.
pub(super) fn suggest_why() -> String {
    [&choose_name(&[CLIENT, SERVICE, SERVER]), "mesh-tracer why -A{{ with $name }} {{ . }}{{ end }} --all"].concat()
}
