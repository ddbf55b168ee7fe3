//! Chooses the proxies on a path, and asks them.

use crate::names::list_choices;
use crate::phrases::count;
use crate::records::TimeRange;
use crate::source::WhySource;
use std::collections::{BTreeMap, BTreeSet};
use tracer_api::{PathSurvey, Witness, WitnessNote};
use tracer_proxy::{AccessLog, ProxyPod, ProxyQuestion, ProxyReport, ProxyRole, WitnessError, WitnessErrorKind};

/// The largest number of proxies that one answer asks, and of the gateways' pods among them.
const MAX_PROXIES: usize = 16;
const MAX_GATEWAY_PODS: usize = 10;
/// The largest number of names whose pods are listed.
const MAX_NAMES: usize = 24;

/// The proxies that were asked.
#[derive(Debug, Default)]
pub(crate) struct Hearing {
    pub(super) proxies: Vec<AskedProxy>,
    /// The pods with a proxy behind each name that could be listed.
    pub(super) pods: BTreeMap<String, Vec<ProxyPod>>,
    pub(super) notes: Vec<WitnessNote>,
}

#[derive(Debug)]
pub(super) struct AskedProxy {
    pub(super) pod: ProxyPod,
    /// `namespace/workload`
    pub(super) workload: String,
    pub(super) report: ProxyReport,
}

impl AskedProxy {
    /// Returns the pod of the proxy as `namespace/name`.
    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.report.namespace, self.report.pod)
    }

    pub(super) fn log(&self) -> Option<&AccessLog> {
        self.report.log.as_ref()?.as_ref().ok()
    }
}

/// Asks all pods of `gateways`, and then the first pods of each of the other `names`, which come in their order of
/// importance. `is_present` means that `range` ends now.
pub(crate) async fn hear_proxies(
    source: &impl WhySource,
    (gateways, names): (&BTreeSet<String>, &[String]),
    (survey, host): (&PathSurvey, Option<&str>),
    (range, is_present): (TimeRange, bool),
) -> Hearing {
    let others = names.iter().filter(|name| !gateways.contains(*name));
    let names: Vec<String> = gateways.iter().chain(others).take(MAX_NAMES).cloned().collect();
    let (mut hearing, mut unheard) = (Hearing::default(), Unheard::default());
    for (name, listed) in names.iter().zip(source.list_proxies(&names).await) {
        match listed {
            Ok(mut pods) => {
                // A Service with the gateway's name may also select the pods of its canary, which is another gateway.
                pods.retain(|pod| !gateways.contains(name) || *name == format!("{}/{}", pod.namespace, pod.workload));
                hearing.pods.insert(name.clone(), pods);
            }
            Err(error) => unheard.add(Witness::ProxyState, "not asked", &error, name.clone()),
        }
    }
    let chosen = choose_pods(&hearing.pods, gateways, &names);
    for name in hearing.pods.iter().filter(|(_, pods)| pods.iter().any(|pod| pod.proxy().is_none())).map(|own| own.0) {
        let error = WitnessError::new(
            WitnessErrorKind::Absent,
            "their ztunnel was not found; that needs the right to list its pods",
        );
        unheard.add(Witness::AccessLog, "not asked", &error, name.clone());
    }
    // Envoy sends whole route configurations, so only the subject's own host is compared.
    let routes = || survey.routes.iter().filter(|own| own.gateway.host.as_deref() == host && !own.clusters.is_empty());
    let host = host.filter(|_| routes().next().is_some());
    let scheme =
        ["https", "http"].into_iter().find(|own| routes().all(|route| route.url.split(':').next() == Some(own)));
    let to_question = |pod: &ProxyPod| {
        let (namespace, name, program) = pod.proxy()?;
        let is_gateway = pod.role == ProxyRole::Gateway;
        Some(ProxyQuestion {
            namespace: namespace.to_owned(),
            pod: name.to_owned(),
            program,
            since: range.since,
            until: (!is_present).then_some(range.until),
            reads_log: true,
            reads_counters: gateways.contains(&format!("{}/{}", pod.namespace, pod.workload)),
            hosts: host.filter(|_| is_gateway).map(str::to_owned).into_iter().collect(),
            scheme,
            services: survey.services.iter().map(|service| service.host.to_string()).collect(),
        })
    };
    let (pods, questions): (Vec<_>, Vec<_>) =
        chosen.into_iter().filter_map(|pod| Some((pod.clone(), to_question(pod)?))).unzip();
    for (pod, report) in pods.into_iter().zip(source.read_proxies(&questions).await) {
        let proxy = AskedProxy { workload: format!("{}/{}", pod.namespace, pod.workload), pod, report };
        if let Some(Err(error)) = &proxy.report.log {
            unheard.add(Witness::AccessLog, "no log", error, proxy.name());
        }
        if let Some(error) = find_state_error(&proxy.report)
            .filter(|_| is_present && !matches!(proxy.pod.role, ProxyRole::Ambient { .. }))
        {
            unheard.add(Witness::ProxyState, "no whole state", error, proxy.name());
        }
        hearing.proxies.push(proxy);
    }
    let heard: Vec<_> = hearing
        .proxies
        .iter()
        .filter(|own| own.report.state.is_ok() || own.log().is_some())
        .map(AskedProxy::name)
        .collect();
    if !heard.is_empty() {
        let says = format!("{} answered: {}", count_proxies(heard.len()), list_first(&heard));
        hearing.notes.push(WitnessNote { witness: Witness::ProxyState, heard: true, says });
    }
    hearing.notes.extend(unheard.into_notes());
    hearing
}

fn find_state_error(report: &ProxyReport) -> Option<&WitnessError> {
    match &report.state {
        Err(error) => Some(error),
        Ok(state) => [
            state.incomplete.as_ref(),
            state.certificates.as_ref().err(),
            state.hosts.as_ref().err(),
            state.services.as_ref().err(),
        ]
        .into_iter()
        .flatten()
        .next(),
    }
}

fn choose_pods<'p>(
    pods: &'p BTreeMap<String, Vec<ProxyPod>>,
    gateways: &BTreeSet<String>,
    names: &[String],
) -> Vec<&'p ProxyPod> {
    let mut chosen: Vec<&ProxyPod> =
        gateways.iter().filter_map(|name| pods.get(name)).flatten().take(MAX_GATEWAY_PODS).collect();
    // Each name gets one proxy before any gets a second one.
    for pod in (0..2).flat_map(|round| names.iter().filter_map(move |name| pods.get(name)?.get(round))) {
        if chosen.len() < MAX_PROXIES && chosen.iter().all(|own| own.proxy() != pod.proxy()) {
            chosen.push(pod);
        }
    }
    chosen
}

fn count_proxies(number: usize) -> String {
    count(number as u64, "proxy").replace("proxys", "proxies")
}

fn list_first(names: &[String]) -> String {
    match names {
        [first, second, _, _, ..] => format!("{first}, {second} and {} more", names.len() - 2),
        _ => list_choices(names),
    }
}

/// The proxies that were not heard, by the kind of their error. Each kind costs one line.
#[derive(Default)]
struct Unheard(Vec<(Witness, &'static str, WitnessError, Vec<String>)>);

impl Unheard {
    fn add(&mut self, witness: Witness, lack: &'static str, error: &WitnessError, name: String) {
        match self.0.iter_mut().find(|(_, _, own, _)| own.kind == error.kind) {
            Some((_, own, _, names)) => {
                *own = if *own == lack { lack } else { "no whole answer" };
                names.extend((!names.contains(&name)).then_some(name));
            }
            None => self.0.push((witness, lack, error.clone(), vec![name])),
        }
    }

    fn into_notes(self) -> impl Iterator<Item = WitnessNote> {
        self.0.into_iter().map(|(witness, lack, error, names)| {
            let says = match lack {
                "not asked" => format!("the proxies of {} were not asked: {error}", list_first(&names)),
                _ => format!("{lack} from {}: {error}", list_first(&names)),
            };
            WitnessNote { witness, heard: false, says }
        })
    }
}
