//! The shipped grouping and inhibition, checked by a real Alertmanager (0.25, as in Debian 12).

use crate::alerts::parse_labels;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tracer_lab::prometheus::locate_program;

/// The alerts of each page. Each `cluster` is a separate situation.
const PAGES: [&[&str]; 12] = [
    &[
        "RequestsFailed web>? cluster=c subject=shop/web reason=authorization-denied",
        "FlowsRejected api>? cluster=c subject=shop/api reason=authorization-denied",
    ],
    &["RequestsFailed web>? cluster=c subject=shop/web reason=no-healthy-upstream"],
    &["JobCallsFailed billing>?>db cluster=a subject=shop/db reason=refused"],
    &["IstiodUnreachable cluster=a subject=shop/istiod"],
    &[
        "RequestsFailed web>pg cluster=a subject=shop/pg reason=route-timeout",
        "RequestsFailed web>pg cluster=a subject=shop/pg reason=no-healthy-upstream cause=outliers-ejected",
        "RequestsFailed api>pg cluster=a subject=shop/pg reason=no-answer",
        "FlowsUnanswered web>pg cluster=a subject=shop/pg reason=app-not-listening",
        "FlowsRejected api>pg cluster=a subject=shop/pg reason=network-policy-denied",
        "PacketsDropped destination_workload=pg destination_workload_namespace=shop cluster=a subject=shop/pg reason=TCP_LISTEN_OVERFLOW",
    ],
    &["FlowsUnanswered api>?>? cluster=a subject=shop/api"],
    &["DaemonMissing cluster=a instance=n2", "DaemonMissing cluster=a instance=n3"],
    &["DaemonBehind cluster=a"],
    &["EventsLost cluster=a instance=n4"],
    &["RequestsFailed web>cart cluster=b subject=shop/cart cause=proxy-out-of-date"],
    &[
        "PacketsDropped destination_workload=pg destination_workload_namespace=shop cluster=b subject=shop/pg reason=NETFILTER_DROP",
    ],
    &["FlowsUnanswered prometheus>mesh-tracer>? cluster=b subject=shop/mesh-tracer"],
];
const WITHOUT_PAGE: [&str; 9] = [
    "FlowsUnanswered billing>? cluster=a subject=shop/billing reason=refused",
    "FlowsUnanswered api>?>istiod cluster=a subject=shop/istiod traffic=control-plane",
    "RequestsFailed web>pg cluster=a subject=shop/pg reason=no-healthy-upstream",
    "RequestsFailed web>cart cluster=a subject=shop/cart cause=proxy-out-of-date",
    "RequestsFailed web>pg>? cluster=a subject=shop/pg reason=no-answer",
    "PacketsDropped destination_workload=pg destination_workload_namespace=shop cluster=a subject=shop/pg reason=NETFILTER_DROP",
    "FlowsUnanswered prometheus>mesh-tracer>? cluster=a subject=shop/mesh-tracer",
    "EventsLost cluster=a",
    "PlaintextInMesh web>pg>db cluster=b subject=shop/db severity=info",
];

struct Alertmanager {
    child: Child,
    address: String,
}

impl Alertmanager {
    fn start(folder: &Path) -> Self {
        let program = locate_program("prometheus-alertmanager").unwrap();
        // Debian's build reads its templates from /usr/share, so it gets a mount namespace with the unpacked ones.
        let mut child = Command::new("unshare")
            .args(["--map-root-user", "--mount", "sh", "-c", r#"mount --bind "$0" /usr/share && exec "$@""#])
            .args([program.with_file_name("share"), program])
            .arg(concat!("--config.file=", env!("CARGO_MANIFEST_DIR"), "/../manifests/alertmanager/alertmanager.yaml"))
            .args(["--storage.path=data", "--web.listen-address=127.0.0.1:0", "--cluster.listen-address="])
            .current_dir(folder)
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let address = BufReader::new(child.stderr.as_mut().unwrap()).lines().map_while(Result::ok).find_map(|line| {
            eprintln!("{line}");
            Some(line.split_once("msg=\"Listening on\" address=")?.1.to_owned())
        });
        Self { child, address: address.unwrap() }
    }

    fn send_request(&self, request: &str, body: &str) -> String {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        let headers = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
        write!(stream, "{request} HTTP/1.0\r\n{headers}\r\n\r\n{body}").unwrap();
        let response = std::io::read_to_string(stream).unwrap();
        assert!(response.starts_with("HTTP/1.0 200"), "{response}");
        response.split_once("\r\n\r\n").unwrap().1.to_owned()
    }

    /// Returns the rows of each group that the user's receiver gets.
    fn list_pages(&self) -> Vec<Vec<String>> {
        let groups = self.send_request("GET /api/v2/alerts/groups?inhibited=false&receiver=your-receiver", "");
        let groups: Vec<Value> = serde_json::from_str(&groups).unwrap();
        sort(groups.iter().map(|group| {
            let alerts = group["alerts"].as_array().unwrap();
            sort(alerts.iter().map(|alert| alert["annotations"]["row"].as_str().unwrap().to_owned()))
        }))
    }
}

impl Drop for Alertmanager {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn sort<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items: Vec<_> = items.collect();
    items.sort();
    items
}

#[test]
fn one_cause_pages_once_and_hides_no_other() {
    let folder = tempfile::tempdir().unwrap();
    let alertmanager = Alertmanager::start(folder.path());
    let alerts = WITHOUT_PAGE.into_iter().chain(PAGES.concat()).map(|row| {
        let words = format!("severity=warning alertname=MeshTracer{row}");
        json!({ "labels": parse_labels(words.split(' ')), "annotations": { "row": row } })
    });
    alertmanager.send_request("POST /api/v2/alerts", &alerts.collect::<Value>().to_string());
    let expected = sort(PAGES.iter().map(|page| sort(page.iter().copied())));
    for _ in (0..600).take_while(|_| alertmanager.list_pages() != expected) {
        #[expect(clippy::disallowed_methods, reason = "Alertmanager has no event for the end of its grouping")]
        std::thread::sleep(Duration::from_millis(50));
    }
    assert_eq!(alertmanager.list_pages(), expected);
}
