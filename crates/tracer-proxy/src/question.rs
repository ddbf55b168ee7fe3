//! The question to one proxy.

use jiff::Timestamp;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum ProxyProgram {
    /// A sidecar, a gateway or a waypoint.
    #[default]
    Envoy,
    Ztunnel,
}

/// The parts that are wanted from one proxy.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ProxyQuestion {
    pub namespace: String,
    pub pod: String,
    pub program: ProxyProgram,
    /// The start of the time of interest. The report may also have older entries.
    pub since: Timestamp,
    /// The end of the time of interest, or `None` for now. The report has no later entries.
    pub until: Option<Timestamp>,
    pub reads_log: bool,
    /// Whether to read an Envoy's counters of requests. With errors among them, that takes a second.
    pub reads_counters: bool,
    /// The hosts whose virtual hosts are wanted, without a port.
    pub hosts: Vec<String>,
    /// `http` or `https`, if only the virtual hosts of such servers of a gateway are wanted.
    pub scheme: Option<&'static str>,
    /// The full host names of the Services whose clusters and endpoints are wanted.
    pub services: Vec<String>,
}
