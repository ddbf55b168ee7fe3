//! Fixes in the form that a user can apply: objects as YAML, and shell commands.
//!
//! New objects are created in full. Existing ones are patched, so that they keep all fields that the fix does not
//! change.

mod gateway;
mod limits;
mod manifest;
mod network_policy;
mod patch;
mod plan;
mod restart;
mod waypoint;

pub use limits::FixLimits;
pub use manifest::{Applicability, ManifestPatch};
pub use plan::{ClusterFlags, FixStep, ObjectRef, Plan};

use crate::line::json_line;
use crate::{Code, JsonLine};
use manifest::{add_header, api_kind, to_yaml, write_comments};
use patch::ObjectPatch;
use restart::ClientRestart;
use serde::{Deserialize, Deserializer, Serialize};
use smallvec::SmallVec;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use tracer_engine::record::{FlowOutcome, FlowRecord, VerdictScope};
use tracer_istio::fix::{CallEvidence, ObjectChange, Restart};
use tracer_istio::mesh::facts::{Fact, Kind, Manager, ObjectKey, ServiceKind};
use tracer_istio::net::{Endpoint, Name};
use tracer_istio::verdict::{Cause, Class, Reason, Verdict};
use tracer_istio::walk::outcome::{Call, CallSource, Caveat, Circumstances, ClientBytes, MaybeKnown};
use tracer_text::{commands, lines, read_json};

/// The fix of one call. [`crate::ExplainAnswer`] describes the fields.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Fix {
    #[serde(deserialize_with = "lines")]
    pub patch: Option<String>,
    pub patched: Option<PatchedVerdict>,
    #[serde(deserialize_with = "commands")]
    pub commands: Vec<String>,
    #[serde(default, skip_serializing_if = "Plan::is_untyped")]
    pub plan: Plan,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lowers_protection: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restarts: Vec<String>,
}

/// The texts for one call, which name the objects of its case. They replace the general texts of the verdict.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Advice {
    pub explanation: Option<String>,
    pub remedy: Option<String>,
}

/// The fixes for several calls, as the answer to `Request::Fix`. All of them can be applied together.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Fixes {
    objects: Vec<FixObject>,
    /// One entry for each call, in the order of the request.
    pub repairs: Vec<CallFix>,
}

/// An object that a fix creates or changes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct FixObject {
    #[serde(deserialize_with = "lines")]
    patch: Option<String>,
    #[serde(deserialize_with = "commands")]
    commands: Vec<String>,
    #[serde(default, skip_serializing_if = "Plan::is_untyped")]
    plan: Plan,
    lowers_protection: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// The object, if it is a headless Service that gets new ports. istiod often pushes them before Kubernetes has
    /// written their EndpointSlice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    extended: Option<ObjectRef>,
}

/// The verdict that a call gets once its patch is applied.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PatchedVerdict {
    pub class: Code,
    pub reason: Option<Code>,
    pub security: Code,
}

/// The part of the fixes that repairs one call.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct CallFix {
    /// The verdict that the call gets with the fixes. Null if the call cannot be repaired by changing objects.
    pub patched: Option<PatchedVerdict>,
    /// The objects that repair the call, as indexes into `Fixes::objects`.
    by: Vec<usize>,
    #[serde(flatten)]
    pub limits: FixLimits,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restart: Option<ClientRestart>,
    #[serde(default)]
    pub advice: Advice,
}

/// The calls of several flows: the answer to `Request::Calls`, in the order of the request.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Calls {
    pub calls: Vec<CallLookup>,
}

/// The result of looking up the call of one flow.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CallLookup {
    Call(FailedCall),
    /// No fix can be tried, because the flow does not show exactly what the client called, or why the call failed.
    Open,
    /// The daemon cannot find the flow. The text says why.
    Unknown(String),
}

/// The fix for flows with the same cause. If no fix was found, the fields of `fix` are empty.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct FixReport {
    #[serde(flatten)]
    pub fix: Fix,
    #[serde(flatten)]
    pub advice: Advice,
    #[serde(flatten)]
    pub limits: FixLimits,
    /// Set if mesh-tracer could not find out whether a fix exists. The text says why.
    pub unknown: Option<String>,
}

/// A failed call and the reason for its failure. With these fields, any daemon can compute a fix, even a daemon that
/// has not seen the flow.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct FailedCall {
    from: ClientRef,
    to: SocketAddr,
    uid: Option<u32>,
    sends: ClientPayload,
    /// Whether a node forwarded the connection. If so, `from` is the address of that node instead of the real client's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    forwarded_by_node: bool,
    /// Whether the call failed at a gateway or behind it. Only the daemon on that gateway's node has its routes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub through_gateways: bool,
    reason: Code,
    cause: Option<Code>,
    /// Whether the client kept its connection open after the failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stays_open: Option<bool>,
    /// Whether a process listens on the destination's port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    listens: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    client_ip: Option<IpAddr>,
}

/// The client of a failed call.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ClientRef {
    Pod { namespace: Name, name: Name },
    Ip(IpAddr),
}

/// The first bytes of the client.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ClientPayload {
    Unknown,
    Nothing,
    Http { http2: bool, host: ObservedName },
    Tls { sni: ObservedName, alpn: Vec<Name> },
    Other,
}

/// An HTTP Host or a TLS server name. `Unseen`: the probes did not read the part of the payload that may contain the
/// name. `Absent`: the payload has none.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ObservedName {
    Unseen,
    Absent,
    Name(Name),
}

impl Fix {
    /// Returns the fix for all calls that `fix` repairs. Its field `patched` is the new verdict of the first one.
    pub fn new(fix: &tracer_istio::fix::Fix) -> Self {
        let calls: Vec<usize> = (0..fix.repairs.len()).collect();
        Fixes::new(fix, vec![Vec::new(); calls.len()]).for_calls(&calls, &ClusterFlags::default())
    }

    /// Returns a fix with the YAML for these changes, and with commands for the current context.
    pub fn for_changes(changes: &[ObjectChange]) -> Self {
        Self::with_restarts(changes, &[], &ClusterFlags::default())
    }

    /// Returns a fix that applies these changes, waits for istiod's push, and then restarts these clients. Its field
    /// `patched` is `None`.
    pub fn with_restarts(changes: &[ObjectChange], restarts: &[Restart], cluster: &ClusterFlags) -> Self {
        Self::join(changes.iter().filter_map(FixObject::new), restarts.iter().map(ClientRestart::from), cluster)
    }

    /// Returns the commands that apply these changes, and then restart these workloads in this order.
    pub fn for_migration(changes: &[ObjectChange], restarts: &[Restart], cluster: &ClusterFlags) -> Self {
        let mut fix = Self::with_restarts(changes, &[], cluster);
        let restarts: Vec<_> = restarts.iter().map(ClientRestart::from).collect();
        fix.plan = Plan::merge(fix.plan.actions().chain(restarts.iter().flat_map(|own| own.plan.actions())).cloned());
        fix.commands = fix.plan.commands(cluster);
        for ClientRestart { workload, commands, .. } in restarts {
            let warning = || format!("kubectl cannot restart {workload}, so it has its sidecar until its next pod.");
            fix.warnings.extend(commands.is_empty().then(warning));
            fix.restarts.push(workload);
        }
        fix
    }

    fn join(
        objects: impl Iterator<Item = FixObject>,
        restarts: impl Iterator<Item = ClientRestart>,
        cluster: &ClusterFlags,
    ) -> Self {
        let (mut fix, mut documents, mut steps) = (Self::default(), Vec::new(), Vec::new());
        // Several objects can have the same side effect.
        let mut known = BTreeSet::new();
        for FixObject { patch, commands, mut plan, lowers_protection, warnings, extended } in objects {
            plan.fall_back_to(&commands, false);
            steps.extend(plan.actions().cloned().chain(extended.map(FixStep::Relabel)));
            documents.push(patch.unwrap_or_default());
            fix.lowers_protection.extend(lowers_protection.into_iter().filter(|text| known.insert(text.clone())));
            fix.warnings.extend(warnings.into_iter().filter(|text| known.insert(text.clone())));
        }
        // A restart that is left to the user sorts first, and takes precedence over others of the same workload.
        let mut restarts: Vec<ClientRestart> = restarts.collect();
        restarts.sort_by_cached_key(|own| (own.workload.clone(), !own.commands.is_empty(), own.warning.clone()));
        restarts.dedup_by(|later, first| later.workload == first.workload);
        for ClientRestart { workload, commands, mut plan, warning } in restarts {
            plan.fall_back_to(&commands, true);
            steps.extend(plan.actions().cloned());
            fix.restarts.push(workload);
            fix.warnings.push(warning);
        }
        let (patch, plan) = ((!documents.is_empty()).then(|| documents.join("---\n")), Plan::merge(steps));
        Self { patch, commands: plan.commands(cluster), plan, ..fix }
    }
}

/// Deserializes the fix of a record, which either changes objects or restarts clients.
pub(crate) fn read_fix<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Fix>, D::Error> {
    let mut fix = Option::<Fix>::deserialize(from)?;
    if let Some(Fix { plan, commands, patch, restarts, .. }) = &mut fix {
        plan.fall_back_to(commands, patch.is_none() && !restarts.is_empty());
    }
    Ok(fix)
}

impl From<&tracer_istio::fix::Advice> for Advice {
    fn from(tracer_istio::fix::Advice { explanation, remedy, without_patch: _ }: &tracer_istio::fix::Advice) -> Self {
        Self { explanation: explanation.clone(), remedy: remedy.clone() }
    }
}

impl Fixes {
    /// Converts the engine's fix. `caveats` has one list for each call.
    pub fn new(fix: &tracer_istio::fix::Fix, caveats: Vec<Vec<Caveat>>) -> Self {
        let (mut objects, mut indexes) = (Vec::new(), Vec::new());
        for change in &fix.changes {
            let object = FixObject::new(change);
            indexes.push(object.is_some().then_some(objects.len()));
            objects.extend(object);
        }
        let repairs = fix.repairs.iter().zip(caveats).zip(&fix.advice).map(|((repair, caveats), advice)| CallFix {
            restart: repair.as_ref().and_then(|repair| repair.restart.as_ref()).map(ClientRestart::from),
            advice: advice.into(),
            patched: repair.as_ref().map(|repair| (&repair.then).into()),
            by: repair.iter().flat_map(|repair| &repair.by).filter_map(|change| indexes[*change]).collect(),
            limits: FixLimits::new(&caveats),
        });
        Self { repairs: repairs.collect(), objects }
    }

    /// Returns the fix for the calls with these indexes. Its field `patched` is the new verdict of the first call that
    /// is repaired.
    pub fn for_calls(&self, calls: &[usize], cluster: &ClusterFlags) -> Fix {
        let repairs = || calls.iter().filter_map(|call| self.repairs.get(*call));
        let Some(patched) = repairs().find_map(|repair| repair.patched.clone()) else { return Fix::default() };
        let indexes: BTreeSet<usize> = repairs().flat_map(|repair| &repair.by).copied().collect();
        let objects = indexes.iter().filter_map(|index| self.objects.get(*index)).cloned();
        let restarts = repairs().filter_map(|repair| repair.restart.clone());
        Fix { patched: Some(patched), ..Fix::join(objects, restarts, cluster) }
    }

    /// Returns the advice for the calls with these indexes: that of the first repaired call, so that it agrees with
    /// [`Self::for_calls`], or else that of the first call.
    pub fn advice_for_calls(&self, calls: &[usize]) -> Advice {
        let repairs = calls.iter().filter_map(|call| self.repairs.get(*call));
        repairs.min_by_key(|repair| repair.patched.is_none()).map_or_default(|repair| repair.advice.clone())
    }

    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }

    pub fn from_line(line: &str) -> Result<Self, serde_json::Error> {
        let mut fixes: Self = read_json(line.as_bytes())?;
        fixes.repairs.iter_mut().for_each(|repair| repair.limits.complete_older_answer());
        Ok(fixes)
    }
}

impl FixReport {
    pub fn unknown(why: String) -> Self {
        Self { unknown: Some(why), ..Self::default() }
    }

    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }
}

impl Calls {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }

    pub fn from_line(line: &str) -> Result<Self, serde_json::Error> {
        read_json(line.as_bytes())
    }
}

impl FixObject {
    /// Returns `None` for a kind of object that fixes never create or change.
    fn new(change: &ObjectChange) -> Option<Self> {
        let ObjectChange { before, after, weakens } = change;
        let ObjectKey { namespace, name } = after.key();
        let object = ObjectRef { namespace, name };
        let old_ports = if let Some(Fact::Service(old)) = before { old.ports.len() } else { 0 };
        let is_extended =
            matches!(after, Fact::Service(new) if new.kind == ServiceKind::Headless && new.ports.len() > old_ports);
        let describe =
            |is_break| weakens.iter().filter(move |own| own.is_break() == is_break).map(|own| format!("{own}."));
        let (fields, steps) = if let Some(before) = before {
            let ObjectPatch { fields, merge, operations } = patch::diff_objects(before, after)?;
            let kind = Name::from(api_kind(after)?.1.to_ascii_lowercase());
            // A strategic merge patch can change single items of a list, but only Kubernetes' own kinds support it.
            let method = if matches!(after.kind(), Kind::Service | Kind::Pod) { "strategic" } else { "merge" };
            let patches = [(method, merge), ("json", (!operations.is_empty()).then_some(operations).into())];
            let steps = patches.into_iter().filter(|(_, patch)| !patch.is_null()).map(|(method, patch)| {
                FixStep::Patch { kind: kind.clone(), object: object.clone(), method: method.into(), patch }
            });
            (add_header(after, fields)?, steps.collect())
        } else {
            let fields = add_header(after, patch::new_object(after)?)?;
            let wait = (after.kind() == Kind::Gateway).then(|| FixStep::AwaitWaypoint(object.clone()));
            (fields.clone(), [FixStep::Create(fields.as_object()?.clone())].into_iter().chain(wait).collect::<Vec<_>>())
        };
        let (patch, plan) = (Some(write_comments(weakens) + &to_yaml(fields)?), Plan::merge(steps));
        let (commands, extended) = (plan.commands(&ClusterFlags::default()), is_extended.then_some(object));
        let warnings = describe(true).chain(before.iter().filter_map(describe_manager)).collect();
        Some(Self { patch, commands, plan, lowers_protection: describe(false).collect(), warnings, extended })
    }
}

/// Returns a warning if a tool or controller will revert a patch of this object.
fn describe_manager(fact: &Fact) -> Option<String> {
    let object = format!("{} {}", fact.kind().name(), fact.key());
    let manager = match fact {
        Fact::Service(service) => &service.manager,
        Fact::PeerAuthentication(policy) => &policy.manager,
        Fact::DestinationRule(rule) => &rule.manager,
        Fact::Sidecar(sidecar) => &sidecar.manager,
        Fact::VirtualService(service) => &service.manager,
        Fact::HTTPRoute(route) | Fact::GRPCRoute(route) | Fact::TCPRoute(route) | Fact::TLSRoute(route) => {
            &route.manager
        }
        Fact::Pod(pod) if pod.workload.kind != "Pod" => {
            let owner = format!("{} {}", pod.workload.kind, pod.workload.name);
            return Some(format!(
                "The successor of {object} will lack this patch; also change the template of {owner}."
            ));
        }
        _ => return None,
    };
    Some(match manager.as_ref()? {
        Manager::Helm(release) => {
            let release = release.as_ref().map_or_default(|release| format!(" (release {release})"));
            format!(
                "Helm{release} owns {object}, and an upgrade can revert this patch; also change the chart or its values."
            )
        }
        Manager::ArgoCd => format!("Argo CD owns {object}, and a sync can revert this patch; also change its source."),
        Manager::Flux => format!("Flux owns {object}, and a sync can revert this patch; also change its source."),
        Manager::Owner(owner) => {
            format!(
                "{owner} owns {object}, and its operator can revert this patch at once; make the change in {owner}."
            )
        }
        Manager::Other(tool) => {
            format!("{tool} manages {object}, and can revert this patch; also make the change there.")
        }
    })
}

impl From<&Verdict> for PatchedVerdict {
    fn from(verdict: &Verdict) -> Self {
        let code = |code: &'static str| Code::Borrowed(code);
        Self {
            class: code(verdict.class.code()),
            reason: verdict.reason.map(|reason| code(reason.code())),
            security: code(verdict.security.code()),
        }
    }
}

impl FailedCall {
    /// Returns `None` if the flow does not show exactly what the client called, or why the call failed. For example,
    /// the destination's node may not know whether the client connected to the pod's IP or to a Service's IP.
    pub fn from_flow(flow: &FlowRecord) -> Option<Self> {
        let [Call { from, to, sends, uid, request: _, circumstances }] = &flow.simulation.calls[..] else {
            return None;
        };
        // If the gateway's routes did not predict the failure, a second simulation would only seem to show a change.
        let is_simulated = !circumstances.through_gateways || !flow.simulation.remaining.is_empty();
        let failed = flow.reason_to_repair().filter(|_| is_simulated)?;
        let CallEvidence { listens, stays_open, client_ip } = Self::find_evidence(flow);
        Some(Self {
            from: match from {
                CallSource::Pod(ObjectKey { namespace, name }) => {
                    ClientRef::Pod { namespace: namespace.clone(), name: name.clone() }
                }
                CallSource::Ip(ip) => ClientRef::Ip(*ip),
            },
            to: SocketAddr::new(to.ip, to.port),
            uid: *uid,
            sends: sends.into(),
            forwarded_by_node: circumstances.forwarded_by_node,
            through_gateways: circumstances.through_gateways,
            reason: failed.reason.code().into(),
            cause: failed.cause.map(|cause| cause.code().into()),
            stays_open,
            listens,
            client_ip,
        })
    }

    /// Returns what the kernel showed of the flow's server and client.
    pub fn find_evidence(flow: &FlowRecord) -> CallEvidence {
        // The outcome of a failure may be that of the proxy's own connection.
        let is_closed =
            flow.scope != VerdictScope::Failure && matches!(flow.outcome, FlowOutcome::Closed | FlowOutcome::Reset);
        let is_answered = flow.verdict.class != Class::Rejected && flow.bytes_received > 0;
        CallEvidence {
            listens: if flow.verdict.reason == Some(Reason::AppNotListening) {
                Some(false)
            } else {
                is_answered.then_some(true)
            },
            stays_open: is_closed.then_some(false),
            client_ip: Some(flow.client.ip),
        }
    }

    /// Returns the call with its reason, cause and evidence, or `None` if this version does not know the reason.
    pub fn into_call(self) -> Option<(Call, Reason, Option<Cause>, CallEvidence)> {
        let Self {
            from,
            to,
            uid,
            sends,
            forwarded_by_node,
            through_gateways,
            reason,
            cause,
            stays_open,
            listens,
            client_ip,
        } = self;
        let from = match from {
            ClientRef::Pod { namespace, name } => CallSource::Pod(ObjectKey { namespace, name }),
            ClientRef::Ip(ip) => CallSource::Ip(ip),
        };
        let to = Endpoint::new(to.ip(), to.port());
        let circumstances = Circumstances { forwarded_by_node, through_gateways, ..Circumstances::default() };
        let call = Call { from, to, sends: sends.into(), uid, request: None, circumstances };
        Some((
            call,
            Reason::from_code(&reason)?,
            cause.and_then(|cause| Cause::from_code(&cause)),
            CallEvidence { listens, stays_open, client_ip },
        ))
    }
}

impl From<&ClientBytes> for ClientPayload {
    fn from(sends: &ClientBytes) -> Self {
        match sends {
            ClientBytes::Unknown => Self::Unknown,
            ClientBytes::Nothing => Self::Nothing,
            ClientBytes::Http { http2, host } => Self::Http { http2: *http2, host: host.into() },
            ClientBytes::Tls { sni, alpn } => Self::Tls { sni: sni.into(), alpn: alpn.to_vec() },
            ClientBytes::Other => Self::Other,
        }
    }
}

impl From<ClientPayload> for ClientBytes {
    fn from(payload: ClientPayload) -> Self {
        match payload {
            ClientPayload::Unknown => Self::Unknown,
            ClientPayload::Nothing => Self::Nothing,
            ClientPayload::Http { http2, host } => Self::Http { http2, host: host.into() },
            ClientPayload::Tls { sni, alpn } => Self::Tls { sni: sni.into(), alpn: SmallVec::from_vec(alpn) },
            ClientPayload::Other => Self::Other,
        }
    }
}

impl From<&MaybeKnown<Option<Name>>> for ObservedName {
    fn from(name: &MaybeKnown<Option<Name>>) -> Self {
        match name {
            MaybeKnown::Unknown => Self::Unseen,
            MaybeKnown::Known(None) => Self::Absent,
            MaybeKnown::Known(Some(name)) => Self::Name(name.clone()),
        }
    }
}

impl From<ObservedName> for MaybeKnown<Option<Name>> {
    fn from(name: ObservedName) -> Self {
        match name {
            ObservedName::Unseen => Self::Unknown,
            ObservedName::Absent => Self::Known(None),
            ObservedName::Name(name) => Self::Known(Some(name)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;
    use std::process::Command;
    use tracer_istio::mesh::facts::{
        ConnectionPool, DestinationRule, Labels, ObjectKey, Service, ServiceKind, ServicePort, TargetPort, Timestamp,
        TrafficPolicy, Transport,
    };

    pub(super) const HOSTILE: [&str; 9] = [
        "EOF",
        "x\nEOF\ntouch evil\n",
        "'; touch evil; '",
        "$(touch evil)",
        "`touch evil`",
        "x\\\nEOF",
        "# no comment",
        "\u{1b}]52;c;dG91Y2g=\u{7}",
        "--force",
    ];

    /// Returns a Service with `value` in its selector and as the protocol of its port.
    fn service(value: &str) -> Fact {
        let selector = Labels::from_iter([("app".into(), value.into())]);
        let port = ServicePort {
            name: "web".into(),
            port: 80,
            target: TargetPort::Number(8080),
            node_port: None,
            transport: Transport::Tcp,
            app_protocol: Some(value.into()),
        };
        let key = ObjectKey { namespace: "shop".into(), name: "web".into() };
        let created = Timestamp::default();
        let kind = ServiceKind::Headless;
        let (ports, publish_not_ready) = (vec![port], false);
        Fact::Service(Service {
            key,
            created,
            kind,
            ports,
            selector,
            export_to: None,
            waypoint: None,
            publish_not_ready,
            prefers_near_endpoints: false,
            manager: None,
        })
    }

    /// Runs a command with a stand-in for `kubectl`. Returns the arguments that `kubectl` received. For
    /// `kubectl create`, returns its standard input instead.
    pub(super) fn run(command: &str) -> String {
        let script =
            format!("kubectl() {{ if [ $1 = create ]; then cat; else printf '%s\\n' \"$@\"; fi; }}\n{command}\n");
        let folder = tempfile::tempdir().expect("a folder");
        let output = Command::new("sh").args(["-ec", &script]).current_dir(folder.path()).output().expect("sh");
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        let files = std::fs::read_dir(folder.path()).expect("the folder").count();
        assert_eq!(files, 0, "the command created a file: {command}");
        String::from_utf8(output.stdout).expect("text")
    }

    #[test]
    fn writes_only_the_idle_timeout_of_a_pool() {
        let rule = |milliseconds: Option<u64>| {
            let http_idle_timeout = milliseconds.map(std::time::Duration::from_millis);
            let pool = ConnectionPool { http_idle_timeout, ..ConnectionPool::default() };
            Fact::DestinationRule(DestinationRule {
                key: ObjectKey { namespace: "shop".into(), name: "web".into() },
                manager: None,
                created: Timestamp::default(),
                host: "web".into(),
                export_to: None,
                workload_selector: None,
                traffic_policy: Some(TrafficPolicy { pool: Some(pool.into()), ..TrafficPolicy::default() }),
                subsets: Vec::new(),
            })
        };
        let fix = |before, after| Fix::for_changes(&[ObjectChange { before, after, weakens: Vec::new() }]);
        let policy = |timeout| serde_json::json!({"connectionPool": {"http": {"idleTimeout": timeout}}});
        let read = |yaml: &str| serde_saphyr::from_str::<Value>(yaml).expect("YAML");

        let created = fix(None, rule(Some(25)));
        let object = read(&run(&created.commands[0]));
        assert_eq!(object["spec"], serde_json::json!({"host": "web", "trafficPolicy": policy("25ms")}));
        assert_eq!(created.patch.as_deref().map(read), Some(object));

        let patched = fix(Some(rule(None)), rule(Some(2000)));
        assert_eq!(read(&patched.patch.expect("a patch"))["spec"]["trafficPolicy"], policy("2s"));
        let [command] = &patched.commands[..] else { panic!("not one command") };
        let arguments = run(command);
        assert!(arguments.contains("merge"), "{command}");
        let patch = arguments.lines().find(|argument| argument.starts_with('{')).expect("a patch");
        assert_eq!(read(patch), serde_json::json!({"spec": {"trafficPolicy": policy("2s")}}));
    }

    #[test]
    fn commands_quote_hostile_values_of_objects() {
        for value in HOSTILE {
            let created = ObjectChange { before: None, after: service(value), weakens: Vec::new() };
            let created = FixObject::new(&created).expect("a Service can be created");
            let read: Value = serde_saphyr::from_str(&run(&created.commands[0])).expect("the YAML that was printed");
            assert_eq!(read["spec"]["selector"]["app"], value, "{}", created.commands[0]);

            let patched = ObjectChange { before: Some(service("web")), after: service(value), weakens: Vec::new() };
            let [command] = &FixObject::new(&patched).expect("a Service can be patched").commands[..] else {
                panic!("several commands")
            };
            let arguments = run(command);
            assert!(arguments.starts_with("patch\nservice\nweb\n--namespace\nshop\n"), "{command}");
            let patch = arguments.lines().find(|argument| argument.starts_with('{')).expect("a patch");
            let patch: Value = serde_json::from_str(patch).expect("JSON");
            assert_eq!(patch["spec"]["ports"][0]["appProtocol"], value, "{command}");
        }
    }
}
