//! Runs one case on the cluster: applies its objects, waits until the proxies have them, and makes its calls.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use tracer_generator::case::{Call, Case, full_name, is_same_object, items, text};
use tracer_generator::grammar::{Grammar, flatten};
use tracer_generator::recording::RecordedCase;
use tracer_generator::truth::ProxyRole;

use crate::api::{ApiServer, wait_for};
use crate::client::{CallResult, Client};
use crate::proxy::{Proxy, Statistics};
use crate::world::{API_GATEWAY, DEPLOYED_SERVICE, ENDPOINT_SLICE, Placeholders, SERVICE, list_own_pods, trim_object};
use crate::ztunnel::Ztunnels;

/// The label of the objects of a case.
const LABEL: &str = "generated-case";
/// The label of the objects that istiod creates for a Gateway. They also have the labels of that Gateway.
const DEPLOYED_BY: &str = "gateway.istio.io/managed";
/// The kinds that a case may have.
const CASE_KINDS: [(&str, &str); 16] = [
    SERVICE,
    ("networking.istio.io/v1", "Gateway"),
    API_GATEWAY,
    ("networking.istio.io/v1", "VirtualService"),
    ("networking.istio.io/v1", "DestinationRule"),
    ("networking.istio.io/v1", "ServiceEntry"),
    ("networking.istio.io/v1", "Sidecar"),
    ("security.istio.io/v1", "AuthorizationPolicy"),
    ("security.istio.io/v1", "PeerAuthentication"),
    ("gateway.networking.k8s.io/v1", "HTTPRoute"),
    ("gateway.networking.k8s.io/v1", "GRPCRoute"),
    ("gateway.networking.k8s.io/v1", "TLSRoute"),
    ("gateway.networking.k8s.io/v1", "TCPRoute"),
    ("gateway.networking.k8s.io/v1", "ReferenceGrant"),
    ("gateway.networking.k8s.io/v1", "ListenerSet"),
    ("gateway.networking.k8s.io/v1", "BackendTLSPolicy"),
];
/// The port that istiod adds to the Service of each Gateway.
const STATUS_PORT: u64 = 15021;
const MAX_ROUNDS: usize = 8;

/// The result of a case.
pub(crate) enum Performance {
    /// The case, and the times and addresses of its calls.
    Done(RecordedCase, Vec<CallResult>),
    /// The API server finds an object invalid.
    Refused(String),
}

/// The cluster with the shared objects.
pub(crate) struct Stage<'a> {
    api: &'a ApiServer,
    grammar: &'a Grammar,
    placeholders: Placeholders,
    proxies: Vec<Proxy>,
    ztunnels: Ztunnels,
    clients: BTreeMap<String, Client>,
    idle_gateway: Value,
}

impl<'a> Stage<'a> {
    pub(crate) fn new(api: &'a ApiServer, grammar: &'a Grammar, placeholders: Placeholders) -> Result<Self> {
        let pods = list_own_pods(api)?;
        let proxies = pods.iter().filter_map(|pod| Proxy::follow(api, pod).transpose()).collect::<Result<_>>()?;
        let idle_gateway = grammar.start(0).expand_rule("idle-gateway")?.pop().context("no idle gateway")?;
        Ok(Self {
            api,
            grammar,
            placeholders,
            proxies,
            ztunnels: Ztunnels::follow(api)?,
            clients: BTreeMap::new(),
            idle_gateway,
        })
    }

    pub(crate) fn perform(&mut self, case: &Case) -> Result<Performance> {
        self.clear()?;
        let rejected = self.add_up(Statistics::count_rejected_updates)?;
        let mut objects = self.placeholders.fill(&case.objects)?;
        // Gateways come last, so that no listener is built from a part of its routes.
        objects.sort_by_key(|object| object["kind"] == "Gateway");
        for object in &mut objects {
            // The labels of a Gateway are copied to its pod, which must stay.
            if !is_same_object(object, &self.idle_gateway) {
                object["metadata"]["labels"][LABEL] = "true".into();
            }
            if let Err(reason) = self.api.try_apply(object, "")? {
                return Ok(Performance::Refused(reason));
            }
        }
        let ports = self.wait_for_controllers()?;
        let services = objects.iter().filter(|object| object["kind"] == "Service").count();
        wait_for("the EndpointSlices", || Ok((self.list_case_slices()?.len() == services).then_some(())))?;
        // A push sends clusters before listeners and routes. So only the second marker proves that the first push is over.
        self.push_marker()?;
        self.push_marker()?;
        let calls = self.aim_calls(&case.calls, &ports)?;
        for _ in 0..MAX_ROUNDS {
            let updates = wait_for("the proxies to warm and drain", || {
                let all = self.read_statistics()?;
                Ok(all
                    .iter()
                    .all(Statistics::is_settled)
                    .then(|| all.iter().map(Statistics::count_updates).sum::<usize>()))
            })?;
            self.wait_for_service_ports(&ports)?;
            let results = self.make_calls(&calls)?;
            if self.add_up(Statistics::count_updates)? == updates {
                let calls = calls.into_iter().zip(results.iter().map(|result| result.truth.clone())).collect();
                let has_rejected_update = self.add_up(Statistics::count_rejected_updates)? != rejected;
                let (origin, objects) = (case.origin.clone(), self.read_case_facts()?);
                let recorded = RecordedCase { origin, objects, calls, has_rejected_update };
                return Ok(Performance::Done(recorded, results));
            }
        }
        bail!("the configuration of the proxies changed during each of {MAX_ROUNDS} rounds of calls")
    }

    /// Removes the objects of the last case, and waits until the proxies have lost them.
    pub(crate) fn clear(&self) -> Result<()> {
        self.api.apply(&self.idle_gateway, "")?;
        self.list_case_objects()?.iter().try_for_each(|object| self.api.delete(object))?;
        self.list_case_slices()?.iter().try_for_each(|slice| self.api.delete(slice))?;
        self.push_marker()
    }

    /// An EndpointSlice has the labels of its Service.
    fn list_case_slices(&self) -> Result<Vec<Value>> {
        let mut slices = self.api.list(ENDPOINT_SLICE, &format!("?labelSelector={LABEL}"))?;
        slices.retain(|slice| slice["metadata"]["labels"][DEPLOYED_BY].is_null());
        Ok(slices)
    }

    fn list_case_objects(&self) -> Result<Vec<Value>> {
        let lists = CASE_KINDS.map(|kind| self.api.list(kind, &format!("?labelSelector={LABEL}")));
        let mut objects = lists.into_iter().collect::<Result<Vec<_>>>()?.concat();
        objects.retain(|object| object["metadata"]["labels"][DEPLOYED_BY].is_null());
        Ok(objects)
    }

    /// Returns the Gateway `public`, its Service and its EndpointSlice.
    fn list_deployed_objects(&self) -> Result<Vec<Value>> {
        let (namespace, name) = DEPLOYED_SERVICE.split_once('/').unwrap_or_default();
        let mut objects = self.api.list(API_GATEWAY, &format!("?fieldSelector=metadata.namespace={namespace}"))?;
        objects.retain(|gateway| is_same_object(gateway, &self.idle_gateway));
        objects.extend(self.api.list(SERVICE, &format!("?fieldSelector=metadata.name={name}"))?);
        objects.extend(self.api.list(ENDPOINT_SLICE, &format!("?labelSelector=kubernetes.io/service-name={name}"))?);
        objects.retain(|object| object["metadata"]["namespace"] == namespace);
        Ok(objects)
    }

    fn read_case_facts(&self) -> Result<Vec<Value>> {
        let objects = [self.list_case_objects()?, self.list_case_slices()?, self.list_deployed_objects()?];
        Ok(objects.concat().into_iter().map(trim_object).collect())
    }

    /// Waits until each Gateway of the Gateway API has its status, and the deployed Service its ports. Returns these ports.
    fn wait_for_controllers(&self) -> Result<BTreeSet<u64>> {
        let ports = |list: &Value| -> BTreeSet<u64> {
            items(list).iter().filter_map(|item| item["port"].as_u64()).filter(|port| *port != STATUS_PORT).collect()
        };
        wait_for("the status and the Service of the Gateways", || {
            let [gateway, service, slice] = &self.list_deployed_objects()?[..] else { return Ok(None) };
            let wanted = ports(&gateway["spec"]["listeners"]);
            let labelled = self.api.list(API_GATEWAY, &format!("?labelSelector={LABEL}"))?;
            let has_status = |gateway: &Value| {
                gateway["status"]["conditions"][0]["observedGeneration"] == gateway["metadata"]["generation"]
            };
            let has_ports = ports(&service["spec"]["ports"]) == wanted && ports(&slice["ports"]) == wanted;
            Ok((has_ports && labelled.iter().chain([gateway]).all(has_status)).then_some(wanted))
        })
    }

    /// Gives the marker a new host, and waits until every proxy has its cluster.
    fn push_marker(&self) -> Result<()> {
        // The version of the API server's data is a number that no earlier marker had.
        let number = self.api.get("/api/v1/namespaces?limit=1")?["metadata"]["resourceVersion"].take();
        let marker = self.grammar.start(0).expand_with("number", number.clone(), &json!("$marker"))?;
        flatten([marker]).iter().try_for_each(|marker| self.api.apply(marker, ""))?;
        for proxy in &self.proxies {
            let what = format!("istiod's push to {}", proxy.pod);
            wait_for(&what, || Ok(proxy.read_statistics()?.has_marker(text(&number)).then_some(())))?;
        }
        Ok(())
    }

    /// Fills in the addresses. A call to a port that the deployed Service lacks goes to its pod instead, because nothing
    /// would answer it.
    fn aim_calls(&self, calls: &[Call], ports: &BTreeSet<u64>) -> Result<Vec<Call>> {
        let mut calls = self.placeholders.fill(&calls.to_vec())?;
        let addresses = self.read_deployed_addresses()?;
        for call in &mut calls {
            let (address, port) = call.to.rsplit_once(':').context("a call has no port")?;
            if addresses.iter().any(|own| own == address) && !ports.contains(&port.parse()?) {
                call.to = self.placeholders.fill(&format!("@pod:{DEPLOYED_SERVICE}@:{port}"))?;
            }
        }
        Ok(calls)
    }

    fn read_deployed_addresses(&self) -> Result<[String; 2]> {
        let objects = self.list_deployed_objects()?;
        let service = objects.iter().find(|object| full_name(object) == DEPLOYED_SERVICE).context("no Service")?;
        let addresses = [&service["spec"]["clusterIP"], &service["status"]["loadBalancer"]["ingress"][0]["ip"]];
        Ok(addresses.map(|address| text(address).to_owned()))
    }

    /// Waits until kube-proxy forwards the ports of the deployed Service, which then behave like those of its pod.
    fn wait_for_service_ports(&mut self, ports: &BTreeSet<u64>) -> Result<()> {
        for port in
            ports.iter().filter(|port| self.idle_gateway["spec"]["listeners"][0]["port"] != **port).collect::<Vec<_>>()
        {
            let mut connect = |kind: &str| {
                let call = json!({ "from": "gen-out/partner", "to": format!("@{kind}:{DEPLOYED_SERVICE}@:{port}"), "send": "none" });
                let call = self.placeholders.fill(&serde_json::from_value(call)?)?;
                anyhow::Ok(self.call(&call)?.truth.got)
            };
            wait_for("kube-proxy", || Ok((connect("pod")? == connect("service")?).then_some(())))?;
        }
        Ok(())
    }

    fn call(&mut self, call: &Call) -> Result<CallResult> {
        match self.clients.entry(call.from.clone()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Client::start(self.api, &call.from)?),
        }
        .call(call)
    }

    /// Makes the calls one after the other, and gives each the log lines that began while it ran.
    fn make_calls(&mut self, calls: &[Call]) -> Result<Vec<CallResult>> {
        let skipped: Vec<_> = self.proxies.iter().map(Proxy::count_lines).collect();
        let mut results = Vec::new();
        for call in calls {
            let mut result = self.call(call)?;
            result.truth.log.extend(self.ztunnels.find_ending(&result)?);
            results.push(result);
        }
        let mut lines = Vec::new();
        for (proxy, skipped) in self.proxies.iter().zip(skipped) {
            // Envoy counts a line at once, but writes its log only once a second.
            wait_for(&format!("the access log of {}", proxy.pod), || {
                Ok((proxy.count_lines() >= proxy.read_statistics()?.count_logged_lines()).then_some(()))
            })?;
            lines.extend(proxy.read_log(skipped)?);
        }
        lines.sort_by(|(one, _), (other, _)| one.cmp(other));
        for (call, result) in calls.iter().zip(&mut results) {
            let log = &mut result.truth.log;
            for (_, line) in lines.iter().filter(|(time, _)| (&result.start..=&result.end).contains(&time)) {
                let mut line = line.clone();
                if line.pod == call.from {
                    line.role = ProxyRole::SourceProxy;
                }
                if line.is_of_tunnel() && log.iter().any(|own| own.pod == line.pod && !own.is_of_tunnel()) {
                    continue;
                }
                // After a retry, the last attempt counts.
                log.retain(|earlier| earlier.pod != line.pod);
                log.push(line);
            }
            log.sort_by_key(|line| line.role);
        }
        Ok(results)
    }

    fn read_statistics(&self) -> Result<Vec<Statistics>> {
        self.proxies.iter().map(Proxy::read_statistics).collect()
    }

    fn add_up(&self, count: fn(&Statistics) -> usize) -> Result<usize> {
        Ok(self.read_statistics()?.iter().map(count).sum())
    }
}
