//! Compares the engine's predictions with Istio's own decisions. The largest data set has 4,484 calls in 40 clusters.
//! Its expected verdicts come from the code of Istio 1.30.3 (`truth/README.md`).
//!
//! Every prediction must be right. In one test, the engine does not know what the client sends, so the right outcome
//! only has to be among the candidates.

mod installations;

use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use tracer_cli::command::explain::CallQuestion;
use tracer_istio::mesh::facts::{Delta, Fact, OnDemandChange};
use tracer_istio::mesh::index::{AddressOwner, FactRequest, Index};
use tracer_istio::net::{Ktime, Name};
use tracer_istio::verdict::{Cause, Class, Reason, Security};
use tracer_istio::walk::outcome::{Call, CallSource, ClientBytes, Outcome};
use tracer_istio::walk::{explain, walk};
use tracer_objects::{IstioInstallation, read_facts};

/// A line of `calls.jsonl`.
#[derive(Deserialize, Debug)]
struct CallLine {
    id: Value,
    from: String,
    to: SocketAddr,
    send: String,
    #[serde(default)]
    host: String,
    #[serde(default)]
    sni: String,
    #[serde(default)]
    alpn: Alpn,
    uid: Option<u32>,
    path: Option<String>,
    method: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// The expected verdict. `None` if the cluster has its expected verdicts in a separate file, `truth.jsonl`.
    #[serde(rename = "truth")]
    expected: Option<ExpectedVerdict>,
}

/// The ALPN protocols, either as one string such as `h2,http/1.1` or as a list.
#[derive(Deserialize, Debug)]
#[serde(untagged)]
enum Alpn {
    Joined(String),
    Listed(Vec<String>),
}

/// A line of `truth.jsonl`.
#[derive(Deserialize, Debug)]
struct ExpectedVerdict {
    #[serde(default)]
    id: Value,
    class: Option<String>,
    reason: Option<String>,
    #[serde(default)]
    causes: Vec<String>,
    security: Option<String>,
    #[serde(default)]
    candidates: Vec<ExpectedCandidate>,
    /// The HTTP status, if the client's proxy answers instead of the application.
    status: Option<u16>,
    #[serde(default)]
    source: SourceRoute,
    /// Objects that the caveats must name.
    #[serde(default)]
    caveats: Vec<String>,
    /// The verdicts that the call would get if one object, such as an EnvoyFilter, were ignored. Such a verdict can be
    /// accepted only if the prediction has a caveat about that object (`Alternative::caveat`).
    #[serde(default, rename = "or")]
    alternatives: Vec<Alternative>,
    /// Objects that no caveat may name.
    #[serde(default)]
    no_caveats: Vec<String>,
}

#[derive(Deserialize, Debug)]
struct Alternative {
    class: String,
    reason: String,
    caveat: String,
}

#[derive(Deserialize, Debug, Default)]
struct SourceRoute {
    /// The Envoy clusters to which the client's proxy may send the call.
    #[serde(default)]
    clusters: BTreeSet<String>,
}

#[derive(Deserialize, Debug)]
struct ExpectedCandidate {
    class: String,
    reason: String,
}

struct Cluster {
    name: String,
    facts: Vec<Delta>,
    index: Index,
    calls: Vec<(CallLine, ExpectedVerdict)>,
}

/// Reasons that depend on the behaviour of the application or the network, which no configuration predicts.
const OBSERVED_ONLY: [&str; 8] =
    ["app-not-listening", "timed-out", "stale-pod-ip", "abandoned", "refused", "unreachable", "dropped", "app-mtls"];

#[test]
fn predicts_every_call_like_istio() {
    let clusters: Vec<Cluster> =
        cluster_folders("../testing/data/truth", 40).iter().map(|folder| read_cluster(folder)).collect();
    assert_eq!(check_predictions(&clusters, |_| false), 4484 - 26, "26 calls have no expected class");
}

/// These clusters have kinds of objects that the clusters in `testing/data/truth` lack, such as routes of the Gateway API,
/// AuthorizationPolicies and EnvoyFilters.
#[test]
fn predicts_calls_with_newer_kinds() {
    let folders = cluster_folders("../testing/data/truth-next", 24);
    let clusters: Vec<Cluster> = folders.iter().map(|folder| read_cluster(folder)).collect();
    assert_eq!(check_predictions(&clusters, |_| false), 1023 - 51, "51 calls have no expected class");
}

/// These clusters use settings and rules that came with Istio 1.31 and 1.32.
#[test]
fn predicts_calls_of_newer_releases() {
    let folders = cluster_folders("../testing/data/truth-releases", 16);
    let clusters: Vec<Cluster> = folders.iter().map(|folder| read_cluster(folder)).collect();
    assert_eq!(check_predictions(&clusters, |_| false), 356);
}

/// The lab runs these meshes with real Envoys.
#[test]
fn predicts_every_call_of_the_lab() {
    let mut clusters: Vec<Cluster> =
        cluster_folders("../testing/lab/meshes", 7).iter().map(|folder| read_cluster(folder)).collect();
    // Skip the calls `idle` and `unborn`, which go to waypoints without a pod. Their verdicts depend on whether the
    // waypoint ever had a ready pod. Only the waypoint's Gateway object shows this, and Gateways are not among the
    // facts.
    for cluster in clusters.iter_mut().filter(|cluster| cluster.name == "waypoint") {
        cluster.calls.retain(|(call, _)| call.id != "idle" && call.id != "unborn");
    }
    assert_eq!(check_predictions(&clusters, ExpectedVerdict::is_observed), 296);
}

#[test]
fn has_the_right_candidate_if_the_first_bytes_are_unknown() {
    let folders =
        cluster_folders("../testing/data/truth", 40).into_iter().chain(cluster_folders("../testing/lab/meshes", 7));
    let (mut checked, mut missing) = (0, String::new());
    for cluster in folders.map(|folder| read_cluster(&folder)) {
        for (call_line, expected) in cluster.calls.iter().filter(|(_, expected)| !expected.is_observed()) {
            let Some(reason) = &expected.reason else { continue };
            checked += 1;
            let call = Call { sends: ClientBytes::Unknown, ..call_line.to_call(&cluster.index) };
            let outcomes = walk(&cluster.index, &call, Ktime(0));
            let reasons: BTreeSet<&str> = outcomes.iter().map(|outcome| outcome.reason.code()).collect();
            if !reasons.contains(reason.as_str()) {
                let _ = writeln!(
                    missing,
                    "{} #{}: {reason} is not in {reasons:?}\n  {call_line:?}",
                    cluster.name, call_line.id
                );
            }
        }
    }
    println!("candidates: {checked} checked");
    assert!(checked > 4500 && missing.is_empty(), "{missing}");
}

/// A daemon that reads facts on demand begins with the pods of its own node. It gets the pods and EndpointSlices of a
/// namespace when a simulation needs them. Its predictions must equal those of a daemon that has all facts.
#[test]
fn predicts_the_same_with_facts_on_demand() {
    let folders = [
        ("../testing/data/truth", 40),
        ("../testing/data/truth-next", 24),
        ("../testing/data/truth-releases", 16),
        ("../testing/lab/meshes", 7),
    ];
    let (mut checked, mut wrong) = (0, String::new());
    for cluster in
        folders.iter().flat_map(|(parent, count)| cluster_folders(parent, *count)).map(|it| read_cluster(&it))
    {
        let mut nodes: BTreeMap<Name, Index> = BTreeMap::new();
        for (call_line, _) in &cluster.calls {
            let call = call_line.to_call(&cluster.index);
            let own_node = match &call.from {
                CallSource::Pod(key) => cluster.index.pod(key).expect("the client's pod").node.clone(),
                CallSource::Ip(ip) => match cluster.index.address_owner(*ip, Ktime(0)) {
                    AddressOwner::Node(node) => node.clone(),
                    _ => "no-node".into(),
                },
            };
            let index = nodes.entry(own_node.clone()).or_insert_with(|| cluster.read_on_demand(&own_node));
            let (all, on_demand) = (walk(&cluster.index, &call, Ktime(0)), cluster.walk_on_demand(index, &call));
            checked += 1;
            if all != on_demand {
                let (all, on_demand) = (format_outcomes(&all), format_outcomes(&on_demand));
                let _ = writeln!(wrong, "{} #{}: {call:?}\n{all}on demand:\n{on_demand}", cluster.name, call_line.id);
            }
        }
    }
    assert!(checked > 5500 && wrong.is_empty(), "{checked} checked\n{wrong}");
}

impl Cluster {
    /// Returns an index with all facts, except for the pods of other nodes and all EndpointSlices.
    fn read_on_demand(&self, own_node: &Name) -> Index {
        let mut index = Index::new();
        index.read_on_demand(own_node.clone());
        let is_known = |delta: &&Delta| match delta.fact() {
            Some(Fact::Pod(pod)) => pod.node == *own_node,
            Some(Fact::EndpointSlice(_)) => false,
            _ => true,
        };
        self.facts.iter().filter(is_known).for_each(|delta| index.apply(Ktime(0), delta));
        index
    }

    /// Returns the namespaces of the pods with this address.
    fn namespaces_of(&self, ip: IpAddr) -> BTreeSet<Name> {
        let pods = self.facts.iter().filter_map(|delta| match delta.fact() {
            Some(Fact::Pod(pod)) if pod.ips.contains(&ip) => Some(pod.key.namespace.clone()),
            _ => None,
        });
        pods.collect()
    }

    /// Simulates a call, and adds the facts that the index requests. Repeats this until the index requests nothing, and
    /// then removes the added facts.
    fn walk_on_demand(&self, index: &mut Index, call: &Call) -> Vec<Outcome> {
        let mut known = BTreeSet::new();
        let mut rounds = 0;
        let outcomes = loop {
            let outcomes = walk(index, call, Ktime(0));
            let requests = index.take_requests();
            if requests.is_empty() {
                break outcomes;
            }
            rounds += 1;
            assert!(rounds < 10, "{requests:?} again: {call:?}");
            for request in requests {
                let (namespaces, resolved): (BTreeSet<Name>, _) = match request {
                    FactRequest::Namespace(namespace) => ([namespace].into(), None),
                    FactRequest::Address { ip, .. } | FactRequest::Recheck(ip) => (self.namespaces_of(ip), Some(ip)),
                };
                for namespace in namespaces {
                    let is_requested = |delta: &&Delta| {
                        let fact = delta.fact().filter(|fact| matches!(fact, Fact::Pod(_) | Fact::EndpointSlice(_)));
                        fact.is_some_and(|fact| fact.key().namespace == namespace)
                    };
                    self.facts.iter().filter(is_requested).for_each(|delta| index.apply(Ktime(0), delta));
                    index.apply(Ktime(0), &Delta::OnDemand(OnDemandChange::NamespaceKnown(namespace.clone())));
                    known.insert(namespace);
                }
                if let Some(ip) = resolved {
                    index.apply(Ktime(0), &Delta::OnDemand(OnDemandChange::AddressResolved(ip)));
                }
            }
        };
        for namespace in known {
            index.apply(Ktime(0), &Delta::OnDemand(OnDemandChange::NamespaceForgotten(namespace)));
        }
        outcomes
    }
}

impl Default for Alpn {
    fn default() -> Self {
        Alpn::Listed(Vec::new())
    }
}

impl CallLine {
    fn to_call(&self, index: &Index) -> Call {
        let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let question = CallQuestion {
            from: self.from.clone(),
            to: self.to.to_string(),
            send: Some(self.send.clone()),
            host: text(&self.host),
            sni: text(&self.sni),
            alpn: match &self.alpn {
                Alpn::Joined(names) => names.split(',').filter_map(text).collect(),
                Alpn::Listed(names) => names.iter().filter_map(|name| text(name)).collect(),
            },
            path: self.path.clone(),
            method: self.method.clone(),
            headers: self.headers.clone().into_iter().collect(),
            uid: self.uid,
            client_cert: false,
            unknown_fields: Vec::new(),
        };
        question.to_call(index).unwrap_or_else(|error| panic!("{self:?}: {error}"))
    }
}

impl ExpectedVerdict {
    fn is_observed(&self) -> bool {
        // The reasons in `OBSERVED_ONLY` cannot be predicted. The same is true of the cause `endpoint-too-new`, because
        // no configuration shows whether a proxy already knows a new endpoint.
        self.reason.as_deref().is_some_and(|reason| OBSERVED_ONLY.contains(&reason))
            || self.causes.iter().any(|cause| cause == "endpoint-too-new")
    }

    /// Returns a description of the first difference between this verdict and the predicted outcomes.
    fn find_difference(&self, outcomes: &[Outcome]) -> Option<String> {
        let reasons: BTreeSet<Reason> = outcomes.iter().map(|outcome| outcome.reason).collect();
        let class = self.class.as_deref()?;
        if class == "undetermined" {
            let expected: BTreeSet<&str> = self.candidates.iter().map(|candidate| candidate.reason.as_str()).collect();
            let classes = self
                .candidates
                .iter()
                .all(|c| Reason::from_code(&c.reason).map(Reason::class) == Class::from_code(&c.class));
            let found: BTreeSet<&str> = reasons.iter().map(|reason| reason.code()).collect();
            return (expected != found || !classes).then(|| format!("candidates {found:?}, not {expected:?}"));
        }
        let [reason] = reasons.iter().collect::<Vec<_>>()[..] else {
            return Some(format!("{} reasons: {reasons:?}", reasons.len()));
        };
        // An alternative is the verdict that results from ignoring one object. Accept it only if this object is an
        // EnvoyFilter, because the engine does not simulate EnvoyFilters. The data also has alternatives that ignore an
        // AuthorizationPolicy or a RequestAuthentication, but the engine must simulate those objects.
        let is_alternative = |alternative: &Alternative| {
            alternative.caveat.starts_with("EnvoyFilter")
                && alternative.class == reason.class().code()
                && alternative.reason == reason.code()
                && outcomes.iter().all(|outcome| names_object(outcome, &alternative.caveat))
        };
        if self.alternatives.iter().any(is_alternative) {
            return None;
        }
        if self.reason.as_deref() != Some(reason.code()) || reason.class().code() != class {
            return Some(format!("{} {reason}", reason.class()));
        }
        for outcome in outcomes {
            let cause = outcome.causes.first().map(|cause| cause.code());
            if !self.causes.is_empty()
                && !cause.is_some_and(|cause| self.causes.iter().any(|expected| expected == cause))
            {
                return Some(format!("cause {cause:?}"));
            }
            let listed: Vec<&str> = outcome.causes.iter().map(|cause: &Cause| cause.code()).collect();
            if !self.causes.is_empty()
                && !listed.iter().all(|cause| self.causes.iter().any(|expected| expected == cause))
            {
                return Some(format!("causes {listed:?}"));
            }
        }
        self.find_path_difference(outcomes).or_else(|| self.find_security_difference(outcomes))
    }

    fn find_path_difference(&self, outcomes: &[Outcome]) -> Option<String> {
        for outcome in outcomes {
            if self.status.is_some() && outcome.path.proxy_answers != self.status {
                return Some(format!("status {:?}", outcome.path.proxy_answers));
            }
            if let Some(missing) = self.caveats.iter().find(|object| !names_object(outcome, object)) {
                return Some(format!("no caveat about {missing}"));
            }
            if let Some(noise) = self.no_caveats.iter().find(|object| names_object(outcome, object)) {
                return Some(format!("a caveat about {noise}"));
            }
        }
        let hops = outcomes.iter().filter_map(|outcome| outcome.path.hop.as_ref());
        let clusters: BTreeSet<String> = hops.filter_map(|hop| hop.cluster.as_ref()).map(ToString::to_string).collect();
        let expected = &self.source.clusters;
        (!expected.is_empty() && !clusters.is_subset(expected))
            .then(|| format!("clusters {clusters:?}, not {expected:?}"))
    }

    fn find_security_difference(&self, outcomes: &[Outcome]) -> Option<String> {
        let securities: BTreeSet<&str> = outcomes.iter().map(|outcome| outcome.security.code()).collect();
        let security = if securities.len() == 1 { securities.first().copied() } else { Some(Security::Unknown.code()) };
        self.security
            .as_deref()
            .filter(|expected| Some(*expected) != security)
            .map(|_| format!("security {securities:?}"))
    }
}

/// Returns whether a caveat names this object.
fn names_object(outcome: &Outcome, object: &str) -> bool {
    outcome.caveats.iter().any(|caveat| caveat.to_string().contains(object))
}

/// Compares the predictions with the expected verdicts. Returns the number of calls, or panics with a list of all
/// differences.
fn check_predictions(clusters: &[Cluster], skip: impl Fn(&ExpectedVerdict) -> bool) -> usize {
    let (mut right, mut checked, mut wrong) = (0, 0, String::new());
    for cluster in clusters {
        for (call_line, expected) in
            cluster.calls.iter().filter(|(_, expected)| expected.class.is_some() && !skip(expected))
        {
            checked += 1;
            match expected.find_difference(&walk(&cluster.index, &call_line.to_call(&cluster.index), Ktime(0))) {
                None => right += 1,
                Some(difference) => {
                    let steps = format_outcomes(&explain(&cluster.index, &call_line.to_call(&cluster.index), Ktime(0)));
                    let _ = writeln!(
                        wrong,
                        "{} #{}: {difference}\n  {call_line:?}\n  {expected:?}\n{steps}",
                        cluster.name, call_line.id
                    );
                }
            }
        }
    }
    println!("{right} of {checked} right");
    assert!(wrong.is_empty(), "{right} of {checked} right\n{wrong}");
    checked
}

fn cluster_folders(parent: &str, count: usize) -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(parent);
    let mut folders: Vec<PathBuf> = fs::read_dir(&root)
        .unwrap_or_else(|error| panic!("{}: {error}", root.display()))
        .map(|entry| entry.expect("a folder entry can be read").path())
        .filter(|path| path.is_dir())
        .collect();
    folders.sort();
    assert_eq!(folders.len(), count, "{}", root.display());
    folders
}

fn read_cluster(folder: &Path) -> Cluster {
    let name = folder.file_name().map_or_default(|name| name.to_string_lossy().into_owned());
    let facts = read_facts(&[folder.join("cluster.yaml")], &IstioInstallation::default())
        .unwrap_or_else(|error| panic!("{name}: {error}"));
    assert!(facts.skipped.is_empty(), "{name}: {:?}", facts.skipped);
    let mut index = Index::new();
    for delta in &facts.deltas {
        index.apply(Ktime(0), delta);
    }
    let mut call_lines: Vec<CallLine> = read_lines(&folder.join("calls.jsonl"));
    let in_calls: Vec<ExpectedVerdict> =
        call_lines.iter_mut().filter_map(|call_line| call_line.expected.take()).collect();
    let verdicts = if in_calls.is_empty() { read_lines(&folder.join("truth.jsonl")) } else { in_calls };
    assert_eq!(call_lines.len(), verdicts.len(), "{name}: each call has its truth");
    let calls: Vec<_> = call_lines.into_iter().zip(verdicts).collect();
    let in_order =
        |(call_line, expected): &(CallLine, ExpectedVerdict)| expected.id.is_null() || call_line.id == expected.id;
    assert!(calls.iter().all(in_order), "{name}: calls and truth are in the same order");
    Cluster { name, facts: facts.deltas, index, calls }
}

fn read_lines<T: for<'de> Deserialize<'de>>(path: &Path) -> Vec<T> {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let parse = |line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{}: {error}: {line}", path.display()));
    text.lines().map(parse).collect()
}

fn format_outcomes(outcomes: &[Outcome]) -> String {
    let mut text = String::new();
    for outcome in outcomes {
        let _ = writeln!(text, "  -> {} {:?} {} {:?}", outcome.reason, outcome.causes, outcome.security, outcome.path);
        for step in &outcome.steps {
            let _ = writeln!(text, "     {}: {} [{}]", step.at.code(), step.decision, step.because);
        }
    }
    text
}
