//! The side effects of a proposal, and their sentences.

use crate::fix::phrases::{describe_ports, name_some};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The largest number of clients that a sentence gives as examples.
const MAX_EXAMPLES: usize = 3;

/// Something that a patch does besides repairing its call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SideEffect {
    subject: EffectSubject,
    extent: EffectExtent,
}

/// What happens, and to which workload, Service or host. `objects` names the policies and routes concerned.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct EffectSubject {
    kind: EffectKind,
    server: String,
    objects: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct EffectExtent {
    ports: BTreeSet<u16>,
    clients: BTreeSet<String>,
}

/// The kinds of side effects. `SideEffect::fmt` has the meaning of each.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum EffectKind {
    EndsHttpChecks,
    AdmitsOpaque,
    ReadsHttp,
    HidesIdentity,
    EndsNameCheck,
    EndsMutualTls,
    AdmitsOthers,
    Unchecked,
    DropsAllowRules,
    WidensDenyRules,
    StartsHttpChecks,
    BreaksCalls,
}

/// The side effects that were found so far. It joins those that differ only in their ports and clients.
#[derive(Default)]
pub(super) struct EffectReport(BTreeMap<EffectSubject, EffectExtent>);

impl EffectExtent {
    fn weight(&self) -> usize {
        self.ports.len().max(1)
    }
}

impl EffectReport {
    pub(super) fn weight(&self) -> usize {
        self.0.values().map(EffectExtent::weight).sum()
    }

    pub(super) fn add(
        &mut self,
        kind: EffectKind,
        server: String,
        objects: Vec<String>,
        port: Option<u16>,
        client: Option<String>,
    ) {
        let extent = self.0.entry(EffectSubject { kind, server, objects }).or_default();
        extent.ports.extend(port);
        extent.clients.extend(client);
    }

    pub(super) fn add_unchecked(&mut self) {
        self.add(EffectKind::Unchecked, String::new(), Vec::new(), None, None);
    }

    /// Returns whether an effect of one of these kinds concerns one of these ports.
    pub(super) fn has(&self, kinds: &[EffectKind], ports: [u16; 2]) -> bool {
        let mut effects = self.0.iter().filter(|(subject, _)| kinds.contains(&subject.kind));
        effects.any(|(_, extent)| ports.iter().any(|port| extent.ports.contains(port)))
    }

    pub(super) fn finish(self) -> Vec<SideEffect> {
        self.0.into_iter().map(|(subject, extent)| SideEffect { subject, extent }).collect()
    }
}

impl SideEffect {
    /// Returns whether calls that work today will fail. Every other effect lowers the protection.
    pub fn is_break(&self) -> bool {
        use EffectKind as K;
        matches!(self.subject.kind, K::DropsAllowRules | K::WidensDenyRules | K::StartsHttpChecks | K::BreaksCalls)
    }

    /// Returns the measure by which proposals are compared: the number of ports concerned.
    pub(in crate::fix) fn weight(&self) -> usize {
        self.extent.weight()
    }
}

impl fmt::Display for SideEffect {
    /// Writes a sentence without its full stop.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { subject: EffectSubject { kind, server, objects }, extent: EffectExtent { ports, clients } } = self;
        let (ports, objects) = (format!("{} of {server}", describe_ports(ports.iter().copied())), name_some(objects));
        match kind {
            EffectKind::EndsHttpChecks => write!(f, "{ports} will carry opaque TCP, which turns off {objects}"),
            EffectKind::AdmitsOpaque => {
                write!(f, "{ports} will also accept connections that are not HTTP, which bypass {objects}")
            }
            EffectKind::ReadsHttp => {
                write!(f, "{ports} will be read as HTTP, so requests that are denied today can pass {objects}")
            }
            EffectKind::HidesIdentity => {
                write!(f, "plaintext to {ports} has no identity, so any client can use it to evade {objects}")
            }
            EffectKind::EndsNameCheck => {
                write!(f, "clients will not check the certificate of {server} against `subjectAltNames` of {objects}")
            }
            EffectKind::EndsMutualTls => write!(f, "calls to {ports} will lose their encryption"),
            EffectKind::AdmitsOthers => {
                write!(f, "{ports} will also admit other calls that are denied today by {objects}")
            }
            EffectKind::Unchecked => f.write_str(
                "the patch concerns too many workloads and ports to check them all, so read the policies of the pods \
                 that it selects",
            ),
            EffectKind::DropsAllowRules => {
                write!(f, "On {ports}, {objects} will match nothing, so the calls that no other rule allows will fail")
            }
            EffectKind::WidensDenyRules => write!(
                f,
                "On {ports}, {objects} will ignore all HTTP conditions, and deny each connection that meets the others"
            ),
            EffectKind::StartsHttpChecks => {
                write!(f, "The proxy will read {ports} as HTTP, so calls that work today can fail {objects}")
            }
            EffectKind::BreaksCalls => write!(f, "Calls to {ports} that work today will fail"),
        }?;
        let examples: Vec<String> = clients.iter().take(MAX_EXAMPLES).cloned().collect();
        if examples.is_empty() { Ok(()) } else { write!(f, ", such as those from {}", name_some(&examples)) }
    }
}
