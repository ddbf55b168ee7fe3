//! `mesh-tracer impact`: shows what a change of the cluster's objects would do to the connections that were seen, or to
//! a list of calls. With `--strict`, it shows which namespaces can require mutual TLS today, and with which policies.

mod answer_text;
mod connections;
mod doubts;
mod groups;

use super::AnswerFormat;
use super::batch::{QuestionReader, error_line};
use super::explain::CallQuestion;
use super::facts::{ClusterSnapshot, NOW};
use super::text::count;
use crate::client;
use crate::records::RecordSource;
use anyhow::anyhow;
use connections::SeenConnections;
use doubts::MeshDoubts;
use groups::{EvaluatedConnection, group_by_namespace, group_connections};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufWriter, Read, Write};
use std::path::PathBuf;
use tracer_api::{
    BatchError, CallImpact, Code, Fix, ImpactAnswer, ImpactFixes, ImpactGroup, Limitation, ObjectImpact, StrictAnswer,
    StrictScope, VERSION,
};
use tracer_istio::fix::{ObjectChange, RejectedCall};
use tracer_istio::impact::{
    CallPrediction, ChangedFacts, ChangedObject, Effect, ObjectAction, PredictedCall, StrictPlan, UnresolvedPeer,
    find_strict_plan, restore_ended_pods,
};
use tracer_istio::mesh::facts::{Delta, Enrolment, Kind, MtlsMode};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::peer_authentication::{MtlsModeSource, namespace_mtls_mode};
use tracer_istio::net::{Ktime, Name};
use tracer_istio::walk::outcome::{Call, CallSource};
use tracer_kube::watch::ApiTarget;
use tracer_objects::{FactsLocation, IstioInstallation, Manifests};
use tracer_program::exit::{CommandAnswer, CommandError};
use tracer_program::source::FactsSource;
use tracing::warn;

/// The largest number of groups of broken connections for which `impact` looks for a fix. More would take too long,
/// because each fix is tried together with all earlier fixes.
const MAX_FIXED_GROUPS: usize = 64;

#[derive(Clone, Debug)]
pub struct ImpactOptions {
    pub source: ImpactSource,
    pub format: AnswerFormat,
    /// The maximum width of text output.
    pub columns: usize,
}

/// The places to read the connections and the facts from.
#[derive(Clone, Debug)]
pub struct ImpactSource {
    pub connections: ConnectionSource,
    /// If `None`, the facts come from the same place as the connections: from the tape, or from the cluster or files
    /// that the daemons read.
    pub facts: Option<FactsSource>,
    /// The cluster in which this program runs, if it runs in a pod. `impact` reads the facts from this cluster if
    /// `facts` is `None`, the connections come from this node's daemon, and that daemon uses an API server.
    pub own_cluster: Option<ApiTarget>,
    pub istio: IstioInstallation,
}

/// The place to read connections from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConnectionSource {
    Records(RecordSource),
    /// Files that `run --inventory` wrote. The files of several nodes are merged.
    Inventories(Vec<PathBuf>),
}

/// The connections and the facts to evaluate them with.
struct ImpactInput {
    index: Index,
    as_of: Ktime,
    /// Objects that could not be read.
    left_out: Vec<String>,
    seen: SeenConnections,
}

/// Writes the impact of a change. Returns `No` if a connection breaks, or if istiod's configuration is unknown.
pub async fn impact(
    manifests: &Manifests,
    options: &ImpactOptions,
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let input = read_input(&options.source).await?;
    let is_incomplete = MeshDoubts::new(&input.index).hides_effects();
    let answer = input.evaluate(manifests)?;
    let text = match options.format {
        AnswerFormat::Json => answer.to_line().to_string(),
        AnswerFormat::Text => answer_text::full_text(&answer, options.columns),
    };
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_err(CommandError::output)?;
    let breaks = answer.effects.contains_key(Effect::Breaks.code());
    Ok(if breaks || is_incomplete { CommandAnswer::No } else { CommandAnswer::Yes })
}

/// Writes whether each namespace can be STRICT. Returns `No` if a connection would break, or if the mesh
/// configuration is unknown.
pub async fn impact_of_strict(
    options: &ImpactOptions,
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let input = read_input(&options.source).await?;
    let is_incomplete = MeshDoubts::new(&input.index).hides_effects();
    let answer = find_strict_answer(input);
    let text = match options.format {
        AnswerFormat::Json => answer.to_line().to_string(),
        AnswerFormat::Text => answer_text::strict_text(&answer, options.columns),
    };
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_err(CommandError::output)?;
    Ok(if answer.mesh.blockers.is_empty() && !is_incomplete { CommandAnswer::Yes } else { CommandAnswer::No })
}

/// Answers the lines of `calls` in their order. Returns `No` if a call breaks.
///
/// An invalid line gets an error as its answer. The command then fails, but only after the last line.
pub fn impact_on_calls(
    facts: &mut ClusterSnapshot,
    manifests: &Manifests,
    calls: impl Read,
    format: AnswerFormat,
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let ClusterSnapshot { index, missing_pod_hint, .. } = facts;
    let doubts = MeshDoubts::new(index);
    let mut questions = QuestionReader::new(calls);
    let mut lines = Vec::new();
    while let Some(line) = questions.next() {
        let line = line?.and_then(|question| {
            let id = question.id.clone();
            let question = CallQuestion::from(question);
            match question.to_call(index).and_then(|call| require_client(index, call, missing_pod_hint)) {
                Ok(call) => Ok((id, CallPrediction::new(index, &call, NOW), call, question.ignored_fields())),
                Err(error) => Err(BatchError { id, error }),
            }
        });
        if line.is_err() {
            questions.count_invalid();
        }
        lines.push(line);
    }
    let changed = ChangedFacts::new(index, &manifests.deltas, NOW).map_err(CommandError::input)?;
    // The change can have parts that `impact` does not evaluate, such as a new pod. The answers have no field to list
    // these parts, so log them.
    for text in doubts.limitations().map(|doubt| doubt.says).chain(describe_gaps(changed.objects(), manifests)) {
        warn!("{text}");
    }
    let (mut out, mut answered, mut answer) = (BufWriter::new(out), 0, CommandAnswer::Yes);
    for line in lines {
        let text = match line {
            Ok((id, before, call, ignored)) => {
                answered += 1;
                let mut impact = CallImpact::new(id, &before, &changed.predict(&call), ignored);
                if impact.effect == Effect::None.code() && doubts.hides_effects() {
                    impact.effect = Effect::Unknown.code().into();
                }
                if impact.effect == Effect::Breaks.code() || doubts.hides_effects() {
                    answer = CommandAnswer::No;
                }
                match format {
                    AnswerFormat::Json => impact.to_line().to_string(),
                    AnswerFormat::Text => answer_text::call_line(&impact),
                }
            }
            Err(error) => match format {
                AnswerFormat::Json => error.to_line().to_string(),
                AnswerFormat::Text => error_line(&error),
            },
        };
        out.write_all(text.as_bytes()).map_err(CommandError::output)?;
    }
    out.flush().map_err(CommandError::output)?;
    questions.finish(answered)?;
    Ok(answer)
}

fn require_client(index: &Index, call: Call, hint: &str) -> Result<Call, String> {
    match &call.from {
        CallSource::Pod(key) if index.pod(key).is_none() => Err(format!("pod {key} is not among the facts: {hint}")),
        _ => Ok(call),
    }
}

/// Evaluates the manifests that a user entered in the page of `mesh-tracer page`.
pub(super) async fn impact_of_text(
    text: &str,
    namespace: &str,
    source: &ImpactSource,
) -> Result<ImpactAnswer, CommandError> {
    let mut manifests = Manifests::default();
    manifests.add_text(&FactsLocation::Stdin, text, namespace, &source.istio).map_err(CommandError::input)?;
    read_input(source).await?.evaluate(&manifests)
}

impl ImpactInput {
    fn evaluate(self, manifests: &Manifests) -> Result<ImpactAnswer, CommandError> {
        let Self { mut index, as_of, left_out, seen } = self;
        let doubts = MeshDoubts::new(&index);
        let mut limitations: Vec<_> = doubts.limitations().chain(seen.limitations(&left_out)).collect();
        let mut connections = EvaluatedConnection::predict_all(&index, &seen, as_of);
        let mut changed = ChangedFacts::new(&mut index, &manifests.deltas, as_of).map_err(CommandError::input)?;
        for connection in &mut connections {
            connection.compare(&changed);
        }
        limitations.extend(groups::describe_missing_servers(&connections));
        limitations.extend(describe_change(changed.objects(), manifests));
        let change = changed.objects().iter().map(to_public).collect();
        let (mut groups, examples) = group_connections(&connections);
        let fixes = find_fixes(&mut changed, &mut groups, &examples, &connections, as_of);
        let mut effects = BTreeMap::new();
        for connection in &connections {
            *effects.entry(connection.effect.code().into()).or_default() += 1;
        }
        Ok(ImpactAnswer {
            version: VERSION.into(),
            summary: doubts.qualify(summarize(&effects)),
            change,
            ignored: manifests.ignored.clone(),
            basis: seen.basis(&connections),
            effects,
            namespaces: group_by_namespace(&connections),
            groups,
            fixes,
            unknown: limitations,
        })
    }
}

fn summarize(effects: &BTreeMap<Code, u64>) -> String {
    let find = |effect: Effect| effects.get(effect.code()).copied().unwrap_or_default();
    let unpredicted = find(Effect::Unknown);
    let predicted = effects.values().sum::<u64>() - unpredicted;
    let connections = count(predicted, "connection");
    let summary = match (predicted, find(Effect::Breaks), predicted - find(Effect::None)) {
        (0, ..) if unpredicted == 0 => return "no connection was seen, so nothing can be predicted".to_owned(),
        (0, ..) => return format!("the effect on {} cannot be predicted", count(unpredicted, "connection")),
        (_, 0, 0) => format!("no change for {connections}"),
        (_, 0, affected) => format!("{affected} of {connections} would change, none would break"),
        (_, broken, _) => format!("{broken} of {connections} would break"),
    };
    if unpredicted == 0 { summary } else { format!("{summary}; {unpredicted} more cannot be predicted") }
}

fn to_public(ChangedObject { kind, key, action }: &ChangedObject) -> ObjectImpact {
    ObjectImpact { object: format!("{} {key}", kind.name()), action: action.code().into() }
}

/// Finds fixes for the groups of connections that break, and adds each fix to its group. For each group, `examples` has
/// the index in `connections` of one connection that represents the group.
fn find_fixes(
    changed: &mut ChangedFacts<'_>,
    groups: &mut [ImpactGroup],
    examples: &[usize],
    connections: &[EvaluatedConnection],
    as_of: Ktime,
) -> Option<ImpactFixes> {
    let mut broken = Vec::new();
    for (group, example) in groups.iter_mut().zip(examples) {
        if let EvaluatedConnection { effect: Effect::Breaks, call: Ok(call), after: Some(after), .. } =
            &connections[*example]
            && let Some(rejected) = RejectedCall::new(call, &after.verdict, as_of)
            && broken.len() < MAX_FIXED_GROUPS
        {
            broken.push((group, rejected));
        }
    }
    let calls: Vec<RejectedCall<'_>> = broken.iter().map(|(_, rejected)| *rejected).collect();
    let fix = changed.fix(&calls);
    if fix.changes.is_empty() {
        return None;
    }
    for ((group, _), repair) in broken.into_iter().zip(&fix.repairs) {
        let Some(repair) = repair else { continue };
        let changes: Vec<ObjectChange> = repair.by.iter().map(|change| fix.changes[*change].clone()).collect();
        group.fix = Fix { patched: Some((&repair.then).into()), ..Fix::for_changes(&changes) };
    }
    let all = Fix::for_changes(&fix.changes);
    let deltas: Vec<Delta> =
        fix.changes.into_iter().map(|ObjectChange { after, .. }| Delta::Upsert(Box::new(after))).collect();
    changed.apply(&deltas).ok()?;
    let still_breaks = |connection: &&EvaluatedConnection| connection.effect_with(changed) == Effect::Breaks;
    let breaks = connections.iter().filter(still_breaks).count() as u64;
    Some(ImpactFixes { breaks, fix: all })
}

/// Returns which parts of the change are not evaluated.
fn describe_gaps(objects: &[ChangedObject], manifests: &Manifests) -> Vec<String> {
    let kinds: Vec<_> = manifests.ignored.iter().map(|(kind, count)| format!("{kind} ({count})")).collect();
    let ignored = (!kinds.is_empty()).then(|| {
        format!("these objects are not evaluated, nor are their pods if they create any: {}", kinds.join(", "))
    });
    let describe = |object: &ChangedObject| {
        let name = to_public(object).object;
        match object.action {
            ObjectAction::NotFound => Some(format!("{name} does not exist, so nothing is deleted")),
            ObjectAction::NotEvaluated => {
                Some(format!("{name} is not evaluated, because it is new and has no address yet"))
            }
            ObjectAction::Created | ObjectAction::Configured | ObjectAction::Deleted if is_unsimulated(object.kind) => {
                Some(format!("the effect of {name} is not simulated"))
            }
            _ => None,
        }
    };
    let partly_read = manifests.partly_read.iter().map(ToString::to_string);
    ignored.into_iter().chain(objects.iter().filter_map(describe)).chain(partly_read).collect()
}

fn is_unsimulated(kind: Kind) -> bool {
    matches!(kind, Kind::EnvoyFilter | Kind::WasmPlugin | Kind::TrafficExtension | Kind::BackendTLSPolicy)
        || Kind::PLUGIN_POLICIES.contains(&kind)
}

/// Describes possible effects of the change that the evaluated connections cannot show.
fn describe_change(objects: &[ChangedObject], manifests: &Manifests) -> Vec<Limitation> {
    let mut limitations = Vec::new();
    let mut add = |text: String| limitations.push(Limitation { code: "change".into(), says: text });
    add("a route may depend on the path or the headers of a request, which are not kept".to_owned());
    if objects.iter().any(|object| matches!(object.action, ObjectAction::Created | ObjectAction::Configured)) {
        add("a webhook of the API server may change the objects before it stores them".to_owned());
    }
    describe_gaps(objects, manifests).into_iter().for_each(&mut add);
    for object @ ChangedObject { kind, key, action } in objects {
        let name = to_public(object).object;
        match (action, kind) {
            (ObjectAction::Deleted, Kind::Service) => {
                add(format!(
                    "clients that find their destination by the DNS name {}.{} no longer find it",
                    key.name, key.namespace
                ));
            }
            (ObjectAction::Configured | ObjectAction::Created, Kind::Namespace) => {
                add(format!(
                    "{name}: running pods are evaluated with the sidecar that they have now; a change of sidecar injection \
                     affects only new pods"
                ));
            }
            _ => {}
        }
    }
    limitations
}

async fn read_input(source: &ImpactSource) -> Result<ImpactInput, CommandError> {
    let ImpactSource { connections, facts, own_cluster, istio } = source;
    let (seen, tape_facts) = connections::read_connections(connections).await?;
    let (mut index, as_of, left_out) = match (tape_facts, facts) {
        (Some((index, as_of)), None) => (index, as_of, Vec::new()),
        (_, facts) => {
            let facts = match facts {
                Some(facts) => facts.clone(),
                None => find_facts(connections, own_cluster.as_ref()).await?,
            };
            let ClusterSnapshot { index, left_out, .. } = ClusterSnapshot::read(facts, istio.clone()).await?;
            (index, NOW, left_out)
        }
    };
    // A client may have no pod in the facts any more, for example a CronJob between two runs. The inventory has kept a
    // copy of one of its pods, so add this copy to the facts.
    restore_ended_pods(&mut index, seen.inventory.lock().client_pods(), as_of);
    Ok(ImpactInput { index, as_of, left_out, seen })
}

/// Returns the place from which the daemons read their facts. Fails if the connections come from a journal, a store or
/// an inventory, because these have no facts.
async fn find_facts(source: &ConnectionSource, own_cluster: Option<&ApiTarget>) -> Result<FactsSource, CommandError> {
    let missing = |what: &str| {
        CommandError::input(anyhow!(
            "{what}; name the cluster with --kube, or use the output of `kubectl get -o yaml` with --facts FILE"
        ))
    };
    match source {
        ConnectionSource::Records(RecordSource::AllNodes(target, _)) => Ok(FactsSource::Cluster(target.clone())),
        ConnectionSource::Records(source @ RecordSource::Socket(_)) => {
            let daemons = source.daemons().await?.ok_or_else(client::no_daemon)?;
            let status = daemons.statuses().await.into_iter().next().ok_or_else(client::no_daemon)??;
            let files = client::parse_status(&status)?.facts_files;
            if let (true, Some(cluster)) = (files.is_empty(), own_cluster) {
                return Ok(FactsSource::Cluster(cluster.clone()));
            }
            // If the daemon was started with `--facts -`, it read the facts from its stdin, which this command cannot
            // read. In the daemon's status, all paths are absolute, so `-` appears as a path that ends with `/-`.
            if files.is_empty() || files.iter().any(|file| file.ends_with("/-")) {
                return Err(missing("cannot read the facts of this node's daemon"));
            }
            Ok(FactsSource::Files(files.into_iter().map(PathBuf::from).collect()))
        }
        _ => Err(missing("a journal, a store or an inventory has no facts")),
    }
}

/// Finds out whether each namespace, and the whole mesh, can require mutual TLS today.
fn find_strict_answer(input: ImpactInput) -> StrictAnswer {
    let ImpactInput { mut index, as_of, left_out, seen } = input;
    let mut connections = EvaluatedConnection::predict_all(&index, &seen, as_of);
    let root = index.mesh_config(None).root_namespace.clone();
    let namespaces = find_mesh_namespaces(&index);
    let scopes = namespaces.iter().filter(|namespace| **namespace != root);
    let scopes =
        scopes.map(|namespace| find_strict_scope(&mut index, Some(namespace), namespace, &mut connections, as_of));
    let namespaces = scopes.collect();
    let mut unknown: Vec<_> = MeshDoubts::new(&index).limitations().chain(seen.limitations(&left_out)).collect();
    unknown.extend(find_other_roots(&index, &root));
    unknown.extend(find_own_policies(&index, &root));
    StrictAnswer {
        version: VERSION.into(),
        basis: seen.basis(&connections),
        namespaces,
        mesh: find_strict_scope(&mut index, None, &root, &mut connections, as_of),
        unknown,
    }
}

/// Returns a limitation for each revision that ignores the mesh-wide policy in `root`.
fn find_other_roots<'a>(index: &'a Index, root: &'a Name) -> impl Iterator<Item = Limitation> + 'a {
    index.revisions().iter().filter(move |revision| revision.mesh.root_namespace != *root).map(move |revision| {
        Limitation {
            code: "policies".into(),
            says: format!(
                "revision {} has the root namespace {}, so a mesh-wide policy in {root} does not apply to its pods",
                revision.istiod.revision, revision.mesh.root_namespace
            ),
        }
    })
}

/// Returns a limitation that lists the namespaces whose own PeerAuthentication is weaker than STRICT. Such a policy
/// overrides the mesh-wide one, so making the whole mesh STRICT does not change these namespaces.
fn find_own_policies(index: &Index, root: &Name) -> Option<Limitation> {
    let policies = index.keys(Kind::PeerAuthentication);
    let namespaces: BTreeSet<&Name> = policies.iter().map(|key| &key.namespace).filter(|own| *own != root).collect();
    let is_weaker = |namespace: &&Name| {
        let mode = namespace_mtls_mode(index, index.mesh_config(None), namespace);
        matches!(mode.source, MtlsModeSource::Namespace(_)) && mode.mode != MtlsMode::Strict
    };
    let weaker: Vec<&str> = namespaces.into_iter().filter(is_weaker).map(Name::as_str).collect();
    (!weaker.is_empty()).then(|| Limitation {
        code: "policies".into(),
        says: format!(
            "these namespaces have a weaker policy of their own, which overrides STRICT for the whole mesh: {}",
            weaker.join(", ")
        ),
    })
}

/// Returns the namespaces that have a pod with a sidecar or in ambient mode.
fn find_mesh_namespaces(index: &Index) -> BTreeSet<Name> {
    let pods = index.keys(Kind::Pod);
    let in_mesh = pods.iter().filter_map(|key| index.pod(key)).filter(|pod| {
        !pod.gone && !pod.host_network && matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Ambient(_))
    });
    in_mesh.map(|pod| pod.key.namespace.clone()).collect()
}

/// Finds out whether the namespace `name` can be STRICT. If `name` is `None`, checks the whole mesh. The proposed
/// STRICT PeerAuthentication is placed in `policy_namespace`.
fn find_strict_scope(
    index: &mut Index,
    name: Option<&Name>,
    policy_namespace: &Name,
    connections: &mut [EvaluatedConnection],
    as_of: Ktime,
) -> StrictScope {
    let concerns_scope = |before: &CallPrediction| name.is_none_or(|name| before.namespaces.contains(name));
    let concerned = connections.iter().enumerate().filter_map(|(position, connection)| {
        let is_working = !connection.has_failed();
        let before = connection.before.as_ref().filter(|before| is_working && concerns_scope(before))?;
        Some((position, (connection.call.as_ref().ok()?, before)))
    });
    let (positions, calls): (Vec<usize>, Vec<PredictedCall<'_>>) = concerned.unzip();
    let plan = find_strict_plan(index, policy_namespace, &calls, as_of);
    let StrictPlan { policy, exceptions, blockers, unsolved, undecided } = plan;
    // Without the mesh configuration, even the root namespace is unknown, so no policy can be proposed.
    let has_doubts = MeshDoubts::new(index).hides_effects();
    let strict = match &policy {
        _ if has_doubts && unsolved.is_empty() => "unknown",
        None => "already",
        Some(_) if calls.is_empty() => "unknown",
        Some(_) if !unsolved.is_empty() => "no",
        Some(_) if !exceptions.is_empty() => "with-exceptions",
        Some(_) => "yes",
    };
    let changes: Vec<ObjectChange> =
        exceptions.into_iter().chain(policy).filter(|_| unsolved.is_empty() && !has_doubts).collect();
    let Fix { patch, commands, .. } = Fix::for_changes(&changes);
    // A connection cannot be simulated if one of its pods is missing from the facts: the client, or the second of two
    // replicas. The policies may then lack an exception for it.
    let is_unresolved = |connection: &&EvaluatedConnection| {
        matches!(connection.call, Err(UnresolvedPeer::Client(_) | UnresolvedPeer::Replica(_)))
            && !connection.has_failed()
            && name.is_none_or(|name| connection.server_namespace.as_ref() == Some(name))
    };
    let unresolved = connections.iter().filter(is_unresolved).count();
    let count = (calls.len() + unresolved) as u64;
    let undecided = if strict == "already" { 0 } else { undecided.len() + unresolved };
    for connection in &mut *connections {
        connection.effect = Effect::None;
    }
    for (blocker, after) in blockers {
        let connection = &mut connections[positions[blocker]];
        (connection.effect, connection.after) = (Effect::Breaks, Some(after));
    }
    StrictScope {
        namespace: name.cloned(),
        strict: strict.into(),
        connections: count,
        blockers: group_connections(connections).0,
        undecided: undecided as u64,
        patch: patch.filter(|patch| !patch.is_empty()),
        commands,
    }
}
