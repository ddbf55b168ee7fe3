//! `mesh-tracer check`: shows which of the requirements for tracing are met on this node, and how to meet the others.

use crate::own_pods::OwnPods;
use anstyle::{AnsiColor, Style};
use std::fmt::Display;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{Delta, Fact};
use tracer_objects::{Facts, IstioInstallation, read_facts};
use tracer_probes::{FieldStatus, HookState, MountCoverage, NodeCgroups, ProbeConfig, ProbeError, Probes};
use tracer_program::exit::{CommandAnswer, CommandError, keep_result};
use tracer_system::process;

const BTF: &str = "/sys/kernel/btf/vmlinux";
/// The capabilities that tracing needs, each with its name, number and purpose.
const CAPABILITIES: [(&str, u32, &str); 3] = [
    ("CAP_BPF", 39, "load the probes"),
    ("CAP_PERFMON", 38, "attach to tracepoints"),
    ("CAP_NET_ADMIN", 12, "read first bytes"),
];
const SYS_ADMIN: u32 = 21;

#[derive(Clone, Debug, Default)]
pub struct CheckOptions {
    /// The mount point of the host's cgroup2 file system. If it is `None`, `check` looks it up in /proc/self/mountinfo.
    pub cgroup2: Option<PathBuf>,
    /// The name of this node in the facts.
    pub node: String,
    pub facts: Vec<PathBuf>,
}

/// An item that `check` examines. If a requirement is not met, tracing fails or shows less.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Requirement {
    name: String,
    state: RequirementState,
    /// The value or the error that was found on this node.
    details: String,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum RequirementState {
    Met,
    /// The requirement is not met. Tracing works, but shows less.
    Degraded {
        fix: String,
    },
    /// The requirement is not met, and the daemon cannot start or become ready.
    Unmet {
        fix: String,
    },
    /// The check was skipped: either it depends on an unmet requirement, or the user did not ask for it.
    Skipped,
}

/// Checks all requirements and shows them. Returns `No` if one is degraded or not met.
pub fn check(options: &CheckOptions, out: &mut (impl Write + ?Sized)) -> Result<CommandAnswer, CommandError> {
    let requirements = check_all(options);
    let written = show(&requirements, out).and_then(|()| out.flush());
    let is_good = |state: &RequirementState| matches!(state, RequirementState::Met | RequirementState::Skipped);
    let all_good = requirements.iter().all(|requirement| is_good(&requirement.state));
    keep_result(if all_good { CommandAnswer::Yes } else { CommandAnswer::No }, written)
}

fn show(requirements: &[Requirement], out: &mut (impl Write + ?Sized)) -> io::Result<()> {
    let width = requirements.iter().map(|requirement| requirement.name.len()).max().unwrap_or_default();
    for Requirement { name, state, details } in requirements {
        let (label, style, fix) = match state {
            RequirementState::Met => ("OK", AnsiColor::Cyan.on_default(), None),
            RequirementState::Degraded { fix } => ("WARN", AnsiColor::Yellow.on_default(), Some(fix)),
            RequirementState::Unmet { fix } => ("FAIL", AnsiColor::Red.on_default().bold(), Some(fix)),
            RequirementState::Skipped => ("-", Style::new().dimmed(), None),
        };
        let fix = fix.map_or_default(|fix| format!("; fix: {fix}"));
        writeln!(out, "{style}{label:<4}{style:#} {name:<width$}  {details}{fix}")?;
    }
    Ok(())
}

/// Checks all requirements. In the result, each requirement comes after those that it depends on.
fn check_all(options: &CheckOptions) -> Vec<Requirement> {
    let CheckOptions { cgroup2, node, facts } = options;
    let hooks = check_hooks(cgroup2.clone());
    let kernel = check_kernel(&process::kernel_release(), &hooks);
    let mut pods = OwnPods::new(node.as_str().into());
    let facts = check_facts(facts, &mut pods, cgroup2.as_deref());
    let mut all = vec![kernel, check_btf(Path::new(BTF)), check_cgroup2(cgroup2.as_deref(), &pods)];
    all.extend(check_capabilities(&fs::read_to_string("/proc/self/status").unwrap_or_default()));
    all.extend(hooks);
    all.extend(facts);
    all
}

fn requirement(name: impl Into<String>, state: RequirementState, details: impl Display) -> Requirement {
    Requirement { name: name.into(), state, details: format!("{details}") }
}

/// Judges the kernel by whether the probes load, because distributions add newer eBPF features to an old version. If the
/// probes do not load, the line of the hooks names the cause.
fn check_kernel(release: &str, hooks: &[Requirement]) -> Requirement {
    if hooks.iter().any(|hook| matches!(hook.state, RequirementState::Unmet { .. })) {
        return requirement("kernel", RequirementState::Skipped, format_args!("{release}: the probes did not load"));
    }
    requirement("kernel", RequirementState::Met, release)
}

fn check_btf(path: &Path) -> Requirement {
    match fs::File::open(path) {
        Ok(_) => requirement("btf", RequirementState::Met, path.display()),
        Err(error) => {
            let fix = "boot a kernel with CONFIG_DEBUG_INFO_BTF=y".to_owned();
            requirement("btf", RequirementState::Unmet { fix }, format_args!("{}: {error}", path.display()))
        }
    }
}

fn check_cgroup2(path: Option<&Path>, pods: &OwnPods) -> Requirement {
    if let MountCoverage::Blind(problem) = MountCoverage::find(path, &pods.expected()) {
        return requirement("cgroup2", RequirementState::Unmet { fix: GapKind::Cgroup.remedy().to_owned() }, problem);
    }
    if let Some(path) = path {
        // Accept the user's path here. If it is not a cgroup2 mount, `check_hooks` reports the error.
        return requirement("cgroup2", RequirementState::Met, path.display());
    }
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let Some(path) = find_cgroup2(&mounts) else {
        let fix =
            "run `mount -t cgroup2 none /sys/fs/cgroup/unified`; in a pod, add the host's cgroup2 as a hostPath volume";
        let state = RequirementState::Degraded { fix: fix.to_owned() };
        return requirement("cgroup2", state, "not mounted: first bytes are not reported");
    };
    requirement("cgroup2", RequirementState::Met, path)
}

/// Returns the mount point of the cgroup2 file system.
fn find_cgroup2(mountinfo: &str) -> Option<&str> {
    mountinfo.lines().find_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        source.starts_with("cgroup2 ").then(|| mount.split(' ').nth(4))?
    })
}

/// Checks the effective capabilities in `status`, the text of /proc/self/status.
fn check_capabilities(status: &str) -> Vec<Requirement> {
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok()).unwrap_or_default();
    let has = |capability: u32| effective & (1 << capability) != 0;
    CAPABILITIES
        .into_iter()
        .map(|(name, number, purpose)| {
            if has(number) {
                return requirement(name, RequirementState::Met, format_args!("to {purpose}"));
            }
            // The kernel accepts CAP_SYS_ADMIN instead of CAP_BPF and CAP_PERFMON, and since Linux 6.9 also instead of
            // CAP_NET_ADMIN. On an older kernel, this branch wrongly shows a missing CAP_NET_ADMIN as met, but
            // `check_hooks` still finds the problem.
            if has(SYS_ADMIN) {
                return requirement(
                    name,
                    RequirementState::Met,
                    format_args!("to {purpose} (CAP_SYS_ADMIN includes it)"),
                );
            }
            let fix = "run as root, or add it to securityContext.capabilities".to_owned();
            let state = if name == "CAP_NET_ADMIN" {
                RequirementState::Degraded { fix }
            } else {
                RequirementState::Unmet { fix }
            };
            requirement(name, state, format_args!("missing: cannot {purpose}"))
        })
        .collect()
}

/// Attaches every hook for a moment, because only an attempt proves that the kernel allows it.
fn check_hooks(cgroup2: Option<PathBuf>) -> Vec<Requirement> {
    let probes = match Probes::load(&ProbeConfig { cgroup2, ..ProbeConfig::default() }) {
        Ok(probes) => probes,
        Err(error) => return vec![describe_load_error(&error)],
    };
    let hooks = probes.hooks().iter().map(|hook| {
        let name = format!("hook {}", hook.name);
        match &hook.state {
            HookState::Attached => requirement(name, RequirementState::Met, "attached"),
            HookState::Off => requirement(name, RequirementState::Skipped, "disabled"),
            // This hook is optional. If a required hook is absent, `Probes::load` fails.
            HookState::Absent { why } => {
                let fix = format!("resolve this error; until then, mesh-tracer does not report: {}", hook.without);
                requirement(name, RequirementState::Degraded { fix }, why)
            }
        }
    });
    let fields = probes.missing_fields().iter().map(|FieldStatus { structure, path, without }| {
        let fix = format!("use a newer kernel; not reported until then: {without}");
        requirement(format!("field {structure}.{path}"), RequirementState::Degraded { fix }, "not in this kernel")
    });
    hooks.chain(fields).collect()
}

/// Converts the error into an unmet requirement. The part of the error's message after the last semicolon becomes the
/// fix.
fn describe_load_error(error: &ProbeError) -> Requirement {
    let message = error.to_string();
    let (details, fix) = message.rsplit_once("; ").unwrap_or((&message, "see the lines above"));
    requirement("hooks", RequirementState::Unmet { fix: fix.to_owned() }, details)
}

/// Also adds the facts to `own`.
fn check_facts(paths: &[PathBuf], own: &mut OwnPods, cgroup2: Option<&Path>) -> [Requirement; 2] {
    let unknown_scope = || requirement("scope", RequirementState::Skipped, "depends on the facts");
    if paths.is_empty() {
        return [requirement("facts", RequirementState::Skipped, "none given (--facts FILE)"), unknown_scope()];
    }
    match read_facts(paths, &IstioInstallation::default()) {
        Ok(facts) => {
            for delta in &facts.deltas {
                own.apply(delta);
            }
            [check_objects(&facts), check_scope(&facts.deltas, own, cgroup2)]
        }
        Err(error) => {
            let state = RequirementState::Unmet { fix: "correct the file".to_owned() };
            [requirement("facts", state, error), unknown_scope()]
        }
    }
}

fn check_objects(Facts { deltas, skipped, .. }: &Facts) -> Requirement {
    let skipped = skipped.iter().map(ToString::to_string);
    let partly_read = deltas.iter().filter_map(Delta::unread).map(|unread| format!("unknown values: {unread}"));
    let problems: Vec<String> = skipped.chain(partly_read).collect();
    if problems.is_empty() {
        let objects = deltas.iter().filter_map(Delta::fact).count();
        return requirement("facts", RequirementState::Met, format_args!("{objects} objects"));
    }
    let fix = "correct the values, or use a newer mesh-tracer".to_owned();
    requirement("facts", RequirementState::Degraded { fix }, problems.join("; "))
}

/// Checks which connections `run` would trace on this node with these facts.
fn check_scope(facts: &[Delta], own: &OwnPods, cgroup2: Option<&Path>) -> Requirement {
    let node = own.node().as_str();
    if NodeCgroups::find(cgroup2, |uid| own.has_uid(uid)).is_some() {
        let details = format_args!("connections from and to the pods of node {node}, by their cgroups");
        return requirement("scope", RequirementState::Met, details);
    }
    let (mut ranges, mut pods) = (0, 0);
    for delta in facts {
        let Some(fact) = delta.fact() else { continue };
        match fact {
            Fact::Node(own) if *own.name == *node => ranges += own.pod_cidrs.len(),
            Fact::Pod(pod) if *pod.node == *node && !pod.host_network && !pod.gone => pods += 1,
            _ => {}
        }
    }
    if (ranges, pods) == (0, 0) {
        let fix = "set --node-name to the node's name in the cluster, or set the pods' addresses with `run --pod-cidr`";
        let details = format_args!("all connections, because the facts have no podCIDR and no pod of node {node}");
        return requirement("scope", RequirementState::Degraded { fix: fix.to_owned() }, details);
    }
    let details = format_args!("connections from and to the pods of node {node} ({ranges} podCIDRs, {pods} pods)");
    requirement("scope", RequirementState::Met, details)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn judges_the_kernel_by_its_hooks() {
        let hook = |state| [requirement("hook", state, "")];
        assert_eq!(check_kernel("5.14.0-570.el9_6.x86_64", &hook(RequirementState::Met)).state, RequirementState::Met);
        let refused = hook(RequirementState::Unmet { fix: String::new() });
        assert_eq!(check_kernel("6.18.0-1-amd64", &refused).state, RequirementState::Skipped);
    }

    #[test]
    fn finds_cgroup2_among_hybrid_mounts() {
        let mounts = "30 23 0:26 / /sys/fs/cgroup ro - tmpfs tmpfs ro\n\
                      31 30 0:27 / /sys/fs/cgroup/unified rw shared:9 - cgroup2 cgroup2 rw\n\
                      32 30 0:28 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n";
        assert_eq!(find_cgroup2(mounts), Some("/sys/fs/cgroup/unified"));
        assert_eq!(find_cgroup2("30 23 0:26 / /proc rw - proc proc rw\n"), None);
    }

    #[test]
    fn checks_each_capability() {
        let all = check_capabilities("CapEff:\t000001ffffffffff\n");
        assert!(all.iter().all(|capability| capability.state == RequirementState::Met), "{all:?}");
        let admin = check_capabilities("CapEff:\t0000000000200000\n");
        assert!(admin.iter().all(|capability| capability.state == RequirementState::Met), "{admin:?}");
        let none = check_capabilities("CapEff:\t0000000000000000\n");
        assert!(none.iter().all(|capability| capability.state != RequirementState::Met), "{none:?}");
        assert!(matches!(none[2].state, RequirementState::Degraded { .. }), "tracing works without first bytes");
    }
}
