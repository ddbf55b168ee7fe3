//! Combines the fixes of several problems, so that one paste repairs all of them.

use std::collections::BTreeSet;
use tracer_api::{Fix, Problem, ProblemState};

/// The number of lines of commands that leave room for the rest of an answer on one screen.
const MAX_LINES: usize = 22;
/// The number of problems up to which all are repaired at once. That is worth a second screen.
const MAX_PROBLEMS: usize = 8;

/// The commands for one problem, and for further problems that they can repair at the same time.
#[derive(Debug)]
pub(super) struct JointRepair {
    pub(super) fix: Fix,
    /// The indexes of the other problems that the commands repair.
    pub(super) others: BTreeSet<usize>,
}

/// Returns whether the user still has a reason to run the problem's commands.
pub(super) fn needs_commands(problem: &Problem) -> bool {
    problem.state != ProblemState::Fixed && !problem.fix.commands.is_empty()
}

impl JointRepair {
    /// Returns the repair of the problem with this index, and of other failing problems. Unless `repairs_all` is set,
    /// these are only the ones with the same server or a common command, as far as they fit one screen.
    pub(super) fn new(problems: &[&Problem], index: usize, repairs_all: bool) -> Self {
        Self::collect(problems, index, |Self { fix, others }, problem| {
            let is_related = shares_command(fix, problem) || server_of(problem) == server_of(problems[index]);
            let new = || problem.fix.commands.iter().filter(|command| !fix.commands.contains(command));
            let lines = fix.commands.iter().chain(new()).flat_map(|command| command.lines()).count();
            let has_room = if repairs_all { others.len() + 1 < MAX_PROBLEMS } else { is_related && lines <= MAX_LINES };
            // The user sees only the table's row of this problem, which is too little to decide on less protection.
            let is_harmless = problem.fix.lowers_protection.iter().all(|text| fix.lowers_protection.contains(text));
            // The first fix may have a reason to leave a restart to the user.
            let overrules = problem.fix.restarts.iter().any(|workload| fix.restarts.contains(workload))
                && new().any(|command| is_restart(command));
            problem.state == ProblemState::Failing && is_harmless && !overrules && has_room
        })
    }

    /// Returns the repair of the problem with this index, and of all problems that are linked to it by a command.
    pub(super) fn complete(problems: &[&Problem], index: usize) -> Self {
        Self::collect(problems, index, |repair, problem| shares_command(&repair.fix, problem))
    }

    /// `accepts` decides on a problem that needs further commands.
    fn collect(problems: &[&Problem], index: usize, accepts: impl Fn(&Self, &Problem) -> bool) -> Self {
        let can_add = |repair: &Self, problem: &Problem| {
            let is_covered = || problem.fix.commands.iter().all(|command| repair.fix.commands.contains(command));
            needs_commands(problem) && (is_covered() || accepts(repair, problem))
        };
        let own = &problems[index].fix;
        let mut repair = Self { fix: own.clone(), others: BTreeSet::new() };
        let mut lists = vec![&own.commands[..]];
        while let Some(other) = (0..problems.len())
            .find(|other| *other != index && !repair.others.contains(other) && can_add(&repair, problems[*other]))
        {
            let fix = &problems[other].fix;
            repair.others.insert(other);
            lists.push(&fix.commands);
            add_new(&mut repair.fix.commands, &fix.commands);
            add_new(&mut repair.fix.restarts, &fix.restarts);
            add_new(&mut repair.fix.warnings, &fix.warnings);
            add_new(&mut repair.fix.lowers_protection, &fix.lowers_protection);
        }
        repair.fix.commands = merge_in_order(lists);
        repair
    }
}

/// Returns whether a command restarts a workload, or waits before or after that.
fn is_restart(command: &str) -> bool {
    command.starts_with("sleep ") || command.contains(" rollout restart ") || command.contains(" rollout status ")
}

/// Returns whether the problem has a command of `fix`. A mere `sleep` does not count.
fn shares_command(fix: &Fix, problem: &Problem) -> bool {
    problem.fix.commands.iter().any(|command| command.starts_with("kubectl ") && fix.commands.contains(command))
}

/// Returns the called workload or Service as `namespace/name`, or its address.
fn server_of(problem: &Problem) -> &str {
    let to = problem.to.strip_prefix("svc/").unwrap_or(&problem.to);
    to.rsplit_once(':').map_or(to, |(name, _)| name)
}

fn add_new(known: &mut Vec<String>, texts: &[String]) {
    for text in texts {
        if !known.contains(text) {
            known.push(text.clone());
        }
    }
}

/// Returns each command once, and keeps the order of each list. A restart comes as late as possible.
fn merge_in_order(lists: Vec<&[String]>) -> Vec<String> {
    let mut lists: Vec<Vec<&String>> = lists.into_iter().map(|list| list.iter().collect()).collect();
    let mut merged = Vec::new();
    loop {
        let mut heads = lists.iter().filter_map(|list| list.first().copied());
        let must_wait = |command: &String| lists.iter().any(|list| list.iter().skip(1).any(|later| *later == command));
        let Some(next) =
            heads.clone().filter(|head| !must_wait(head)).min_by_key(|head| is_restart(head)).or_else(|| heads.next())
        else {
            return merged;
        };
        merged.push(next.clone());
        for list in &mut lists {
            list.retain(|command| *command != next);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn puts_a_shared_restart_after_all_patches() {
        let merge = |lists: &[&str]| {
            let lists: Vec<Vec<String>> = lists.iter().map(|list| list.chars().map(String::from).collect()).collect();
            merge_in_order(lists.iter().map(Vec::as_slice).collect()).concat()
        };
        assert_eq!(merge(&["aR", "bR"]), "abR");
        assert_eq!(merge(&["aR", "ab", "bR"]), "abR");
        let [restart, patch] = ["kubectl rollout restart a", "kubectl patch b"].map(|command| [command.to_owned()]);
        assert_eq!(merge_in_order(vec![&restart[..], &patch[..]]), [patch, restart].concat());
        assert_eq!(merge(&["ab", "ba"]), "ab", "contradictory orders lose no command");
    }
}
