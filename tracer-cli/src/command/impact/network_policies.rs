//! `impact --network-policies`: a default deny for a namespace, with the rules for the connections that were seen.

use super::answer_text::{MAX_WIDTH, MIN_WIDTH, write_basis, write_commands, write_coverage};
use super::coverage::{UnknownEffects, qualify_summary};
use super::groups::{EvaluatedConnection, name_some};
use super::{ImpactInput, ImpactOptions, read_input, write_answer};
use crate::command::text::{BOLD, count, write_wrapped};
use anyhow::anyhow;
use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::io;
use tracer_api::{AllClear, Conclusion, Coverage, Fix, Gap, GuardStatus, NetworkPolicyAnswer, VERSION};
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{CallPrediction, OtherPolicies, PolicyPlan, find_policy_plan};
use tracer_istio::mesh::facts::Kind;
use tracer_istio::net::Name;
use tracer_istio::walk::outcome::Caveat;
use tracer_program::exit::CommandError;

/// The largest number of connections that the text lists under one heading.
const MAX_LISTED: usize = 20;
/// The codes and texts of the limitations that every proposal has.
const UNSEEN: [(&str, &str); 2] = [
    ("udp", "UDP and SCTP are not seen, so the policies deny them, except for DNS"),
    ("never-seen", "rare calls were not seen, and will be denied: monthly jobs, failover, webhooks, backups"),
];
const ASSUMED_PORTS: &str = "the rules for other clusters assume this cluster's target ports, and the usual port of an \
                             east-west gateway; compare them with `istioctl proxy-config endpoints`";
const OVERRIDES: &str = "the new policies may admit what another policy denies, or limits by HTTP or DNS rules";

/// Writes the policies for each namespace. The guard passes if they admit every connection that was seen to work.
pub async fn impact_of_default_deny(
    namespaces: &[String],
    options: &ImpactOptions,
    out: &mut (impl io::Write + ?Sized),
) -> Result<GuardStatus, CommandError> {
    let (mut input, mut warnings) = read_input(&options.source, &options.namespace).await?;
    let with_pods: BTreeSet<Name> = input.index.keys(Kind::Pod).into_iter().map(|pod| pod.namespace).collect();
    if let Some(namespace) = namespaces.iter().find(|namespace| !with_pods.contains(namespace.as_str())) {
        return Err(CommandError::input(anyhow!("cannot find a pod in namespace {namespace:?}")));
    }
    let connections = EvaluatedConnection::predict_all(&input.index, &input.seen, input.as_of);
    let mut status: Option<GuardStatus> = None;
    for (_, namespace) in namespaces.iter().enumerate().filter(|(at, own)| !namespaces[..*at].contains(own)) {
        let (answer, coverage) = find_answer(&mut input, &connections, namespace.into());
        warnings.remove_shown(&coverage.gaps());
        let text = || {
            let mut text = if status.is_some() { "\n".to_owned() } else { String::new() };
            // Writing into a String cannot fail.
            let _ = write_text(&answer, &coverage, options.output.columns.clamp(MIN_WIDTH, MAX_WIDTH), &mut text);
            text
        };
        let own = options.guard.judge(&coverage, !answer.unsolved.is_empty());
        let own = write_answer(own, options.output.format, || answer.to_line(), text, out)?;
        status = Some(status.map_or(own, |all| all.and(own)));
    }
    Ok(status.unwrap_or(GuardStatus::FAILED))
}

fn find_answer(
    input: &mut ImpactInput,
    all: &[EvaluatedConnection],
    namespace: Name,
) -> (NetworkPolicyAnswer, Coverage) {
    let ImpactInput { index, as_of, limits, seen, cluster, .. } = input;
    let is_own = |connection: &&EvaluatedConnection| connection.namespaces().any(|own| own == namespace);
    let (failed, working): (Vec<_>, Vec<_>) = all.iter().partition(|connection| connection.has_failed());
    // A call between other namespaces can pass through a waypoint or a gateway of this one.
    let (simulated, calls): (Vec<&EvaluatedConnection>, Vec<_>) =
        working.iter().filter_map(|connection| Some((*connection, &connection.call.as_ref().ok()?.call))).unzip();
    let plan = find_policy_plan(index, &namespace, &calls, *as_of);
    let without_path = simulated.iter().enumerate().filter(|(position, connection)| {
        plan.concerned.binary_search(position).is_err() && connection.connection.client != connection.connection.server
    });
    let unresolved = working.iter().copied().filter(|connection| connection.call.is_err());
    let without_rule: Vec<_> = without_path.map(|(_, own)| *own).chain(unresolved).filter(is_own).collect();
    let undecided = plan.undecided.iter().map(|position| simulated[*position]).chain(without_rule.iter().copied());
    let concerned = || plan.concerned.iter().map(|position| simulated[*position]);
    let lack = plan.concerned.is_empty().then(|| {
        Gap::new(GapKind::NoEvidence, format!("no working connection of namespace {namespace} was seen and simulated"))
    });
    let peers: BTreeSet<Name> = concerned().flat_map(EvaluatedConnection::namespaces).collect();
    let mut coverage = limits.cover(lack, |own| *own == namespace || peers.contains(own));
    for (code, says) in UNSEEN {
        coverage
            .add_if(false, Gap { code: code.into(), says: says.to_owned(), remedy: String::new(), about: Vec::new() });
    }
    seen.cover(&mut coverage, |record| record.namespaces().any(|own| *own == namespace));
    let left_out = concerned().filter_map(EvaluatedConnection::before).flat_map(CallPrediction::left_out);
    left_out.for_each(|caveat| coverage.add_caveat(caveat));
    let mut unknown = UnknownEffects::default();
    for connection in undecided.clone() {
        let (kind, why) = match &connection.call {
            Err(missing) => (GapKind::Gone, missing.to_string()),
            Ok(_) => (GapKind::NetworkPolicy, "the policies may deny a connection whose path is not known".to_owned()),
        };
        unknown.add(kind, why, &connection.describe_call());
    }
    for connection in plan.to_unknown_address.iter().map(|position| simulated[*position]) {
        if connection.before().is_some_and(|before| before.caveats().iter().any(Caveat::is_about_other_clusters)) {
            unknown.add(
                GapKind::Unsimulated,
                format!("{ASSUMED_PORTS} ({})", Caveat::SINGLE_CLUSTER),
                &connection.describe_call(),
            );
        }
    }
    let others = OtherPolicies::find(index, &namespace);
    for policy in &others.overridden {
        unknown.add(GapKind::NetworkPolicy, OVERRIDES.to_owned(), policy);
    }
    coverage.extend(unknown.into_gaps());
    let fix = if plan.concerned.is_empty() { Fix::default() } else { Fix::with_restarts(&plan.policies, &[], cluster) };
    let failed = describe_all(failed.into_iter().filter(is_own));
    let answer = NetworkPolicyAnswer {
        version: VERSION.into(),
        basis: seen.basis(all),
        connections: (plan.concerned.len() + without_rule.len()) as u64,
        unsolved: describe_all(plan.unsolved.iter().map(|position| simulated[*position])).into_iter().collect(),
        undecided: describe_all(undecided).into_iter().collect(),
        warnings: find_warnings(&others.admitting, &plan, &failed),
        namespace,
        patch: fix.patch,
        commands: fix.commands,
        unknown: coverage.limitations().cloned().collect(),
        gaps: coverage.gaps(),
        conclusion: coverage.conclude(!plan.unsolved.is_empty()).code(),
    };
    (answer, coverage)
}

fn describe_all<'c>(connections: impl Iterator<Item = &'c EvaluatedConnection>) -> BTreeSet<String> {
    connections.map(EvaluatedConnection::describe_call).collect()
}

fn find_warnings(existing: &BTreeSet<String>, plan: &PolicyPlan, failed: &BTreeSet<String>) -> Vec<String> {
    let silent = plan.silent_workloads.iter().map(Name::to_string).collect();
    let lists = [
        ("no connection of these workloads was seen, so they keep only DNS, istiod and their probes", &silent),
        ("the last flow of these connections failed, so they get no rule", failed),
        ("what the existing policies of the namespace admit stays admitted", existing),
    ];
    let lists = lists.into_iter().filter_map(|(text, names)| Some(format!("{text}: {}", name_some(names)?)));
    lists.chain(plan.wide_rules.iter().cloned()).collect()
}

fn reassure(_: AllClear, namespace: &str, seen: &str) -> String {
    format!("these policies deny by default in namespace {namespace}, and admit the {seen} seen")
}

fn write_text(answer: &NetworkPolicyAnswer, coverage: &Coverage, columns: usize, out: &mut String) -> fmt::Result {
    let NetworkPolicyAnswer { namespace, unsolved, undecided, commands, warnings, .. } = answer;
    let seen = count(answer.connections, "connection");
    let headline = match coverage.conclude(!unsolved.is_empty()) {
        _ if commands.is_empty() && undecided.is_empty() => {
            format!("no working connection of namespace {namespace} was seen, so no policies can be proposed")
        }
        _ if commands.is_empty() => {
            format!("no connection of namespace {namespace} can be simulated, so no policies can be proposed")
        }
        Conclusion::Clear(all_clear) => reassure(all_clear, namespace, &seen),
        Conclusion::Incomplete => format!("a default deny in namespace {namespace} may break some of the {seen} seen"),
        Conclusion::Problems => format!("a default deny in namespace {namespace} breaks some of the {seen} seen"),
    };
    write_wrapped(&qualify_summary(&headline, false, answer.gaps.len()), "", columns, Some(BOLD), out)?;
    write_basis(&answer.basis, columns, out)?;
    write_list("No rule admits these connections:", unsolved, out)?;
    write_list("These connections may be denied, because their pods or their path are not known:", undecided, out)?;
    write_coverage(coverage, columns, out)?;
    if !commands.is_empty() {
        writeln!(out, "\n{BOLD}Read the policies, then run the commands in this order:{BOLD:#}\n")?;
        write_commands(&[], warnings, commands, columns, out)?;
    }
    Ok(())
}

fn write_list(heading: &str, connections: &[String], out: &mut String) -> fmt::Result {
    if !connections.is_empty() {
        writeln!(out, "\n{BOLD}{heading}{BOLD:#}")?;
    }
    connections.iter().take(MAX_LISTED).try_for_each(|connection| writeln!(out, "  {connection}"))?;
    if connections.len() > MAX_LISTED {
        writeln!(out, "  {} more: -o json has them all", connections.len() - MAX_LISTED)?;
    }
    Ok(())
}
