//! The texts for users: what a verdict means and what to do about it.
//!
//! The sentences for each reason and cause are in [`super::reasons`] and [`super::causes`]. This file has the lookups,
//! and the texts for addresses outside the cluster and for the kernel's drop reasons.

use super::causes::CAUSE_TEXTS;
use super::{Cause, Reason, Symptom};

/// The explanation of a verdict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VerdictText {
    /// A description of what happened.
    pub explanation: &'static str,
    /// Advice on what to do about it.
    pub remedy: &'static str,
    /// The result that the call must have after [`crate::fix`] has repaired it.
    pub fix_goal: FixGoal,
}

/// The result that a call must have after its fix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FixGoal {
    /// The call needs no repair, or no change of objects can repair it.
    Nothing,
    /// No NetworkPolicy denies the call, and nothing else surely rejects it.
    Admitted,
    /// The call is delivered.
    Delivered,
    /// The call is delivered with mutual TLS.
    MutualTls,
}

/// Builds a [`VerdictText`] from the columns of a table. The goal is optional.
macro_rules! verdict_text {
    ($explanation:literal $remedy:literal) => {
        verdict_text!($explanation $remedy Nothing)
    };
    ($explanation:literal $remedy:literal $goal:ident) => {
        VerdictText { explanation: $explanation, remedy: $remedy, fix_goal: super::FixGoal::$goal }
    };
}
pub(super) use verdict_text;

/// Returns the text of a reason and cause. A cause without a text of its own gets the general text of the reason.
pub fn reason_text(reason: Reason, cause: Option<Cause>) -> VerdictText {
    cause_rows(reason).find(|(own, _)| Some(*own) == cause).map_or(reason.general_text(), |(_, text)| text)
}

/// Returns the text of a reason and cause for calls to an address that no pod, node or Service has. Such a call has no
/// destination pod, so the texts in `OUTSIDE_TEXTS` replace the usual advice about that pod.
///
/// For a cause that does not depend on the destination address, returns the same text as [`reason_text`]. For example,
/// `SidecarNotReady` is a problem in the client's own pod. `NonHttpOnHttpNamedPort` can occur for any address, if
/// some Service declares the called port number as HTTP.
pub fn reason_text_outside(reason: Reason, cause: Option<Cause>) -> VerdictText {
    // `ServiceEntryNone` means that a ServiceEntry matched. The text for `Passthrough` in `OUTSIDE_TEXTS` would be
    // wrong, because it states that no ServiceEntry has the address.
    if (reason, cause) == (Reason::Passthrough, Some(Cause::ServiceEntryNone)) {
        return OUTSIDE_SERVICE_ENTRY;
    }
    let is_caused_elsewhere = matches!(
        cause,
        Some(Cause::InitContainer | Cause::SidecarNotReady | Cause::NoLocalPort | Cause::NonHttpOnHttpNamedPort)
    );
    let outside = OUTSIDE_TEXTS.iter().find(|(r, _)| *r == reason).map(|(_, text)| *text);
    outside.filter(|_| !is_caused_elsewhere).unwrap_or_else(|| reason_text(reason, cause))
}

/// Returns the text for an undetermined verdict with several candidates.
pub const fn undetermined_text() -> VerdictText {
    UNDETERMINED
}

/// Returns the text for a rejected call with several candidates.
pub const fn rejected_text() -> VerdictText {
    VerdictText {
        explanation: "The call failed, and several reasons are possible.",
        remedy: "Check the candidates, beginning with the first one.",
        fix_goal: FixGoal::Nothing,
    }
}

/// Returns the text for a connection attempt that is still unanswered, before there is a verdict.
pub const fn still_connecting_text() -> VerdictText {
    VerdictText {
        explanation: "The connection attempt has no answer yet, and the kernel keeps trying.",
        remedy: "Wait for the verdict at the end of the attempt, or check now whether the IP still belongs to a pod, and whether a NetworkPolicy or a firewall drops packets on the way.",
        fix_goal: FixGoal::Nothing,
    }
}

impl Symptom {
    pub const fn text(self) -> VerdictText {
        match self {
            Symptom::AnswerNotHttp => VerdictText {
                explanation: "The application's answer was not valid HTTP, so a proxy that has to parse it answers 502 instead.",
                remedy: "Check whether this port uses another protocol; if it is HTTP, `curl -v` within the application's pod shows the error.",
                fix_goal: FixGoal::Nothing,
            },
            Symptom::WaypointBypassed => text(
                "The call was delivered without passing a waypoint, so the policies that are attached to the waypoint did not apply.",
                "Repair what makes the call bypass the waypoint; to refuse such calls, allow only the waypoint's principal in an AuthorizationPolicy that selects the pods.",
            ),
            Symptom::ZtunnelBypassed => text(
                "The call was delivered, but one of its pods is labelled for ambient mode and not redirected to ztunnel, so it has neither mutual TLS nor its policies.",
                "Check the log of Istio's CNI agent (istio-cni) on that pod's node, and restart the pod once the agent is ready.",
            ),
            Symptom::ApplicationError => text(
                "The request was delivered, and the application answered with an error.",
                "Read the application's log: the route works, and no proxy on it wrote this answer.",
            ),
        }
    }
}

/// Returns the text for one of the kernel's drop reasons.
pub fn drop_reason_text(kernel: &str) -> VerdictText {
    let row = DROP_REASON_TEXTS.iter().find(|(reason, _)| *reason == kernel);
    row.map_or_else(|| reason_text(Reason::Dropped, None), |(_, text)| *text)
}

/// Returns the kernel's drop reasons that have a text of their own.
pub fn drop_reasons() -> impl Iterator<Item = (&'static str, VerdictText)> {
    DROP_REASON_TEXTS.iter().copied()
}

/// Returns all texts, each with its reason and cause.
pub fn reason_rows() -> impl Iterator<Item = (Reason, Option<Cause>, VerdictText)> {
    Reason::ALL.iter().flat_map(|&reason| {
        let by_cause = cause_rows(reason).map(move |(cause, text)| (reason, Some(cause), text));
        std::iter::once((reason, None, reason.general_text())).chain(by_cause)
    })
}

/// Returns the causes that this reason can have, each with its text.
pub fn cause_rows(reason: Reason) -> impl Iterator<Item = (Cause, VerdictText)> {
    CAUSE_TEXTS.iter().filter(move |(reasons, ..)| reasons.contains(&reason)).map(|(_, cause, text)| (*cause, *text))
}

/// The text for a failed request without a reason and without candidates.
pub(super) const UNEXPLAINED: VerdictText = text(
    "The request failed, and no known reason fits.",
    "Read the logs of the component that ended it, at the time of the record.",
);

const UNDETERMINED: VerdictText = VerdictText {
    explanation: "Several routes are possible.",
    remedy: "Check the candidates; to rule some out, run `mesh-tracer explain` with the Host or protocol that the client uses.",
    fix_goal: FixGoal::Nothing,
};

const fn text(explanation: &'static str, remedy: &'static str) -> VerdictText {
    VerdictText { explanation, remedy, fix_goal: FixGoal::Nothing }
}

const OUTSIDE_SERVICE_ENTRY: VerdictText = text(
    "A ServiceEntry with resolution NONE matched, so the client's proxy forwarded the connection unchanged.",
    "Nothing, if the address is outside the cluster.",
);
const CHECK_ADDRESS: &str = "If the address is outside the cluster, check it and the firewalls on the way; if it belonged to a pod, make the client resolve the name again.";
const DECLARE_ADDRESS: &str = "If the address is outside the cluster, add a ServiceEntry that the client can see, or set ALLOW_ANY in its `Sidecar`, which lets its pods call every address; if it belonged to a pod, make the client resolve the name again.";

/// Texts for addresses that no pod, node or Service has: the address is outside the cluster, or its pod no longer
/// exists.
const OUTSIDE_TEXTS: &[(Reason, VerdictText)] = &[
    (
        Reason::Passthrough,
        text(
            "No pod, node, Service or ServiceEntry has this address, so the client's proxy forwarded the connection unchanged.",
            "Nothing, if the address is outside the cluster; with a ServiceEntry, calls to this address get their own routes and metrics.",
        ),
    ),
    (
        Reason::Blackhole,
        text(
            "No pod, node, Service or ServiceEntry has this address, and under REGISTRY_ONLY the client's proxy closes such connections.",
            DECLARE_ADDRESS,
        ),
    ),
    (
        Reason::NoVirtualHost,
        text(
            "No pod, node, Service or ServiceEntry has this address, and under REGISTRY_ONLY the client's proxy answers 502.",
            DECLARE_ADDRESS,
        ),
    ),
    (
        Reason::Refused,
        text(
            "No pod, node or Service has this address, and the connection was refused there or on the way.",
            CHECK_ADDRESS,
        ),
    ),
    (
        Reason::TimedOut,
        text(
            "No pod, node or Service has this address, and no SYN was answered before the kernel or the proxy gave up.",
            CHECK_ADDRESS,
        ),
    ),
    (
        Reason::Unreachable,
        text(
            "No pod, node or Service has this address, and the network reported that it is unreachable.",
            CHECK_ADDRESS,
        ),
    ),
    (
        Reason::Abandoned,
        text(
            "No pod, node or Service has this address, and the client gave up before its SYN was answered.",
            CHECK_ADDRESS,
        ),
    ),
];

const NO_ROUTE: VerdictText = text(
    "The kernel dropped packets of this connection, because it had no route for them or did not accept their source address.",
    "Check `ip route get` for both addresses on this node, and the CNI's routes to the other node; a reverse-path filter (`rp_filter`) requires the same route in both directions.",
);

const FULL_BUFFER: VerdictText = text(
    "The receiving socket's buffer was full, so the kernel dropped packets of this connection.",
    "Check why the application does not read (a CPU limit, a blocked thread); raise `net.ipv4.tcp_rmem` only if it does read.",
);

const TC_PROGRAM: VerdictText = text(
    "A program or filter at tc dropped packets of this connection. Cilium, Calico's eBPF mode and the network policy agent of EKS enforce NetworkPolicies there.",
    "Allow this port in the NetworkPolicies that select the destination (or the source, for egress); if there are none, check the network plugin's own policies, and `bpftool net` on the node.",
);
const OPEN_VSWITCH: VerdictText = text(
    "A flow of Open vSwitch dropped packets of this connection. OVN-Kubernetes and Antrea enforce NetworkPolicies there.",
    "Allow this port in the NetworkPolicies that select the destination (or the source, for egress); if there are none, check the network plugin's own policies and egress firewalls.",
);

/// Texts for the kernel's drop reasons, by their names in `enum skb_drop_reason`.
const DROP_REASON_TEXTS: &[(&str, VerdictText)] = &[
    (
        "NETFILTER_DROP",
        text(
            "A firewall rule on this node dropped or rejected packets of this connection: a NetworkPolicy, or a rule of iptables or nftables.",
            "Allow this port in the NetworkPolicies that select the destination (or the source, for egress); if there are none, check `nft list ruleset` in the pod and on the node.",
        ),
    ),
    (
        "TCP_LISTEN_OVERFLOW",
        text(
            "The application's accept queue was full, so the kernel dropped new connections without an answer.",
            "Check why the application does not accept (a blocked thread, a CPU limit); then raise its listen backlog and `net.core.somaxconn`, or add replicas.",
        ),
    ),
    ("TC_INGRESS", TC_PROGRAM),
    ("TC_EGRESS", TC_PROGRAM),
    ("OVS_DROP_LAST_ACTION", OPEN_VSWITCH),
    ("OVS_DROP_EXPLICIT", OPEN_VSWITCH),
    ("OVS_DROP_EXPLICIT_WITH_ERROR", OPEN_VSWITCH),
    ("IP_OUTNOROUTES", NO_ROUTE),
    ("IP_INNOROUTES", NO_ROUTE),
    ("IP_RPFILTER", NO_ROUTE),
    ("SOCKET_RCVBUFF", FULL_BUFFER),
    ("SOCKET_BACKLOG", FULL_BUFFER),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_network_policies_for_drops_at_tc_and_in_open_vswitch() {
        for reason in ["TC_INGRESS", "TC_EGRESS", "OVS_DROP_LAST_ACTION", "OVS_DROP_EXPLICIT"] {
            assert!(drop_reason_text(reason).remedy.starts_with("Allow this port in the NetworkPolicies"), "{reason}");
        }
    }

    #[test]
    fn has_one_text_for_each_reason_and_cause() {
        let mut seen = std::collections::BTreeSet::new();
        for (reason, cause, _) in reason_rows() {
            assert!(seen.insert((reason, cause)), "{reason} {cause:?}");
        }
    }

    #[test]
    fn has_a_text_for_every_cause() {
        for cause in Cause::ALL {
            assert!(reason_rows().any(|(_, c, _)| c == Some(*cause)), "{cause}");
        }
    }

    /// A record has these texts without the objects of its case, so they must name the loss themselves.
    #[test]
    fn each_remedy_names_the_protection_that_it_lowers() {
        let losses = [
            ("to PERMISSIVE", "plaintext"),
            ("DISABLE", "plaintext"),
            ("isable TLS", "plaintext"),
            ("or set ALLOW_ANY", "every address"),
            ("`tcp-...`", "no token checks"),
            ("as `tcp`", "no token checks"),
            ("rule without HTTP conditions", "all its requests"),
            ("route without a match", "every other request"),
        ];
        let others = OUTSIDE_TEXTS.iter().map(|(_, text)| text.remedy);
        for remedy in reason_rows().map(|(_, _, text)| text.remedy).chain(others) {
            for (change, loss) in losses {
                assert!(remedy.split_once(change).is_none_or(|(_, rest)| rest.contains(loss)), "{remedy}");
            }
        }
    }

    #[test]
    fn each_text_is_a_single_sentence() {
        let symptoms = Symptom::ALL.iter().map(|symptom| symptom.text());
        for VerdictText { explanation, remedy, fix_goal: _ } in reason_rows().map(|(_, _, text)| text).chain(symptoms) {
            for sentence in [explanation, remedy] {
                assert!(sentence.ends_with('.') && !sentence.contains(". "), "{sentence}");
            }
        }
    }
}
