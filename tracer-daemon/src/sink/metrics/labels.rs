//! Label sets (`docs/metrics.md`). The labels for workloads and Services have the same names as in Istio's metrics, so
//! that a query can join these metrics with Istio's.

use super::budget::BoundedLabels;
use arcstr::literal;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use std::borrow::Cow;
use tracer_api::PublicCode;
use tracer_engine::record::{Attribution, Failure, FlowRecord, Party};
use tracer_istio::net::Name;
use tracer_istio::verdict::{Cause, Reason, Security, Symptom};

/// The placeholder for a label value that the record lacks, such as the workload of an external client.
pub(super) const UNKNOWN: &str = "unknown";
/// The placeholder that replaces label values, such as workload names, when the number of series has reached its limit.
/// Flows that get no series of their own are then counted together, in a series with this placeholder.
pub(super) const OTHER: &str = "other";
const NO_NOISE: &str = "none";

static UNKNOWN_NAME: LabelValue = LabelValue(literal!("unknown"));
static OTHER_NAME: LabelValue = LabelValue(literal!("other"));

/// A label value that is not from a fixed list, such as the name of a workload.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct LabelValue(pub(super) Name);

/// The labels that name the client and the server of a flow. `reporter` is the side whose node reported the flow.
#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct PeerLabels {
    pub(super) reporter: &'static str,
    pub(super) source_workload: LabelValue,
    pub(super) source_workload_namespace: LabelValue,
    pub(super) destination_workload: LabelValue,
    pub(super) destination_workload_namespace: LabelValue,
    pub(super) destination_service_name: LabelValue,
    pub(super) destination_service_namespace: LabelValue,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct FlowLabels {
    #[prometheus(flatten)]
    pub(super) peers: PeerLabels,
    pub(super) class: &'static str,
    pub(super) reason: &'static str,
    pub(super) connection_security_policy: &'static str,
    pub(super) traffic: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct RejectionLabels {
    #[prometheus(flatten)]
    pub(super) peers: PeerLabels,
    pub(super) reason: &'static str,
    /// A code of `docs/reasons.md`, or the kernel's name of a drop reason.
    pub(super) cause: Cow<'static, str>,
    pub(super) traffic: &'static str,
    /// Why a healthy cluster has these failures too, or `none`.
    pub(super) noise: &'static str,
}

/// The labels of failed requests. The `reason` of an application's own error is the symptom `application-error`.
#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct FailureLabels {
    #[prometheus(flatten)]
    pub(super) rejection: RejectionLabels,
    /// Envoy's flags, or `-`. The name and the values are those of Istio's metrics.
    pub(super) response_flags: &'static str,
}

/// The labels of connection attempts that the kernel dropped because of a full accept queue.
#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct OverflowLabels {
    pub(super) destination_workload: LabelValue,
    pub(super) destination_workload_namespace: LabelValue,
}

/// The labels of what was only counted of a pod that is past its budget.
#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct ShedLabels {
    pub(super) workload: LabelValue,
    pub(super) workload_namespace: LabelValue,
    pub(super) kind: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct DropLabels {
    /// The kernel's name of the drop reason.
    pub(super) reason: LabelValue,
    #[prometheus(flatten)]
    pub(super) peers: PeerLabels,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct RouteLabels {
    pub(super) reporter: &'static str,
    pub(super) class: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct ByteLabels {
    pub(super) reporter: &'static str,
    pub(super) class: &'static str,
    pub(super) direction: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct ResetLabels {
    /// The side that sent the RST: the `client` or the `server` of the leg.
    pub(super) direction: &'static str,
    pub(super) leg: &'static str,
    /// The reason of the flow's verdict.
    pub(super) reason: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct AttributionLabels {
    /// `source` or `destination`.
    pub(super) end: &'static str,
    /// The kind of object that owns the address at this end, such as `pod` or `node`.
    pub(super) result: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct ReasonLabels {
    /// The reason that the facts predicted for the flow, and that the evidence contradicts.
    pub(super) reason: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct RevisionLabels {
    pub(super) from: &'static str,
    pub(super) to: &'static str,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
pub(super) struct MetricLabels {
    /// The name of the metric that had to use the placeholder `OTHER`, because the limit of series was reached.
    pub(super) metric: &'static str,
}

impl EncodeLabelValue for LabelValue {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> std::fmt::Result {
        (&*self.0).encode(encoder)
    }
}

impl FlowLabels {
    pub(super) fn of(record: &FlowRecord) -> Self {
        let [class, reason, connection_security_policy, traffic] = Self::list_codes(record);
        Self { peers: PeerLabels::of(record), class, reason, connection_security_policy, traffic }
    }

    /// Returns whether [`Self::of`] gives these labels for the record.
    pub(super) fn are_of(&self, record: &FlowRecord) -> bool {
        let Self { peers, class, reason, connection_security_policy, traffic } = self;
        let own = [*class, *reason, *connection_security_policy, *traffic];
        own.into_iter().zip(Self::list_codes(record)).all(is_same_code) && peers.are_of(record)
    }

    fn list_codes(FlowRecord { verdict, traffic, .. }: &FlowRecord) -> [&'static str; 4] {
        let reason = verdict.reason.map_or(UNKNOWN, Reason::code);
        [verdict.class.code(), reason, security_policy(verdict.security), traffic.code()]
    }
}

fn is_same_code((one, other): (&str, &str)) -> bool {
    std::ptr::eq(one, other) || one == other
}

impl PeerLabels {
    /// Returns the labels without the server's workload if they name a Service. A failed call often reaches no pod.
    pub(super) fn prefer_service(mut self) -> Self {
        if self.destination_service_name != UNKNOWN_NAME {
            self.destination_workload = UNKNOWN_NAME.clone();
            self.destination_workload_namespace = UNKNOWN_NAME.clone();
        }
        self
    }

    pub(super) fn of(record: &FlowRecord) -> Self {
        let [source, destination, service] =
            Self::list_names(record).map(|pair| pair.map(|name| LabelValue(name.clone())));
        let [source_workload, source_workload_namespace] = source;
        let [destination_workload, destination_workload_namespace] = destination;
        let [destination_service_name, destination_service_namespace] = service;
        Self {
            reporter: record.reporter.code(),
            source_workload,
            source_workload_namespace,
            destination_workload,
            destination_workload_namespace,
            destination_service_name,
            destination_service_namespace,
        }
    }

    fn are_of(&self, record: &FlowRecord) -> bool {
        let own = [
            [&self.source_workload.0, &self.source_workload_namespace.0],
            [&self.destination_workload.0, &self.destination_workload_namespace.0],
            [&self.destination_service_name.0, &self.destination_service_namespace.0],
        ];
        is_same_code((self.reporter, record.reporter.code())) && own == Self::list_names(record)
    }

    /// Returns the name and the namespace of the client's workload, of the server's, and of the Service.
    fn list_names(record: &FlowRecord) -> [[&Name; 2]; 3] {
        // An unconfirmed client has not completed a handshake, so its address may be forged. Do not count the flow for
        // the workload that has this address.
        let client =
            if record.client_unconfirmed { [&UNKNOWN_NAME.0; 2] } else { find_workload(&record.client.identity) };
        [client, find_workload(&record.server.identity), find_service(&record.server)]
    }

    /// Returns the labels of dropped packets between two endpoints. `endpoints` is `None` if the addresses are unknown.
    pub(super) fn between(reporter: &'static str, endpoints: Option<&(Attribution, Attribution)>) -> Self {
        let unknown = Attribution::External;
        let (source, destination) =
            endpoints.map_or((&unknown, &unknown), |(source, destination)| (source, destination));
        let (source_workload, source_workload_namespace) = workload_names(source);
        let (destination_workload, destination_workload_namespace) = workload_names(destination);
        let unknown_name = || UNKNOWN_NAME.clone();
        Self {
            reporter,
            source_workload,
            source_workload_namespace,
            destination_workload,
            destination_workload_namespace,
            destination_service_name: unknown_name(),
            destination_service_namespace: unknown_name(),
        }
    }

    fn other(reporter: &'static str) -> Self {
        let other = || OTHER_NAME.clone();
        Self {
            reporter,
            source_workload: other(),
            source_workload_namespace: other(),
            destination_workload: other(),
            destination_workload_namespace: other(),
            destination_service_name: other(),
            destination_service_namespace: other(),
        }
    }
}

impl BoundedLabels for PeerLabels {
    fn without_names(&self) -> Self {
        Self::other(self.reporter)
    }

    fn all_other(&self) -> Self {
        Self::other(OTHER)
    }
}

impl BoundedLabels for FlowLabels {
    fn without_names(&self) -> Self {
        Self { peers: self.peers.without_names(), ..self.clone() }
    }

    fn all_other(&self) -> Self {
        let peers = self.peers.all_other();
        Self { peers, class: OTHER, reason: OTHER, connection_security_policy: OTHER, traffic: OTHER }
    }
}

impl RejectionLabels {
    pub(super) fn of(record: &FlowRecord) -> Self {
        let verdict = &record.verdict;
        let kernel_reason = verdict.kernel.as_deref().map(|kernel| Cow::Owned(kernel.to_owned()));
        Self {
            peers: PeerLabels::of(record),
            reason: verdict.reason.map_or(UNKNOWN, Reason::code),
            cause: kernel_reason.unwrap_or_else(|| verdict.cause().map_or(UNKNOWN, Cause::code).into()),
            traffic: record.traffic.code(),
            noise: record.find_noise().map_or(NO_NOISE, PublicCode::code),
        }
    }
}

impl BoundedLabels for RejectionLabels {
    fn can_warn(&self) -> bool {
        self.noise == NO_NOISE && self.reason != Symptom::ApplicationError.code()
    }

    fn without_names(&self) -> Self {
        Self { peers: self.peers.without_names(), ..self.clone() }
    }

    fn all_other(&self) -> Self {
        let noise = if self.can_warn() { NO_NOISE } else { OTHER };
        Self { peers: self.peers.all_other(), reason: OTHER, cause: OTHER.into(), traffic: OTHER, noise }
    }
}

impl FailureLabels {
    pub(super) fn of(record: &FlowRecord, failure: &Failure) -> Self {
        let mut rejection = RejectionLabels::of(record);
        if let Some(symptom @ Symptom::ApplicationError) = record.symptom {
            // The verdict describes the route, which worked.
            (rejection.reason, rejection.cause) = (symptom.code(), UNKNOWN.into());
        }
        Self { rejection, response_flags: failure.response_flag.unwrap_or("-") }
    }
}

impl BoundedLabels for FailureLabels {
    fn can_warn(&self) -> bool {
        self.rejection.can_warn()
    }

    fn without_names(&self) -> Self {
        Self { rejection: self.rejection.without_names(), response_flags: self.response_flags }
    }

    fn all_other(&self) -> Self {
        Self { rejection: self.rejection.all_other(), response_flags: OTHER }
    }
}

impl OverflowLabels {
    pub(super) fn of(peers: &PeerLabels) -> Self {
        Self {
            destination_workload: peers.destination_workload.clone(),
            destination_workload_namespace: peers.destination_workload_namespace.clone(),
        }
    }
}

impl BoundedLabels for OverflowLabels {
    fn without_names(&self) -> Self {
        self.all_other()
    }

    fn all_other(&self) -> Self {
        let other = || OTHER_NAME.clone();
        Self { destination_workload: other(), destination_workload_namespace: other() }
    }
}

impl ShedLabels {
    pub(super) fn of(owner: &Attribution, kind: &'static str) -> Self {
        let (workload, workload_namespace) = workload_names(owner);
        Self { workload, workload_namespace, kind }
    }
}

impl BoundedLabels for ShedLabels {
    fn can_warn(&self) -> bool {
        !matches!(self.kind, "connect" | "accept" | "unread")
    }

    fn without_names(&self) -> Self {
        Self { kind: self.kind, ..self.all_other() }
    }

    fn all_other(&self) -> Self {
        Self {
            workload: OTHER_NAME.clone(),
            workload_namespace: OTHER_NAME.clone(),
            kind: if self.can_warn() { OTHER } else { self.kind },
        }
    }
}

impl BoundedLabels for DropLabels {
    fn can_warn(&self) -> bool {
        // Such packets follow the end of many healthy connections.
        !matches!(&*self.reason.0, "NO_SOCKET" | "TCP_CLOSE")
    }

    fn without_names(&self) -> Self {
        Self { peers: self.peers.without_names(), ..self.clone() }
    }

    fn all_other(&self) -> Self {
        let reason = if self.can_warn() { &OTHER_NAME } else { &self.reason };
        Self { peers: self.peers.all_other(), reason: reason.clone() }
    }
}

/// Returns the value of Istio's label `connection_security_policy`. Only mutual TLS of the mesh counts as `mutual_tls`.
pub(super) fn security_policy(security: Security) -> &'static str {
    match security {
        Security::MutualTls => "mutual_tls",
        Security::Tls | Security::AppTls | Security::None => "none",
        Security::Unknown => UNKNOWN,
    }
}

pub(super) fn attribution_code(identity: &Attribution) -> &'static str {
    match identity {
        Attribution::Pod(_) => "pod",
        Attribution::Tombstone(_) => "tombstone",
        Attribution::Service(_) => "service",
        Attribution::Node(_) => "node",
        Attribution::External => "external",
        Attribution::Unknown(_) => UNKNOWN,
    }
}

fn workload_names(identity: &Attribution) -> (LabelValue, LabelValue) {
    find_workload(identity).map(|name| LabelValue(name.clone())).into()
}

fn find_workload(identity: &Attribution) -> [&Name; 2] {
    match identity {
        Attribution::Pod(pod) | Attribution::Tombstone(pod) => [&pod.workload.name, &pod.pod.namespace],
        Attribution::Service(_) | Attribution::Node(_) | Attribution::External | Attribution::Unknown(_) => {
            [&UNKNOWN_NAME.0; 2]
        }
    }
}

fn find_service(party: &Party) -> [&Name; 2] {
    let own = match &party.identity {
        Attribution::Service(key) => Some(key),
        _ => None,
    };
    party.service.as_ref().or(own).map_or([&UNKNOWN_NAME.0; 2], |key| [&key.name, &key.namespace])
}
