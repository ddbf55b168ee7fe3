//! `impact --network-policies`: a default deny for a namespace, with the rules for the connections that were seen.

use super::answer_text::{MAX_WIDTH, MIN_WIDTH, write_basis, write_commands, write_limitations};
use super::doubts::MeshDoubts;
use super::groups::{EvaluatedConnection, name_some};
use super::{ImpactInput, ImpactOptions, read_input};
use crate::command::AnswerFormat;
use crate::command::text::{BOLD, count, write_wrapped};
use anyhow::anyhow;
use std::collections::BTreeSet;
use std::fmt::{self, Write};
use std::io;
use tracer_api::{Fix, Limitation, NetworkPolicyAnswer, VERSION};
use tracer_istio::impact::{PolicyPlan, find_policy_plan};
use tracer_istio::mesh::facts::Kind;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Name;
use tracer_program::exit::{CommandAnswer, CommandError};

/// The largest number of connections that the text lists under one heading.
const MAX_LISTED: usize = 20;
/// The codes and texts of the limitations that every proposal has.
const UNSEEN: [(&str, &str); 2] = [
    ("udp", "UDP and SCTP are not seen, so the policies deny them, except for DNS"),
    ("never-seen", "rare calls were not seen, and will be denied: monthly jobs, failover, webhooks, backups"),
];

/// Writes the policies for a namespace. Returns `No` unless they admit every connection that was seen to work.
pub async fn impact_of_default_deny(
    namespace: &str,
    options: &ImpactOptions,
    out: &mut (impl io::Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let input = read_input(&options.source, &options.namespace).await?;
    let namespace = Name::from(namespace);
    if input.index.keys(Kind::Pod).iter().all(|pod| pod.namespace != namespace) {
        return Err(CommandError::input(anyhow!("cannot find a pod in namespace {:?}", namespace.as_str())));
    }
    let is_partial = input.is_partial() || MeshDoubts::new(&input.index).hides_effects();
    let answer = find_answer(input, namespace);
    let mut text = String::new();
    // Writing into a String cannot fail.
    let _ = match options.format {
        AnswerFormat::Json => write!(text, "{}", answer.to_line()),
        AnswerFormat::Text => write_answer(&answer, options.columns.clamp(MIN_WIDTH, MAX_WIDTH), &mut text),
    };
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_err(CommandError::output)?;
    let has_doubts = (is_partial || !answer.undecided.is_empty()) && options.fail_on.includes_unknown();
    let fails = answer.commands.is_empty() || !answer.unsolved.is_empty() || has_doubts;
    Ok(if fails { CommandAnswer::No } else { CommandAnswer::Yes })
}

fn find_answer(input: ImpactInput, namespace: Name) -> NetworkPolicyAnswer {
    let unseen = UNSEEN.map(|(code, says)| Limitation { code: code.into(), says: says.to_owned() });
    let others = input.limitations().into_iter().filter(|other| other.code != "never-seen");
    let unknown = unseen.into_iter().chain(others).collect();
    let ImpactInput { mut index, as_of, seen, cluster, .. } = input;
    let all = EvaluatedConnection::predict_all(&index, &seen, as_of);
    let is_own = |connection: &&EvaluatedConnection| connection.namespaces().any(|own| own == namespace);
    let (failed, working): (Vec<_>, Vec<_>) = all.iter().partition(|connection| connection.has_failed());
    // A call between other namespaces can pass through a waypoint or a gateway of this one.
    let (simulated, calls): (Vec<&EvaluatedConnection>, Vec<_>) =
        working.iter().filter_map(|connection| Some((*connection, &connection.call.as_ref().ok()?.call))).unzip();
    let plan = find_policy_plan(&mut index, &namespace, &calls, as_of);
    let without_path = simulated.iter().enumerate().filter(|(position, connection)| {
        plan.concerned.binary_search(position).is_err() && connection.connection.client != connection.connection.server
    });
    let unresolved = working.iter().copied().filter(|connection| connection.call.is_err());
    let without_rule: Vec<_> = without_path.map(|(_, own)| *own).chain(unresolved).filter(is_own).collect();
    let undecided = plan.undecided.iter().map(|position| simulated[*position]).chain(without_rule.iter().copied());
    let fix =
        if plan.concerned.is_empty() { Fix::default() } else { Fix::with_restarts(&plan.policies, &[], &cluster) };
    let failed = describe_all(failed.into_iter().filter(is_own));
    NetworkPolicyAnswer {
        version: VERSION.into(),
        basis: seen.basis(&all),
        connections: (plan.concerned.len() + without_rule.len()) as u64,
        unsolved: describe_all(plan.unsolved.iter().map(|position| simulated[*position])).into_iter().collect(),
        undecided: describe_all(undecided).into_iter().collect(),
        warnings: find_warnings(&index, &namespace, &plan, &failed),
        namespace,
        patch: fix.patch,
        commands: fix.commands,
        unknown,
    }
}

fn describe_all<'c>(connections: impl Iterator<Item = &'c EvaluatedConnection>) -> BTreeSet<String> {
    connections.map(|own| format!("{} -> {}", own.connection.client, own.describe_server())).collect()
}

fn find_warnings(index: &Index, namespace: &Name, plan: &PolicyPlan, failed: &BTreeSet<String>) -> Vec<String> {
    let silent = plan.silent_workloads.iter().map(Name::to_string).collect();
    let existing = index.network_policies(namespace).map(|policy| policy.key.name.to_string()).collect();
    let lists = [
        ("no connection of these workloads was seen, so they keep only DNS, istiod and their probes", &silent),
        ("the last flow of these connections failed, so they get no rule", failed),
        ("what the existing policies of the namespace admit stays admitted", &existing),
    ];
    let lists = lists.into_iter().filter_map(|(text, names)| Some(format!("{text}: {}", name_some(names)?)));
    lists.chain(plan.wide_rules.iter().cloned()).collect()
}

/// Returns a limitation for each kind of network policies that may not be read.
pub(super) fn describe_withheld(index: &Index) -> impl Iterator<Item = Limitation> {
    index.withheld_network_policies().map(|kind| Limitation {
        code: "policies".into(),
        says: format!("objects of the kind {} may deny calls, but may not be read", kind.name()),
    })
}

fn write_answer(answer: &NetworkPolicyAnswer, columns: usize, out: &mut String) -> fmt::Result {
    let NetworkPolicyAnswer { namespace, unsolved, undecided, commands, warnings, .. } = answer;
    let seen = count(answer.connections, "connection");
    let headline = match (unsolved.len(), undecided.len()) {
        _ if commands.is_empty() && undecided.is_empty() => {
            format!("no working connection of namespace {namespace} was seen, so no policies can be proposed")
        }
        _ if commands.is_empty() => {
            format!("no connection of namespace {namespace} can be simulated, so no policies can be proposed")
        }
        (0, 0) => format!("these policies deny by default in namespace {namespace}, and admit the {seen} seen"),
        (0, _) => format!("a default deny in namespace {namespace} may break some of the {seen} seen"),
        _ => format!("a default deny in namespace {namespace} breaks some of the {seen} seen"),
    };
    write_wrapped(&headline, "", columns, Some(BOLD), out)?;
    write_basis(&answer.basis, columns, out)?;
    write_list("No rule admits these connections:", unsolved, out)?;
    write_list("These connections may be denied, because their pods or their path are not known:", undecided, out)?;
    write_limitations(answer.unknown.iter(), columns, out)?;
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
