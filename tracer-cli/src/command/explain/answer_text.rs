//! Answers of `explain` as text for a terminal.

use crate::command::batch::id_prefix;
use crate::command::gap_lines::list_gaps;
use crate::command::text::{
    BOLD, DIM, class_style, count, describe_end, describe_failure, describe_reason, paint, write_fix,
};
use std::fmt::{self, Write};
use std::net::SocketAddr;
use tracer_api::{
    CallDestination, CallSource, CandidatePath, ExplainAnswer, Hop, HopAddress, LikelyCase, ProxyReply, Step,
};
use tracer_why::records::UNKNOWN_CLIENT;

/// The largest number of pods that an answer names, if the proxy can choose among several.
const MAX_NAMED_PODS: usize = 3;

/// Returns the whole answer. The remedy comes last, because the end of a long text stays visible in a terminal.
pub(super) fn full_text(answer: &ExplainAnswer) -> String {
    let mut out = String::new();
    // Writing into a String cannot fail.
    let _ = match &answer.likely {
        Some(likely) => write_likely_case(answer, likely, &mut out),
        None => write_answer(answer, &[], &mut out),
    };
    out
}

/// Writes the whole answer for the likely first bytes, and only the verdicts and conditions of the other candidates.
fn write_likely_case(answer: &ExplainAnswer, likely: &LikelyCase, out: &mut String) -> fmt::Result {
    writeln!(out, "{BOLD}Likely case{BOLD:#} (--send {}): {}.", likely.send, likely.when)?;
    let is_other = |path: &&CandidatePath| {
        (Some(&path.reason), &path.cause) != (likely.answer.reason.as_ref(), &likely.answer.cause)
    };
    let is_listed = |path: &&CandidatePath| {
        likely.answer.candidates.iter().any(|known| (&known.reason, &known.cause) == (&path.reason, &path.cause))
    };
    let others: Vec<&CandidatePath> =
        answer.candidates.iter().filter(|path| is_other(path) && !is_listed(path)).collect();
    write_answer(&likely.answer, &others, out)
}

/// Returns the line for one answer of a batch.
pub(super) fn batch_line(answer: &ExplainAnswer) -> String {
    let class = paint(&answer.class.to_uppercase(), class_style(&answer.class));
    format!("{}{class} {} {}  {}\n", id_prefix(&answer.id), reason(answer), answer.security, picture(answer))
}

fn write_answer(answer: &ExplainAnswer, other_cases: &[&CandidatePath], out: &mut String) -> fmt::Result {
    let class = paint(&answer.class.to_uppercase(), class_style(&answer.class));
    let ExplainAnswer { basis, security, .. } = answer;
    let end = describe_end(&answer.class, answer.ended_at.as_ref());
    let gaps = match answer.gaps.len() {
        0 => String::new(),
        gaps => format!("  {BOLD}with {}{BOLD:#}", count(gaps as u64, "gap")),
    };
    writeln!(out, "{class}  {}  {DIM}{basis}, security {security}{end}{DIM:#}{gaps}", reason(answer))?;
    writeln!(out, "{}", picture(answer))?;
    if let Some(failure) = &answer.failure {
        writeln!(out, "Failed: {}", describe_failure(failure, answer.failed_requests.unwrap_or(1)))?;
    }
    writeln!(out, "\n{}", answer.explanation)?;
    // The texts in the record of a failure are already those of its symptom.
    let symptom = answer.symptom.as_ref().filter(|symptom| symptom.remedy != answer.remedy);
    if let Some(symptom) = symptom {
        writeln!(out, "{}", symptom.explanation)?;
    }
    let other_causes: Vec<&str> = answer.causes.iter().skip(1).map(|cause| &**cause).collect();
    if !other_causes.is_empty() {
        writeln!(out, "Other causes: {}.", other_causes.join(", "))?;
    }
    writeln!(out)?;
    write_steps(1, "", &answer.steps, out)?;
    for (letter, path) in ('a'..='z').chain('A'..='Z').zip(&answer.candidates) {
        write_candidate(&format!("{letter}."), path, out)?;
        write_steps(answer.steps.len() + 1, "   ", &path.steps, out)?;
    }
    if !other_cases.is_empty() {
        writeln!(out, "\nOther cases, which --send explains:")?;
    }
    other_cases.iter().try_for_each(|path| write_candidate(" -", path, out))?;
    for evidence in &answer.evidence {
        writeln!(out, "  seen  {} on the {} leg: {}", evidence.kind, evidence.leg, evidence.says)?;
    }
    if !answer.caveats.is_empty() || !answer.ignored.is_empty() {
        writeln!(out)?;
    }
    for note in answer.coverage().notes() {
        writeln!(out, "  note: {}", note.says)?;
    }
    list_gaps(&answer.gaps).iter().try_for_each(|line| writeln!(out, "  {line}"))?;
    if !answer.ignored.is_empty() {
        writeln!(out, "  note: ignored options: {}", answer.ignored.join(", "))?;
    }
    match symptom {
        Some(symptom) => {
            writeln!(out, "\n{BOLD}To do:{BOLD:#} {}", symptom.remedy)?;
            writeln!(out, "{BOLD}For the route:{BOLD:#} {}", answer.remedy)?;
        }
        None => writeln!(out, "\n{BOLD}To do:{BOLD:#} {}", answer.remedy)?,
    }
    let ExplainAnswer { patched, lowers_protection, commands, warnings, .. } = answer;
    for warning in warnings {
        writeln!(out, "{BOLD}Warning:{BOLD:#} {warning}")?;
    }
    write_fix(patched.as_ref(), lowers_protection, commands, out)
}

fn write_candidate(label: &str, path: &CandidatePath, out: &mut String) -> fmt::Result {
    let CandidatePath { class, reason, cause, security, when, hop: _, gateways: _, reply: _, steps: _ } = path;
    let cause = cause.as_ref().map_or_default(|cause| format!(" ({cause})"));
    writeln!(out, "  {label} {}  {reason}{cause}  {DIM}security {security}{DIM:#}", paint(class, class_style(class)))?;
    when.iter().try_for_each(|condition| writeln!(out, "     if {condition}"))
}

fn write_steps(first_number: usize, indent: &str, steps: &[Step], out: &mut String) -> fmt::Result {
    for (number, Step { at, says, because, route: _ }) in (first_number..).zip(steps) {
        writeln!(out, "  {indent}{number}. {at:<17} {says}  {DIM}[{because}]{DIM:#}")?;
    }
    Ok(())
}

fn reason(answer: &ExplainAnswer) -> String {
    let candidates = answer.candidates.iter().map(|path| &path.reason);
    let symptom = answer.symptom.as_ref().map(|symptom| &symptom.code);
    describe_reason(answer.reason.as_ref(), answer.cause.as_ref(), candidates, symptom)
}

/// Returns the call in one line: `shop/web-0 (sidecar) --plaintext--X search/es-2 10.244.1.7:9300 (sidecar, STRICT)`.
fn picture(answer: &ExplainAnswer) -> String {
    let destination = describe_destination(&answer.to);
    let arrow_head = match &*answer.class {
        "rejected" => "X",
        "undetermined" => "?",
        _ => ">",
    };
    if answer.all_gateways().next().is_some() {
        return picture_through_gateways(answer, &destination, arrow_head);
    }
    let Some(hop) = &answer.hop else {
        return format!("{} --{arrow_head} {destination}", describe_source(&answer.from));
    };
    let is_service = answer.to.server.pod_unknown.as_deref() == Some("service");
    let separator = if is_service { " behind " } else { "; destination: " };
    let next_hop = describe_other_address(answer, hop).map_or_default(|to| format!("{to}{separator}"));
    format!("{} {}{arrow_head} {next_hop}{destination}", describe_source(&answer.from), draw_line(&answer.security))
}

/// Returns a line such as `outside client --plaintext--> gateway edge/ingress-0:8080, called as ... --X 404 NR`.
fn picture_through_gateways(answer: &ExplainAnswer, destination: &str, arrow_head: &str) -> String {
    let is_certain = !answer.gateways.is_empty();
    let gateways = answer.all_gateways().take(answer.gateways.len().max(1));
    let (mut parts, mut security, mut last) = (vec![describe_source(&answer.from)], &answer.security, None);
    for (position, gateway) in gateways.enumerate() {
        let called = if position == 0 && answer.to.server.pod.is_none() {
            format!(", called as {destination}")
        } else {
            String::new()
        };
        parts.push(format!("{}> gateway {}:{}{called}", draw_line(security), gateway.pod, gateway.port));
        (security, last) = (&gateway.security, gateway.hop.as_ref().filter(|_| is_certain));
    }
    parts.push(match (last, &answer.reply) {
        (Some(hop), _) => format!("{}{arrow_head} {}", draw_line(security), describe_addresses(hop)),
        (None, Some(ProxyReply { status, flag })) => {
            let status = status.map_or_else(|| "closed".to_owned(), |status| status.to_string());
            format!("--{arrow_head} {status} {}", flag.as_deref().unwrap_or_default()).trim_end().to_owned()
        }
        (None, None) => format!("--{arrow_head}"),
    });
    parts.join(" ")
}

fn draw_line(security: &str) -> &'static str {
    match security {
        "mutual-tls" => "--mutual TLS--",
        "tls" => "--TLS--",
        "app-tls" => "--the application's TLS--",
        "none" => "--plaintext--",
        _ => "--",
    }
}

fn describe_source(CallSource { ip, namespace, pod, pod_unknown, mesh, .. }: &CallSource) -> String {
    let address = || ip.map_or_else(|| "?".to_owned(), |ip| ip.to_string());
    match (namespace, pod) {
        (Some(namespace), Some(pod)) => format!("{namespace}/{pod} ({})", describe_mesh(mesh)),
        _ if ip.is_none() => "outside client".to_owned(),
        _ if ip.is_some_and(|ip| ip.is_unspecified()) => UNKNOWN_CLIENT.to_owned(),
        _ => format!("{} ({})", address(), pod_unknown.as_deref().unwrap_or("no pod")),
    }
}

fn describe_destination(CallDestination { server, mtls }: &CallDestination) -> String {
    let address = if server.ip.is_ipv6() {
        format!("[{}]:{}", server.ip, server.port)
    } else {
        format!("{}:{}", server.ip, server.port)
    };
    let mode = mtls.as_ref().map_or_default(|mode| format!(", {mode}"));
    match (&server.namespace, &server.pod, &server.service) {
        (Some(namespace), Some(pod), _) if server.pod_gone => format!("{namespace}/{pod} {address} (gone)"),
        (Some(namespace), Some(pod), _) => {
            format!("{namespace}/{pod} {address} ({}{mode})", describe_mesh(&server.mesh))
        }
        (_, None, Some(service)) if server.pod_unknown.as_deref() == Some("service") => {
            format!("Service {service} {address}{}", mtls.as_ref().map_or_default(|mode| format!(" ({mode})")))
        }
        (_, None, Some(service)) if server.pod_unknown.as_deref() == Some("node") => {
            format!("node port {address} of Service {service}{mode}")
        }
        _ => format!("{address} ({})", server.pod_unknown.as_deref().unwrap_or("no pod")),
    }
}

fn describe_mesh(mesh: &str) -> &str {
    if mesh == "none" { "not in the mesh" } else { mesh }
}

/// Describes the addresses that the source's proxy connects to. Returns `None` if the proxy connects to the same IP
/// address as the client did.
fn describe_other_address(answer: &ExplainAnswer, hop: &Hop) -> Option<String> {
    let ip = answer.to.server.ip;
    let is_same = |to: &HopAddress| to.address.parse::<SocketAddr>().is_ok_and(|address| address.ip() == ip);
    (!(hop.to.iter().any(is_same) && hop.to.len() == 1)).then(|| describe_addresses(hop))
}

fn describe_addresses(hop: &Hop) -> String {
    let name = |to: &HopAddress| match &to.pod {
        Some(pod) => format!("{pod} {}", to.address),
        None => to.address.clone(),
    };
    let mut names: Vec<String> = hop.to.iter().take(MAX_NAMED_PODS).map(name).collect();
    if hop.to.len() > MAX_NAMED_PODS {
        names.push(format!("{} more", hop.to.len() - MAX_NAMED_PODS));
    }
    if names.is_empty() { "an address from DNS".to_owned() } else { names.join(" or ") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn puts_the_remedy_of_a_symptom_first() {
        let endpoint = r#""ip":"10.244.0.5","port":8080,"namespace":"shop","pod":"web-0","workload":"web","workload_kind":"Pod","mesh":"none""#;
        let answer = format!(
            r#"{{"version":"v1","class":"unmeshed","reason":"not-in-mesh","cause":null,"security":"none","basis":"observed",
            "ended_at":"application","symptom":{{"code":"answer-not-http","explanation":"It was not HTTP.","remedy":"Check the port."}},
            "from":{{{endpoint}}},"to":{{{endpoint},"service":null,"mtls":null}},"candidates":[],"steps":[],"caveats":[],
            "explanation":"Neither pod is in the mesh.","remedy":"Nothing to do.","patch":null}}"#
        );
        let text = anstream::adapter::strip_str(&full_text(&ExplainAnswer::from_line(&answer).unwrap())).to_string();
        assert!(text.starts_with("UNMESHED  not-in-mesh, answer-not-http  observed, security none\n"), "{text}");
        assert!(text.contains("Neither pod is in the mesh.\nIt was not HTTP.\n"), "{text}");
        assert!(text.ends_with("\nTo do: Check the port.\nFor the route: Nothing to do.\n"), "{text}");
    }
}
