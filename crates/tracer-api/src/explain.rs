//! Answers of `explain`.

use crate::encode::{add_details, extend_remedy, verdict_text};
use crate::line::json_line;
use crate::{
    AllClear, Candidate, Client, Code, Conclusion, Coverage, Evidence, Failure, Fix, Gap, JsonLine, Origin,
    PatchedVerdict, Plan, Record, Server, Step, Symptom, VERSION,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::net::{IpAddr, Ipv4Addr};
use tracer_engine::record::{Attribution, DataplaneMode, FlowRecord, Party};
use tracer_istio::explain::{self, Explanation};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::ObjectKey;
use tracer_istio::mesh::peer_authentication::mode_name;
use tracer_istio::net::{Endpoint, Name};
use tracer_istio::verdict::{Basis, Cause, Class, Reason, Verdict, VerdictText, reason_text};
use tracer_istio::walk::outcome;
use tracer_text::{commands, lines, read_json};

/// The answer to one question, or the explanation of an observed flow.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ExplainAnswer {
    pub version: Code,
    /// The id of the question in its batch, or of the observed flow.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub id: Value,
    pub class: Code,
    pub reason: Option<Code>,
    pub cause: Option<Code>,
    /// All causes that apply, the most specific one first. `cause` is the first of them.
    #[serde(default)]
    pub causes: Vec<Code>,
    pub security: Code,
    pub basis: Code,
    pub from: CallSource,
    pub to: CallDestination,
    /// The component at which the call ends, as in a record.
    #[serde(default)]
    pub ended_at: Option<Code>,
    /// The symptom of a call that is delivered, as in a record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub symptom: Option<Symptom>,
    /// How requests of an observed flow failed, as in their record. The verdict is then about these requests. The
    /// record's `fix` is in `patch` and `commands`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Box<Failure>>,
    /// The number of the requests that `failure` describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_requests: Option<u64>,
    /// The connection that leaves the source's pod. Null if the call ends at the source. Also null if there are
    /// `candidates`, because each candidate has its own hop.
    #[serde(default)]
    pub hop: Option<Hop>,
    /// The gateways on the way, in order. Empty if there are `candidates`, because each candidate has its own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gateways: Vec<GatewayHop>,
    /// What the client's proxy, a waypoint or a gateway replies and logs, if it ends a possible call itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply: Option<ProxyReply>,
    /// The possible outcomes. Empty unless the class is `undetermined`, or the call is rejected and several reasons are
    /// possible.
    pub candidates: Vec<CandidatePath>,
    /// The steps of the call. If there are candidates, the steps that all of them have in common.
    pub steps: Vec<Step>,
    /// The evidence of an observed flow.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub evidence: Vec<Evidence>,
    pub caveats: Vec<String>,
    /// What bears on the question, and was not read, not seen or not simulated. `caveats` has these texts too.
    #[serde(default)]
    pub gaps: Vec<Gap>,
    /// `clear` if the call is delivered and the answer has no gap, `problems` if the call fails, and otherwise
    /// `incomplete`. Empty in the answer of an older daemon.
    #[serde(default)]
    pub conclusion: Code,
    pub explanation: String,
    pub remedy: String,
    /// The ends of `explanation` and `remedy` that describe an observed failure, and also follow the texts of a fix.
    #[serde(skip)]
    pub details: [String; 2],
    /// YAML that does what `remedy` describes: new objects in full, and the changed fields of existing ones. Null if
    /// the call cannot be repaired by changing objects.
    #[serde(default, deserialize_with = "lines")]
    pub patch: Option<String>,
    /// The verdict that the call gets with the patch, as simulated on the facts.
    #[serde(default)]
    pub patched: Option<PatchedVerdict>,
    /// Shell commands that apply `patch`. They change only the fields that `patch` contains.
    #[serde(default, deserialize_with = "commands")]
    pub commands: Vec<String>,
    /// The steps of `commands`, from which a client writes the commands for its cluster.
    #[serde(default, skip_serializing_if = "Plan::is_untyped")]
    pub plan: Plan,
    /// One sentence for each thing that the patch makes less secure.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lowers_protection: Vec<String>,
    /// What to know before running `commands`, such as a restart, or a tool that will revert the patch.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The clients whose open connections the patch does not reach, such as `Deployment monitoring/prometheus`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restarts: Vec<String>,
    /// The likely case, if the answer depends on first bytes that the question does not name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub likely: Option<Box<LikelyCase>>,
    /// Fields of the question that were not used.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored: Vec<String>,
}

/// The answer for the first bytes that the called port suggests.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct LikelyCase {
    /// The assumed first bytes, as the value of `--send`.
    pub send: Code,
    /// The assumption and its reason.
    pub when: String,
    pub answer: ExplainAnswer,
}

/// The client of an explained call.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct CallSource {
    /// Null for a pod without an address.
    pub ip: Option<IpAddr>,
    pub namespace: Option<Name>,
    pub pod: Option<Name>,
    /// Why no pod is named, as in a record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_unknown: Option<Code>,
    pub workload: Option<Name>,
    pub workload_kind: Option<Name>,
    pub mesh: Code,
}

/// The endpoint that an explained call connects to.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct CallDestination {
    #[serde(flatten)]
    pub server: Server,
    /// The mutual TLS mode that the destination's proxy enforces on the port: `STRICT`, `PERMISSIVE`, `DISABLE`. Null
    /// if there is no proxy, or if the destination is a Service whose endpoints have different modes.
    pub mtls: Option<Code>,
}

/// The connection that the source's proxy, or the client itself, opens for a call.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hop {
    /// The proxy chooses one of these addresses. Empty if the address is not known, as for a DNS name.
    pub to: Vec<HopAddress>,
    /// The Envoy cluster that the source's proxy chose, such as `outbound|9300||es.search.svc.cluster.local`. Null if
    /// no proxy chose a cluster, or if the cluster is `PassthroughCluster`. For a split, it is that of the first backend.
    pub cluster: Option<String>,
    /// The server name that the source's proxy sends in Istio's mutual TLS.
    pub sni: Option<Name>,
}

/// What a gateway does with a call.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GatewayHop {
    /// One pod of the gateway, as `namespace/name`.
    pub pod: String,
    /// The port of the pod.
    pub port: u16,
    /// The server or listener for the call, such as `Gateway edge/public, spec.servers[0]`.
    pub server: Option<String>,
    /// The object and the field that end the call, or else the route that forwards it.
    pub decided_by: Option<String>,
    /// The connection that leaves the gateway. Null if the gateway ends the call.
    pub hop: Option<Hop>,
    /// The security of that connection.
    pub security: Code,
}

/// The reply of a proxy that ends a call.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProxyReply {
    /// The HTTP status. Null if the proxy closes the connection.
    pub status: Option<u16>,
    /// The response flag in Envoy's access log, such as `NR`.
    pub flag: Option<Code>,
}

/// One address that a hop may connect to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HopAddress {
    /// `ip:port`, `[ip6]:port`
    pub address: String,
    /// `namespace/name`
    pub pod: Option<String>,
}

/// One possible outcome of a call, and the path to it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct CandidatePath {
    pub class: Code,
    pub reason: Code,
    pub cause: Option<Code>,
    pub security: Code,
    /// The outcome occurs if any of these conditions is true.
    pub when: Vec<String>,
    pub hop: Option<Hop>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gateways: Vec<GatewayHop>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply: Option<ProxyReply>,
    /// The steps after those that all candidates have in common.
    pub steps: Vec<Step>,
}

impl ExplainAnswer {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }

    pub fn from_line(line: &str) -> Result<Self, serde_json::Error> {
        let mut answer: Self = read_json(line.as_bytes())?;
        answer.plan.fall_back_to(&answer.commands, false);
        Ok(answer)
    }

    /// Returns an answer that still lacks its caveats and gaps: see [`Self::conclude`].
    pub fn new(explanation: &Explanation) -> Self {
        let Explanation { from, to, mtls, verdict, ended_at, steps, outcomes, caveats: _ } = explanation;
        let symptom = explanation.finding().map(|(symptom, _)| symptom.into());
        let VerdictText { explanation, remedy, fix_goal: _ } = verdict.text(to.is_outside());
        let Verdict { class, reason, causes: _, kernel: _, security, basis, candidates } = verdict;
        let causes: Vec<Code> = verdict.cause_codes().map(|cause| Code::Owned(cause.to_owned())).collect();
        let candidate_paths = if candidates.is_empty() { &[] } else { &outcomes[..] };
        let has_ztunnel = matches!(&from.identity, Attribution::Pod(pod) if pod.mesh == DataplaneMode::Ambient);
        let to_path = |outcome| {
            let path = CandidatePath::from(outcome);
            // ztunnel has no response flags.
            CandidatePath { reply: path.reply.filter(|_| !has_ztunnel || path.hop.is_some()), ..path }
        };
        let only = outcomes.first().filter(|_| candidate_paths.is_empty()).map(to_path);
        let (hop, gateways, reply) = only.map_or_default(|only| (only.hop, only.gateways, only.reply));
        Self {
            version: Code::Borrowed(VERSION),
            id: Value::Null,
            class: class.code().into(),
            reason: reason.map(|reason| reason.code().into()),
            cause: causes.first().cloned(),
            causes,
            security: security.code().into(),
            basis: basis.code().into(),
            from: from.into(),
            to: CallDestination { server: Server::from(to), mtls: mtls.map(|mode| mode_name(mode).into()) },
            ended_at: ended_at.map(|place| place.code().into()),
            symptom,
            failure: None,
            failed_requests: None,
            hop,
            gateways,
            reply: reply.filter(|_| *basis == Basis::Predicted),
            candidates: candidate_paths.iter().map(to_path).collect(),
            steps: steps.iter().map(Step::from).collect(),
            evidence: Vec::new(),
            caveats: Vec::new(),
            gaps: Vec::new(),
            conclusion: Conclusion::Incomplete.code(),
            explanation: explanation.to_owned(),
            remedy: remedy.to_owned(),
            details: Default::default(),
            patch: None,
            patched: None,
            commands: Vec::new(),
            plan: Plan::default(),
            lowers_protection: Vec::new(),
            warnings: Vec::new(),
            restarts: Vec::new(),
            likely: None,
            ignored: Vec::new(),
        }
    }

    /// Returns the coverage of an answer that was read from a daemon or a record.
    pub fn coverage(&self) -> Coverage {
        let mut coverage = Coverage::new(None);
        self.caveats.iter().for_each(|caveat| coverage.add_note(GapKind::Facts, caveat));
        coverage.extend(self.gaps.iter().cloned());
        coverage
    }

    /// Fills the keys about what the answer covers. The remedy of a delivered call stays only if all is clear.
    pub fn conclude(&mut self, coverage: &Coverage) {
        self.caveats = coverage.limitations().map(|limitation| limitation.says.clone()).collect();
        self.gaps = coverage.gaps();
        let has_problems = self.class == Class::Rejected.code() || self.symptom.is_some() || self.failure.is_some();
        let is_open = self.class == Class::Undetermined.code();
        let conclusion = match coverage.conclude(has_problems) {
            Conclusion::Clear(_) if is_open => Conclusion::Incomplete,
            conclusion => conclusion,
        };
        self.conclusion = conclusion.code();
        match conclusion {
            Conclusion::Clear(AllClear { .. }) | Conclusion::Problems => {}
            Conclusion::Incomplete if is_open || !self.commands.is_empty() || self.patch.is_some() => {}
            Conclusion::Incomplete => {
                let first = self.gaps.first().map_or("", |gap| &gap.remedy);
                let which = if self.gaps.len() == 1 { "the gap" } else { "the gaps, beginning with the first" };
                self.remedy = format!("Do not rely on this verdict until you have closed {which}: {first}.");
            }
        }
    }

    /// Adds the patch that repairs the call, its commands, and the texts for this case.
    #[must_use]
    pub fn with_fix(self, fix: &tracer_istio::fix::Fix) -> Self {
        let mut answer = self.with_commands(Fix::new(fix));
        if let Some(advice) = fix.advice.first().cloned() {
            answer.explanation = advice.explanation.map_or(answer.explanation, |own| own + &answer.details[0]);
            answer.remedy = advice.remedy.map_or(answer.remedy, |own| own + &answer.details[1]);
        }
        answer
    }

    /// Returns the gateways of the answer and of all its candidates.
    pub fn all_gateways(&self) -> impl Iterator<Item = &GatewayHop> + Clone {
        self.gateways.iter().chain(self.candidates.iter().flat_map(|path| &path.gateways))
    }

    /// Removes the patch and its commands, and the remedy that describes them.
    pub fn remove_fix(&mut self) {
        if let Some(reason) = self.reason.as_deref().and_then(Reason::from_code) {
            reason_text(reason, self.cause.as_deref().and_then(Cause::from_code)).remedy.clone_into(&mut self.remedy);
        }
        *self = self.clone().with_commands(Fix::default());
    }

    /// Adds the answer for the likely first bytes, unless it has the same verdict and commands.
    #[must_use]
    pub fn with_likely(self, likely: explain::LikelyBytes, answer: Self) -> Self {
        if self.candidates.is_empty() && (&self.causes, &self.commands) == (&answer.causes, &answer.commands) {
            return self;
        }
        Self { likely: Some(Box::new(LikelyCase { send: likely.send.into(), when: likely.when, answer })), ..self }
    }

    fn with_commands(self, fix: Fix) -> Self {
        let Fix { patch, patched, commands, plan, lowers_protection, warnings, restarts } = fix;
        Self { patch, patched, commands, plan, lowers_protection, warnings, restarts, ..self }
    }

    /// Returns the explanation of an observed flow, with its evidence. A failure also brings its details and its patch.
    pub fn for_flow(explanation: &Explanation, flow: &FlowRecord, origin: &Origin) -> Self {
        let mut answer = Self {
            id: Value::String(origin.record_id(flow.id)),
            symptom: flow.symptom.map(Symptom::from),
            evidence: flow.evidence.iter().map(Evidence::from).collect(),
            ..Self::new(explanation)
        };
        // The evidence of an observed flow decides, whatever the simulation leaves out.
        let is_open = explanation.verdict.basis == Basis::Predicted || explanation.verdict.reason.is_none();
        let mut coverage = Coverage::new(None);
        for caveat in &explanation.caveats {
            coverage.add_if(is_open && caveat.can_hide_failure(), Gap::new(caveat.kind(), caveat.to_string()));
        }
        answer.failure = flow.failure.as_deref().map(|failure| Box::new(failure.into()));
        answer.conclude(&coverage);
        let Some(failure) = flow.failure.as_deref() else { return answer };
        let VerdictText { explanation, remedy, fix_goal: _ } = verdict_text(flow);
        let (explanation, remedy) = (add_details(explanation, flow), extend_remedy(remedy, flow));
        let details = [add_details("", flow), extend_remedy("", flow)];
        Self { explanation, remedy, details, ..answer }.with_failure(failure.into(), failure.count)
    }

    /// Returns the explanation that a record contains. It has no steps, because they need the facts.
    pub fn for_record(record: Record) -> Self {
        let requests = record.flow_count();
        let Client { ip, namespace, pod, pod_unknown, workload, workload_kind, mesh, .. } = record.client;
        let to_path = |Candidate { class, reason, cause }| CandidatePath {
            class,
            reason,
            cause,
            security: record.security.clone(),
            when: Vec::new(),
            hop: None,
            gateways: Vec::new(),
            reply: None,
            steps: Vec::new(),
        };
        let candidates = record.candidates.into_iter().map(to_path).collect();
        let caveat = "this answer is from the flow's record, which has no steps; `explain --from --to` simulates them";
        let answer = Self {
            version: record.version,
            id: Value::String(record.id),
            class: record.class,
            reason: record.reason,
            cause: record.cause,
            causes: record.causes,
            security: record.security,
            basis: record.basis,
            from: CallSource { ip: Some(ip), namespace, pod, pod_unknown, workload, workload_kind, mesh },
            to: CallDestination { server: record.server, mtls: None },
            ended_at: record.ended_at,
            symptom: record.symptom,
            failure: None,
            failed_requests: None,
            hop: None,
            gateways: Vec::new(),
            reply: None,
            candidates,
            steps: Vec::new(),
            evidence: record.evidence,
            caveats: vec![caveat.to_owned()],
            gaps: Vec::new(),
            conclusion: Conclusion::Incomplete.code(),
            explanation: record.explanation,
            remedy: record.remedy,
            details: Default::default(),
            patch: None,
            patched: None,
            commands: Vec::new(),
            plan: Plan::default(),
            lowers_protection: Vec::new(),
            warnings: Vec::new(),
            restarts: Vec::new(),
            likely: None,
            ignored: Vec::new(),
        };
        match record.failure {
            Some(failure) => answer.with_failure(*failure, requests),
            None => answer,
        }
    }

    fn with_failure(self, mut failure: Failure, requests: u64) -> Self {
        let fix = failure.fix.take().unwrap_or_default();
        Self { failure: Some(Box::new(failure)), failed_requests: Some(requests), ..self }.with_commands(fix)
    }
}

impl From<&explain::Caller> for CallSource {
    fn from(explain::Caller { ip, identity }: &explain::Caller) -> Self {
        // Reuse the conversion to `Server`, although this is a client: a `Server` has all fields of a `CallSource`.
        let no_address = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let party = Party { ip: ip.unwrap_or(no_address), port: 0, identity: identity.clone(), service: None };
        let server = Server::from(&party);
        Self {
            ip: *ip,
            namespace: server.namespace,
            pod: server.pod,
            pod_unknown: server.pod_unknown,
            workload: server.workload,
            workload_kind: server.workload_kind,
            mesh: server.mesh,
        }
    }
}

impl From<&explain::PossibleOutcome> for CandidatePath {
    fn from(
        explain::PossibleOutcome { reason, causes, security, when, steps, hop, status, gateways }: &explain::PossibleOutcome,
    ) -> Self {
        let flag = reason.response_flag(causes.first().copied()).map(Code::from);
        let is_own =
            status.is_some() || flag.is_some() && gateways.last().map_or(hop.is_none(), |(_, hop)| hop.is_none());
        let to_hop = |(passage, hop): &(outcome::GatewayPassage, Option<explain::NextHop>)| GatewayHop {
            pod: passage.pod.to_string(),
            port: passage.port,
            server: passage.server.as_ref().map(ToString::to_string),
            decided_by: passage.decided_by.as_ref().map(ToString::to_string),
            hop: hop.as_ref().map(Hop::from),
            security: passage.security.code().into(),
        };
        Self {
            class: reason.class().code().into(),
            reason: reason.code().into(),
            cause: causes.first().map(|cause| cause.code().into()),
            security: security.code().into(),
            when: when.clone(),
            hop: hop.as_ref().map(Hop::from),
            gateways: gateways.iter().map(to_hop).collect(),
            reply: is_own.then_some(ProxyReply { status: *status, flag }),
            steps: steps.iter().map(Step::from).collect(),
        }
    }
}

impl From<&explain::NextHop> for Hop {
    fn from(explain::NextHop { to, cluster, sni }: &explain::NextHop) -> Self {
        let address = |(endpoint, pod): &(Endpoint, Option<ObjectKey>)| HopAddress {
            address: endpoint.to_string(),
            pod: pod.as_ref().map(ToString::to_string),
        };
        Self {
            to: to.iter().map(address).collect(),
            sni: sni.clone(),
            cluster: cluster.as_ref().map(ToString::to_string),
        }
    }
}
