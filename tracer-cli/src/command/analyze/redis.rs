//! Finds the calls of Redis Cluster and Sentinel, which Valkey shares. Their nodes call each other by IP without any
//! setting that shows it, and take a peer's address from its connection.

use super::call::{Client, Dialled, ImpliedCall, WireProtocol};
use super::chart::{Chart, ChartWorkload};
use super::report::{AnalysisReport, new_finding};
use super::settings::{Setting, Settings};
use tracer_api::{Finding, Severity};
use tracer_istio::mesh::capture::captures_inbound;
use tracer_istio::mesh::facts::{Enrolment, InterceptionMode};
use tracer_istio::verdict::{Cause, Reason, reason_text};

const DEFAULT_PORT: u16 = 6379;
/// The distance of the cluster bus from the port for clients.
const BUS_OFFSET: u16 = 10000;

pub(super) fn find_calls(chart: &Chart<'_>, settings: &[Settings], report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    let mut all = settings.iter().flat_map(|own| &own.values);
    let has_sentinel = all.any(|setting| setting.key.ends_with("sentinel") && setting.word == "monitor");
    let mut calls = Vec::new();
    for (workload, settings) in chart.workloads.iter().zip(settings) {
        let find = |parts: &[&str]| settings.values.iter().find(|setting| setting.has_key(parts));
        let ports = settings.ports_by_stem();
        let is_declared =
            |port: &u16| workload.ports.is_empty() || workload.ports.iter().any(|own| own.number == *port);
        let port =
            ["", "redis"].iter().find_map(|stem| ports.get(stem).copied().filter(is_declared)).unwrap_or(DEFAULT_PORT);
        if let Some(replica) = find(&["replicaof", "slaveof"])
            && has_sentinel
            && find(&["replica-announce-ip", "slave-announce-ip"]).is_none()
        {
            let message = "has replicas that Sentinel monitors, and they announce no address (replica-announce-ip).";
            add_loopback_finding(chart, workload, (replica, port), Cause::SentinelPort, message, report);
        }
        let switch = settings.values.iter().find(|own| &*own.key == "cluster-enabled" && own.word == "yes");
        // The script of Bitnami's image turns on the cluster mode, and announces the pod's IP.
        let Some(evidence) = switch.or_else(|| find(&["redis-nodes"]).filter(|_| workload.kind == "StatefulSet"))
        else {
            continue;
        };
        let bus = ports.get("cluster").copied().or(port.checked_add(BUS_OFFSET)).unwrap_or(port);
        if find(&["cluster-announce-ip", "redis-nodes"]).is_none() {
            let message = "runs Redis Cluster, and its nodes announce no address (cluster-announce-ip).";
            add_loopback_finding(chart, workload, (evidence, bus), Cause::RedisPort, message, report);
        }
        let Some((client, server)) = workload.pair() else { continue };
        calls.extend([port, bus].map(|port| ImpliedCall {
            check: "peers",
            is_certain: workload.is_scaled,
            place: evidence.place.clone(),
            message: format!("{} runs Redis Cluster, whose nodes call each other by IP.", workload.name),
            server: workload.name.clone(),
            ways: Client::of_pod(client).dial(&Dialled::pod_ip(server, port), &[WireProtocol::Tcp], ""),
        }));
    }
    calls
}

/// Adds a finding if the workload sees the clients of `port` at the address of its sidecar.
fn add_loopback_finding(
    chart: &Chart<'_>,
    workload: &ChartWorkload<'_>,
    (evidence, port): (&Setting, u16),
    cause: Cause,
    message: &str,
    report: &mut AnalysisReport,
) {
    let Enrolment::Sidecar(proxy) = &*workload.pods[0].enrolment else { return };
    if proxy.capture.mode != InterceptionMode::Redirect || !captures_inbound(&proxy.capture, port) {
        return;
    }
    let reason = Reason::SidecarAddressDialled;
    let flag = if cause == Cause::RedisPort { "--cluster-announce-ip" } else { "--replica-announce-ip" };
    let remedy =
        format!("Set the variable POD_IP from the field status.podIP, and start the server with `{flag} $(POD_IP)`.");
    let is_certain = workload.is_scaled || cause == Cause::SentinelPort;
    let severity = if is_certain { Severity::Error } else { Severity::Hint };
    report.add(Finding {
        reason: Some(reason.code().into()),
        cause: Some(cause.code().into()),
        explanation: reason_text(reason, Some(cause)).explanation.to_owned(),
        ..new_finding(
            severity,
            "peers",
            chart.describe(&evidence.place),
            format!("{} {message}", workload.name),
            &remedy,
        )
    });
}
