//! Tests that each assumption and gap is printed once, and that a client prints no time stamps.

use super::{CALL, explain, impact, istio, shop, shop_with};
use crate::impact::shop::{Printed, mtls, run_command, service, workload};

/// The commands that read facts, without `--facts` and `-o`.
const COMMANDS: [&str; 8] = [
    "explain --from shop/deploy/cart --to http://web.shop/",
    "explain --batch calls.jsonl",
    "analyze -f web.yaml",
    "impact --base web.yaml -f web.yaml strict.yaml",
    "impact -f strict.yaml --calls calls.jsonl",
    "impact -f strict.yaml --journal empty",
    "impact --strict --journal empty",
    "impact --network-policies shop --journal empty",
];

fn ask(facts: &str, args: &str) -> Printed {
    let (web, strict) = (workload("Deployment", "web", "web") + &service("web", "10.96.0.7"), mtls("STRICT"));
    let files =
        [("facts.yaml", facts), ("web.yaml", &web), ("strict.yaml", &strict), ("calls.jsonl", CALL), ("empty", "")];
    run_command(&files.map(|(name, text)| (name, text.as_bytes())), &format!("{args} --facts facts.yaml"))
}

/// Returns how often stdout and stderr have a text. Line breaks do not count.
fn count_mentions(printed: &Printed, text: &str) -> [usize; 2] {
    [&printed.out, &printed.errors]
        .map(|all| all.split_whitespace().collect::<Vec<_>>().join(" ").matches(text).count())
}

fn misspelt_kind() -> String {
    istio("PeerAuthenticaton", "odd", "{}")
}

#[test]
fn every_command_reports_a_flaw_of_the_facts_in_one_place() {
    let flaws = [
        (misspelt_kind(), "shop/odd"),
        (service("web", "10.96.0.9"), "with different contents"),
        (istio("DestinationRule", "odd, uid: a", "{host: web, trafficPolicy: {tls: {mode: FUTURE}}}"), "FUTURE"),
        (istio("DestinationRule", "odd", "{host: web, trafficPolicy: {tls: DISABLE}}"), "has the wrong type"),
        (istio("VirtualService", "odd", "{hosts: [web], http: {route: []}}"), "has the wrong type"),
        (service("odd, uid: a", "no-address").replace("app: odd, uid: a", "app: odd"), "no-address"),
    ];
    for (flaw, text) in flaws {
        for command in COMMANDS {
            for format in ["text", "json"] {
                let printed = ask(&(shop() + &flaw), &format!("{command} -o {format}"));
                let all = format!("{text}: {command} -o {format}:\n{}{}", printed.out, printed.errors);
                // JSON has each gap also in the key `caveats` or `unknown`.
                let is_once =
                    matches!((format, count_mentions(&printed, text)), (_, [1, 0] | [0, 1]) | ("json", [(2..), 0]));
                assert!(printed.status < 2 && is_once, "{all}");
                assert!(
                    printed.errors.lines().all(|line| line.starts_with("warning: ") || line.starts_with("note: ")),
                    "{all}"
                );
            }
        }
    }
}

#[test]
fn a_flaw_is_a_gap_if_it_bears_on_the_answer_and_otherwise_a_warning() {
    for (host, expected) in [("web", [1, 0]), ("stock", [0, 1])] {
        let spec = format!("{{host: {host}, trafficPolicy: {{tls: {{mode: FUTURE}}}}}}");
        let printed = explain(&(shop() + &istio("DestinationRule", "odd, uid: a", &spec)), "");
        assert_eq!(count_mentions(&printed, "FUTURE"), expected, "{host}");
    }
}

#[test]
fn a_warning_adds_only_the_line_and_the_correction_to_a_gap() {
    let printed = ask(&(istio("VirtualService", "odd", "{hosts: [web], htp: []}") + &shop()), COMMANDS[0]);
    assert_eq!(count_mentions(&printed, "spec.htp"), [1, 0], "{}", printed.out);
    assert_eq!(printed.errors, "warning: facts.yaml:5: to close the gap of VirtualService shop/odd, write http\n");
}

#[test]
fn a_mistake_in_the_mesh_configuration_is_printed_once() {
    for (mesh, text) in [("REGISTRY_ONLY", "has the wrong type"), ("{mod: REGISTRY_ONLY}", "outboundTrafficPolicy.mod")]
    {
        let facts = shop_with(&format!("outboundTrafficPolicy: {mesh}"));
        let printed = ask(&facts, "explain --from shop/deploy/cart --to http://api.example.com/");
        assert_eq!(count_mentions(&printed, text), [1, 0], "{}{}", printed.out, printed.errors);
    }
}

#[test]
fn a_command_without_an_answer_still_warns() {
    let printed = ask(&(shop() + &misspelt_kind()), "explain --from shop/missing --to http://web.shop/");
    printed.assert(2, &["warning: facts.yaml:", "PeerAuthenticaton"]);
}

#[test]
fn gaps_that_a_line_has_no_room_for_are_warnings() {
    let names = ["odd-1", "odd-2", "odd-3"];
    let facts = shop() + &names.map(|name| misspelt_kind().replace("odd", name)).concat();
    let mentions = |args| {
        let printed = ask(&facts, args);
        names.map(|name| count_mentions(&printed, name))
    };
    assert_eq!(mentions("explain --batch calls.jsonl"), [[1, 0], [1, 0], [0, 1]]);
    assert_eq!(mentions("impact -f strict.yaml --calls calls.jsonl -o json"), [[1, 0], [0, 1], [0, 1]]);
}

#[test]
fn the_answer_for_calls_has_its_notes_and_gaps() {
    let (note, gap) = ("Sidecar shop/none does not exist", "EnvoyFilter shop/odd");
    for (format, notes) in [("text", [1, 0]), ("json", [0, 1]), ("sarif", [0, 1])] {
        let args = format!("--delete Sidecar shop/none -o {format}");
        let filter = istio("EnvoyFilter", "odd", "{}").replace("/v1", "/v1alpha3");
        let printed = impact(&shop(), &filter, &args);
        assert_eq!(count_mentions(&printed, note), notes, "{format}");
        assert!(matches!(count_mentions(&printed, gap), [(1..), 0]), "{}{}", printed.out, printed.errors);
        assert!(format != "text" || printed.errors.is_empty(), "{}", printed.errors);
    }
}

#[test]
fn the_level_debug_gives_a_log_with_time_stamps() {
    let printed = ask(&shop(), "explain --batch empty --log debug");
    let line = printed.errors.lines().find(|line| line.contains("WARN gap (no-evidence)")).unwrap();
    assert!(line.split(' ').next().unwrap().parse::<jiff::Timestamp>().is_ok(), "{line}");
}
