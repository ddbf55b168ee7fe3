//! Records as text for a terminal: one line per flow (`compact`), or a block with all details (`wide`).

use crate::command::text::{
    BOLD, DIM, class_style, count, describe_end, describe_failure, describe_reason, describe_response, elide_end,
    join_endpoints, paint, write_fix,
};
use std::fmt::{self, Write as _};
use std::net::SocketAddr;
use tracer_api::{Evidence, Leg, PublicCode, Record, RepeatedFlows, Symptom};
use tracer_engine::record::{FlowOutcome, Traffic};
use tracer_istio::verdict::Security;
use tracer_why::records::{RecordEndpoint, describe_lookup};

/// The width of the time and a space: `10:00:00.123 `.
const TIME_WIDTH: usize = 13;
/// The width of the two endpoints together. All lines pad their endpoints to this width, so that the verdicts are
/// aligned. If a verdict is too long for the rest of its line, the endpoints in that line get less room.
const ENDPOINTS_WIDTH: usize = 42;
/// In a terminal with more columns than this, the endpoints get the additional columns.
const USUAL_WIDTH: usize = 120;
/// The largest number of columns for the endpoints.
const MAX_ENDPOINTS_WIDTH: usize = 72;
/// The smallest number of columns for the endpoints, even beside a long verdict.
const MIN_ENDPOINTS_WIDTH: usize = 30;
/// In a terminal with fewer columns than this, the reason has a line of its own.
const MIN_ONE_LINE_WIDTH: usize = 72;
/// The smallest number of columns for a reason that is shortened.
const MIN_REASON_WIDTH: usize = 20;
/// The width of the column with the class. All classes fit into it, except `HEADLESS-FALLBACK` and `UNDETERMINED`.
const CLASS_WIDTH: usize = 11;

/// Returns one line with the time, the endpoints, the class and the reason. In a narrow terminal it returns two lines.
pub(super) fn compact_line(record: &Record, columns: usize) -> String {
    if columns < MIN_ONE_LINE_WIDTH {
        return narrow_lines(record, columns);
    }
    let width = columns.saturating_sub(TIME_WIDTH + 2);
    let class = class_heading(record);
    let security =
        if record.security == Security::Unknown.code() { String::new() } else { format!(" {}", record.security) };
    let mut details = format!("{}{security}", verdict_details(record, usize::MAX));
    if MIN_ENDPOINTS_WIDTH + class.chars().count() + 1 + details.chars().count() > width {
        details = verdict_details(record, width.saturating_sub(MIN_ENDPOINTS_WIDTH + class.chars().count() + 1));
    }
    let padded_class = format!("{class:<CLASS_WIDTH$}");
    let wanted = (ENDPOINTS_WIDTH + columns.saturating_sub(USUAL_WIDTH)).min(MAX_ENDPOINTS_WIDTH);

    let verdict_width = |class: &str| class.chars().count() + 1 + details.chars().count();
    let class = if wanted + verdict_width(&padded_class) <= width { padded_class } else { class };
    let endpoints_width = width
        .saturating_sub(verdict_width(&class))
        .clamp(MIN_ENDPOINTS_WIDTH.min(width), wanted.max(MIN_ENDPOINTS_WIDTH));
    let endpoints = endpoints(record, endpoints_width);
    let details = elide_end(&details, width.saturating_sub(endpoints_width + class.chars().count() + 1));

    let time = paint(&record.time.strftime("%H:%M:%S%.3f").to_string(), DIM);
    let class = paint(&class, class_style(&record.class));
    format!("{time} {endpoints:<endpoints_width$}  {class} {details}").trim_end().to_owned()
}

/// Returns a line with the time, the class and the endpoints, and a line with the reason.
fn narrow_lines(record: &Record, columns: usize) -> String {
    let class = class_heading(record);
    let time = record.time.strftime("%H:%M:%S").to_string();
    let endpoints = endpoints(record, columns.saturating_sub(time.len() + class.chars().count() + 2));
    let margin = " ".repeat(time.len() + 1);
    let details = verdict_details(record, columns.saturating_sub(margin.len()));
    format!("{} {} {endpoints}\n{margin}{details}", paint(&time, DIM), paint(&class, class_style(&record.class)))
}

/// Returns the reason and its cause. If the record revises an earlier verdict, adds the earlier reason:
/// `plaintext-to-strict, was server-first-stall`. If the record stands for several flows, adds their number:
/// `plaintext-to-strict x12`. A failure has its response and its requests: `keep-alive-race, 503 UC, 62 requests`.
///
/// The result has at most `width` characters. The reason is shortened first.
fn verdict_details(record: &Record, width: usize) -> String {
    let revised = record.revises.as_ref().map(|revised| revised.reason.as_ref().unwrap_or(&revised.class));
    let revised = revised.map_or_default(|revised| format!(", was {revised}"));
    let response = record.failure.as_deref().and_then(describe_response);
    let response = response.map_or_default(|response| format!(", {response}"));
    let times = match &record.repeated {
        _ if record.is_failure() => format!(", {}", count(record.flow_count(), "request")),
        Some(repeated) => format!(" x{}", repeated.count),
        None => String::new(),
    };
    let room = width.saturating_sub(response.chars().count() + times.len()).max(MIN_REASON_WIDTH);
    let reason = elide_end(&format!("{}{revised}", reason(record)), room);
    elide_end(&format!("{reason}{response}{times}"), width)
}

fn endpoints(record: &Record, width: usize) -> String {
    let [client, server] = RecordEndpoint::both(record);
    join_endpoints(&client.short_name(), &describe_lookup(record).unwrap_or_else(|| server.short_name()), width)
}

/// Returns the class in capitals, or `CONNECTING` for a connection attempt without an answer.
fn class_heading(record: &Record) -> String {
    if record.outcome == FlowOutcome::StillConnecting.code() {
        "CONNECTING".to_owned()
    } else {
        record.class.to_uppercase()
    }
}

fn reason(record: &Record) -> String {
    if let Some(lookup) = record.lookup.as_ref().filter(|_| record.is_lookup_notice()) {
        return lookup.result.to_string();
    }
    if record.reason.is_none() && record.outcome == FlowOutcome::StillConnecting.code() {
        return format!("{} SYNs unanswered", record.syn_retransmits + 1);
    }
    let candidates = record.candidates.iter().map(|candidate| &candidate.reason);
    let symptom = record.symptom.as_ref().map(|symptom| &symptom.code);
    describe_reason(record.reason.as_ref(), record.cause.as_ref(), candidates, symptom)
}

/// Returns several lines with all details of a flow. The remedy and its commands come last.
pub(super) fn wide_block(record: &Record) -> String {
    let mut out = String::new();
    // Writing into a String cannot fail.
    let _ = write_wide_block(record, &mut out);
    out
}

fn write_wide_block(record: &Record, out: &mut String) -> fmt::Result {
    let dim = DIM;
    let style = class_style(&record.class);
    let [client, server] = RecordEndpoint::both(record).map(|endpoint| endpoint.long_name());
    let server = describe_lookup(record).unwrap_or(server);
    writeln!(out, "{client} -> {server}  {} {}", paint(&class_heading(record), style), reason(record))?;
    writeln!(
        out,
        "  {dim}{:.9}  {}  on {}, reported by the {}{dim:#}",
        record.time, record.id, record.node, record.reporter
    )?;
    writeln!(out, "  from   {}", describe_client(record))?;
    writeln!(out, "  to     {}", describe_server(record))?;
    match &record.lookup {
        Some(lookup) => writeln!(out, "  how    DNS over {}, {}", lookup.transport, lookup.result)?,
        None => writeln!(out, "  how    {}", describe_connection(record))?,
    }
    if let Some(failure) = &record.failure {
        writeln!(out, "  failed {}", describe_failure(failure, record.flow_count()))?;
    }
    if let Some(gateway) = &record.gateway {
        let host = gateway.host.as_ref().map_or_default(|host| format!(", host {host}"));
        let backends = if gateway.backends.is_empty() { "" } else { ", to " };
        writeln!(out, "  via    gateway {}{host}{backends}{}", gateway.full_name(), gateway.backends.join(", "))?;
        for step in &gateway.path {
            writeln!(out, "  path   {}: {} ({})", step.at, step.says, step.because)?;
        }
    }
    for Leg { kind, client, server, outcome, reset_by } in &record.legs {
        let reset = reset_by.as_ref().map_or_default(|by| format!(" by the {by}"));
        writeln!(out, "  leg    {kind:<8} {client} -> {server}  {outcome}{reset}")?;
    }
    for Evidence { kind, leg, says } in &record.evidence {
        writeln!(out, "  seen   {kind} on the {leg} leg: {says}")?;
    }
    for drop in &record.drops {
        writeln!(out, "  drop   {} x {}", drop.count, drop.reason)?;
    }
    if record.reason.is_none() {
        for candidate in &record.candidates {
            let cause = candidate.cause.as_ref().map_or_default(|cause| format!(" ({cause})"));
            writeln!(out, "  maybe  {} {}{cause}", candidate.class, candidate.reason)?;
        }
    }
    if let Some(RepeatedFlows { count, since, various, each: _ }) = &record.repeated {
        let various =
            if various.is_empty() { String::new() } else { format!("; they differ in: {}", various.join(", ")) };
        let noun = if record.is_failure() { "requests" } else { "flows" };
        writeln!(out, "  count  the last of {count} similar {noun} since {since:.9}{various}")?;
    }
    if let Some(revised) = &record.revises {
        writeln!(out, "  was    {} {}", revised.class, revised.reason.as_deref().unwrap_or_default())?;
    }
    if record.events_lost > 0 {
        writeln!(out, "  note   {} kernel events were lost during this flow", record.events_lost)?;
    }
    if !record.explanation.is_empty() {
        writeln!(out, "  why    {}", record.explanation)?;
    }
    // The texts of a failure are already those of its symptom.
    if let Some(Symptom { code: _, explanation, remedy }) = record.symptom.as_ref().filter(|_| !record.is_failure()) {
        writeln!(out, "  issue  {explanation}")?;
        writeln!(out, "  to do  {}", paint(remedy, BOLD))?;
    } else if !record.remedy.is_empty() {
        writeln!(out, "  to do  {}", paint(&record.remedy, BOLD))?;
    }
    if let Some(fix) = record.failure.as_ref().and_then(|failure| failure.fix.as_ref()) {
        fix.warnings.iter().try_for_each(|warning| writeln!(out, "{BOLD}Warning:{BOLD:#} {warning}"))?;
        write_fix(fix.patched.as_ref(), &fix.lowers_protection, &fix.commands, out)?;
    }
    writeln!(out)
}

fn describe_client(record: &Record) -> String {
    let client = &record.client;
    if client.ip.is_unspecified() {
        return "unknown: the server's node cannot see which client sent the request".to_owned();
    }
    let owner =
        describe_owner(client.workload_kind.as_deref(), client.workload.as_deref(), client.pod_unknown.as_deref());
    let unconfirmed = if client.unconfirmed { ", address not confirmed by a handshake" } else { "" };
    format!("{}, {owner}, mesh {}{unconfirmed}", SocketAddr::new(client.ip, client.port), client.mesh)
}

fn describe_server(record: &Record) -> String {
    let server = &record.server;
    let owner =
        describe_owner(server.workload_kind.as_deref(), server.workload.as_deref(), server.pod_unknown.as_deref());
    let service = server.service.as_ref().map_or_default(|name| format!(", Service {name}"));
    format!("{}, {owner}{service}, mesh {}", SocketAddr::new(server.ip, server.port), server.mesh)
}

fn describe_owner(kind: Option<&str>, workload: Option<&str>, pod_unknown: Option<&str>) -> String {
    match (kind, workload, pod_unknown) {
        (Some(kind), Some(workload), _) => format!("{kind} {workload}"),
        (_, _, Some(why)) => format!("no pod ({why})"),
        _ => "no pod".to_owned(),
    }
}

fn describe_connection(record: &Record) -> String {
    let connect = match (&record.connect_us, &record.connect_us_unknown) {
        (Some(micros), _) => format!("connected in {}.{:03} ms", micros / 1000, micros % 1000),
        (None, Some(why)) => format!("connect time unknown ({why})"),
        (None, None) => "connect time unknown".to_owned(),
    };
    let Record { basis, security, outcome, traffic, bytes_sent, bytes_received, .. } = record;
    let ambiguous = if record.legs_ambiguous { ", legs ambiguous" } else { "" };
    let traffic = if traffic == Traffic::App.code() { String::new() } else { format!(", {traffic}") };
    let end = describe_end(&record.class, record.ended_at.as_ref());
    format!(
        "{outcome}{end}, {basis}, security {security}, {connect}, {bytes_sent} B sent, {bytes_received} B received{traffic}{ambiguous}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use tracer_api::Line;

    /// Returns a rejected flow whose JSON was modified by `change`.
    fn record(change: impl FnOnce(&mut Value)) -> Record {
        let mut value = json!({
            "version": "v1", "time": "2026-11-23T10:00:00.123456789Z", "node": "n1", "id": "n1-1-1", "reporter": "source",
            "client": {"ip": "10.244.0.5", "port": 57282, "namespace": "shop", "pod": "web-0", "workload": "web",
                       "workload_kind": "StatefulSet", "mesh": "sidecar"},
            "server": {"ip": "10.244.1.7", "port": 9300, "namespace": "search", "pod": "es-2", "workload": "es",
                       "workload_kind": "StatefulSet", "service": null, "mesh": "sidecar"},
            "class": "rejected", "reason": "plaintext-to-strict", "cause": "port-undeclared", "security": "none",
            "basis": "observed", "candidates": [], "scope": "first-request", "handshake": null, "seen_from": "start",
            "traffic": "app", "legs_ambiguous": false, "revises": null, "outcome": "reset", "connect_us": 410,
            "bytes_sent": 78, "bytes_received": 0, "legs": [], "evidence": [], "drops": [], "explanation": "e",
            "remedy": "r", "events_lost": 0
        });
        change(&mut value);
        match tracer_api::read_line(&value.to_string()) {
            Ok(Line::Record(record)) => *record,
            other => panic!("{other:?}"),
        }
    }

    /// Returns the compact line without colours.
    fn plain_line(record: &Record, columns: usize) -> String {
        anstream::adapter::strip_str(&compact_line(record, columns)).to_string()
    }

    #[test]
    fn shows_endpoints_class_and_reason() {
        assert_eq!(
            plain_line(&record(|_| ()), 120),
            "10:00:00.123 shop/web-0 -> search/es-2:9300              REJECTED    plaintext-to-strict (port-undeclared) none"
        );
    }

    #[test]
    fn fits_the_longest_values_into_every_width() {
        let long = record(|value| {
            value["client"]["pod"] = json!("a-deployment-with-a-long-name-7d4b9c6f58-x7k2p");
            value["server"]["pod"] = json!("another-deployment-with-a-long-name-5f6d8c9b7-q9w8e");
            value["reason"] = json!("tls-without-mesh-certificate");
            value["cause"] = json!("workload-policy-ignored-by-client");
            value["security"] = json!("mutual-tls");
        });
        let longest_class = Record { class: "headless-fallback".into(), ..long.clone() };
        for (record, columns) in
            [&long, &longest_class].into_iter().flat_map(|record| (40..200).map(move |n| (record, n)))
        {
            for line in plain_line(record, columns).lines() {
                assert!(line.chars().count() <= columns, "{columns}: {line}");
            }
        }
        assert_eq!(
            plain_line(&long, 40),
            "10:00:00 REJECTED shop…7k2p -> s…8e:9300\n         tls-without-mesh-certificate (…"
        );
        assert_eq!(
            plain_line(&long, 120),
            "10:00:00.123 shop/a…8-x7k2p -> sear…9w8e:9300  REJECTED tls-without-mesh-certificate (workload-policy-ignored-by-client)"
        );
        assert!(plain_line(&long, 200).contains("(workload-policy-ignored-by-client) mutual-tls"));
    }

    #[test]
    fn names_servers_without_a_pod() {
        let table = [
            (json!({"pod": null, "pod_unknown": "external"}), "10.244.1.7:9300"),
            (json!({"pod": null, "pod_unknown": "service", "service": "search/es"}), "svc/search/es:9300"),
            (json!({"pod": null, "pod_unknown": "node", "workload": "n2"}), "node/n2:9300"),
            (json!({"ip": "fd00::7", "pod": null, "pod_unknown": "external"}), "[fd00::7]:9300"),
        ];
        for (server, name) in table {
            let record = record(|value| {
                for (key, changed) in server.as_object().into_iter().flatten() {
                    value["server"][key] = changed.clone();
                }
            });
            assert!(plain_line(&record, 120).contains(&format!("-> {name} ")), "{}", plain_line(&record, 120));
        }
    }

    #[test]
    fn puts_ipv6_addresses_in_brackets_in_the_wide_format() {
        let block = wide_block(&record(|value| {
            value["client"]["ip"] = json!("fd00::5");
            value["server"]["ip"] = json!("fd00::7");
        }));
        assert!(block.contains("from   [fd00::5]:57282, "), "{block}");
        assert!(block.contains("to     [fd00::7]:9300, "), "{block}");
    }

    #[test]
    fn shows_candidates_unanswered_syns_and_revisions() {
        let undetermined = record(|value| {
            value["class"] = json!("undetermined");
            value["reason"] = Value::Null;
            value["cause"] = Value::Null;
            value["candidates"] = json!([
                {"class": "rejected", "reason": "blackhole", "cause": null},
                {"class": "opaque-tcp", "reason": "headless-tcp", "cause": null},
                {"class": "rejected", "reason": "blackhole", "cause": "port-undeclared"}
            ]);
        });
        assert!(
            plain_line(&undetermined, 120).contains("UNDETERMINED blackhole | headless-tcp none"),
            "{}",
            plain_line(&undetermined, 120)
        );
        let connecting = record(|value| {
            value["class"] = json!("undetermined");
            value["reason"] = Value::Null;
            value["outcome"] = json!("still-connecting");
            value["syn_retransmits"] = json!(1);
        });
        assert!(
            plain_line(&connecting, 120).contains("CONNECTING  2 SYNs unanswered"),
            "{}",
            plain_line(&connecting, 120)
        );
        let revised = record(|value| value["revises"] = json!({"class": "rejected", "reason": "server-first-stall"}));
        assert!(
            plain_line(&revised, 140).contains("(port-undeclared), was server-first-stall"),
            "{}",
            plain_line(&revised, 140)
        );
    }

    #[test]
    fn shows_the_number_of_repeated_flows() {
        let many = record(|value| {
            value["repeated"] = json!({"count": 4711, "since": "2026-11-23T09:59:00Z", "various": ["port"]});
        });
        assert!(
            plain_line(&many, 120).contains("plaintext-to-strict (port-undeclared) x4711"),
            "{}",
            plain_line(&many, 120)
        );
    }

    #[test]
    fn shows_the_class_as_a_word_and_not_only_as_a_colour() {
        let line = compact_line(&record(|_| ()), 120);
        assert!(line.contains("\u{1b}[") && line.contains("REJECTED"));
    }
}
