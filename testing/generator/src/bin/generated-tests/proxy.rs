//! The Envoy of one pod: its statistics, which show whether it has its configuration, and its access log.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tracer_generator::case::{full_name, items, text};
use tracer_generator::truth::{LogLine, ProxyRole};

use crate::api::{ApiServer, object_path};

const CONTAINER: &str = "istio-proxy";
const STATISTICS_PORT: u16 = 15090;
/// A regular expression for the statistics that this file reads. `world.yaml` turns on those that Istio leaves out.
const STATISTICS: &str = "_manager|^filesystem|^http.admin|config_reload|update_rejected";

pub(crate) struct Proxy {
    pub(crate) pod: String,
    address: String,
    role: ProxyRole,
    log: FollowedLog,
}

/// Some lines of a proxy's log since the start of its pod.
pub(crate) struct FollowedLog(Arc<Mutex<Vec<String>>>);

impl FollowedLog {
    pub(crate) fn start(api: &ApiServer, pod: &Value, is_kept: fn(&str) -> bool) -> Result<Self> {
        let (status, stream) =
            api.open("GET", &format!("{}/log?container={CONTAINER}&follow=true", object_path(pod)), "")?;
        ensure!(status == 200, "cannot read the log of {}: status {status}", full_name(pod));
        let log = Self(Arc::default());
        let shared = Self(Arc::clone(&log.0));
        // The thread ends with `kubectl proxy`.
        thread::spawn(move || {
            for line in stream.lines().map_while(Result::ok).filter(|line| is_kept(line)) {
                shared.lines().push(line);
            }
        });
        Ok(log)
    }

    pub(crate) fn lines(&self) -> MutexGuard<'_, Vec<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The statistics of one Envoy, in the format of Prometheus.
pub(crate) struct Statistics(Vec<String>);

impl Proxy {
    /// Starts to follow the log of a pod's proxy. Returns `None` if the pod has no proxy.
    pub(crate) fn follow(api: &ApiServer, pod: &Value) -> Result<Option<Self>> {
        let mut containers = ["containers", "initContainers"].iter().flat_map(|key| items(&pod["spec"][key]));
        let Some(container) = containers.find(|container| container["name"] == CONTAINER) else { return Ok(None) };
        let role = match text(&container["args"][1]) {
            "router" => ProxyRole::Gateway,
            "waypoint" => ProxyRole::Waypoint,
            _ => ProxyRole::DestinationProxy,
        };
        let log = FollowedLog::start(api, pod, |line| line.starts_with('['))?;
        Ok(Some(Self { pod: full_name(pod), address: text(&pod["status"]["podIP"]).to_owned(), role, log }))
    }

    pub(crate) fn read_statistics(&self) -> Result<Statistics> {
        let read = || {
            let mut stream = TcpStream::connect((&*self.address, STATISTICS_PORT))?;
            stream.set_read_timeout(Some(Duration::from_secs(30)))?;
            write!(
                stream,
                "GET /stats/prometheus?filter={STATISTICS} HTTP/1.1\r\nHost: envoy\r\nConnection: close\r\n\r\n"
            )?;
            BufReader::new(stream).lines().collect::<Result<Vec<_>, _>>()
        };
        // Envoy ends a chunk only at the end of a line, so the framing adds lines but splits none.
        let mut lines = read().with_context(|| format!("cannot read the statistics of {}", self.pod))?;
        lines.retain(|line| line.starts_with("envoy_"));
        Ok(Statistics(lines))
    }

    /// Returns the number of log lines that have arrived.
    pub(crate) fn count_lines(&self) -> usize {
        self.log.lines().len()
    }

    /// Returns the log lines after the first `skipped`, each with the time at which its request began.
    pub(crate) fn read_log(&self, skipped: usize) -> Result<Vec<(String, LogLine)>> {
        let log = self.log.lines();
        let parse = |line: &String| {
            LogLine::parse(line, &self.pod, self.role)
                .with_context(|| format!("{} logs in another format: {line}", self.pod))
        };
        log.iter().skip(skipped).map(parse).collect()
    }
}

impl Statistics {
    /// Returns the sum of the values whose names or labels contain one of these texts.
    fn sum(&self, parts: &[&str]) -> usize {
        let lines = self.0.iter().filter(|line| parts.iter().any(|part| line.contains(part)));
        lines.filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok()).sum()
    }

    pub(crate) fn has_marker(&self, number: &str) -> bool {
        self.0.iter().any(|line| line.contains(&format!("|{number}.marker")))
    }

    /// Returns whether the current configuration serves all connections.
    pub(crate) fn is_settled(&self) -> bool {
        self.sum(&["listeners_warming", "warming_clusters", "listeners_draining", "filter_chains_draining"]) == 0
    }

    /// Returns a number that changes with the listeners and the routes.
    pub(crate) fn count_updates(&self) -> usize {
        self.sum(&["listener_added", "listener_modified", "listener_removed", "config_reload{http"])
    }

    pub(crate) fn count_rejected_updates(&self) -> usize {
        self.sum(&["update_rejected"])
    }

    /// Returns the number of lines in the access log. Envoy's counter includes the log of its admin interface.
    pub(crate) fn count_logged_lines(&self) -> usize {
        let of_admin = self.sum(&["downstream_rq_total"]).saturating_sub(self.sum(&["downstream_rq_active"]));
        self.sum(&["filesystem_write_buffered"]).saturating_sub(of_admin)
    }
}
