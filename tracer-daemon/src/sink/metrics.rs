//! Prometheus metrics (`docs/metrics.md`). Only this module uses the crate `prometheus-client`.
//!
//! All metrics are in one registry, which has three handles: `FlowMetrics`, `DaemonMetrics` and `Exposition`.
//!
//! The engine's thread counts every record with `FlowMetrics` before the record enters the queue of any sink. The
//! counts therefore include records that are later lost because a queue is full. `DaemonMetrics` has the state of
//! probes, facts and sinks. `Exposition` writes the metrics for a scrape.

mod budget;
mod daemon;
mod flows;
mod jobs;
mod labels;
mod shortcuts;

pub use daemon::{DaemonMetrics, EventStage};
pub use flows::FlowMetrics;

use jiff::Timestamp;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric, text};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::{Registry, Unit};
use std::fmt::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tracer_istio::net::Name;
use tracer_system::clock;
use tracer_system::process::ProcessUsage;

#[derive(Clone, Debug)]
pub struct MetricsOptions {
    /// The limit for the total number of series that have workload names in their labels.
    pub max_series: usize,
    pub started: Timestamp,
    pub kernel: String,
    /// The node of this daemon.
    pub node: Name,
}

impl MetricsOptions {
    pub const MAX_SERIES: usize = 10_000;
}

/// Creates the registry with all metrics, and returns its handles.
pub fn register(options: &MetricsOptions) -> (FlowMetrics, DaemonMetrics, Arc<Exposition>) {
    let mut registry = Registry::default();
    register_process(&mut registry, options);
    let prefixed = registry.sub_registry_with_prefix("meshtracer");
    let scraped = Arc::default();
    let flows = FlowMetrics::register(prefixed, options.max_series, &options.node, Arc::clone(&scraped));
    let daemon = DaemonMetrics::register(prefixed);
    (flows, daemon, Arc::new(Exposition::new(registry, scraped)))
}

/// The handle that writes the registry as text for a scrape.
#[derive(Debug)]
pub struct Exposition {
    registry: Registry,
    /// The time of the last scrape. `FlowMetrics` needs this time when it evicts a series to stay within
    /// `MetricsOptions::max_series`. If that series was created after the last scrape, its count was never read. To
    /// keep the count, `FlowMetrics` adds it to a series that has `other` in place of the workload names.
    scraped: Arc<AtomicU64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExpositionFormat {
    OpenMetrics,
    /// Prometheus text format 0.0.4, for promtool and older clients.
    Classic,
}

impl Exposition {
    fn new(registry: Registry, scraped: Arc<AtomicU64>) -> Self {
        Self { registry, scraped }
    }

    pub fn encode(&self, format: ExpositionFormat) -> Result<String, fmt::Error> {
        let mut text = String::new();
        self.write(format, &mut text)?;
        Ok(text)
    }

    /// Writes the text to `out` in small parts, because the whole text can be several megabytes long.
    pub fn write(&self, format: ExpositionFormat, mut out: &mut dyn Write) -> fmt::Result {
        self.scraped.store(clock::ktime().0, Ordering::Relaxed);
        match format {
            ExpositionFormat::OpenMetrics => text::encode(&mut out, &self.registry),
            ExpositionFormat::Classic => {
                text::encode(&mut ClassicWriter { out, line: String::new(), help: None }, &self.registry)
            }
        }
    }
}

impl ExpositionFormat {
    pub fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Classic => "text/plain; version=0.0.4; charset=utf-8",
        }
    }
}

/// A writer that converts OpenMetrics to the classic format, line by line. The samples stay the same. The name of a
/// counter gets the suffix `_total` in the lines `# HELP` and `# TYPE`. The lines `# UNIT` and `# EOF` are left out.
struct ClassicWriter<'o> {
    out: &'o mut dyn Write,
    /// The text of an incomplete line.
    line: String,
    /// The metric name and the text of the last `# HELP` line. `# HELP` is held back until the `# TYPE` line arrives,
    /// because the type decides whether the name gets `_total`.
    help: Option<(String, String)>,
}

impl Write for ClassicWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut rest = text;
        while let Some((end, more)) = rest.split_once('\n') {
            self.line.push_str(end);
            self.end_line()?;
            self.line.clear();
            rest = more;
        }
        self.line.push_str(rest);
        Ok(())
    }
}

impl ClassicWriter<'_> {
    fn end_line(&mut self) -> fmt::Result {
        let Self { out, line, help } = self;
        if let Some(rest) = line.strip_prefix("# HELP ") {
            *help = rest.split_once(' ').map(|(name, help)| (name.to_owned(), help.to_owned()));
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            let suffix = if kind == "counter" { "_total" } else { "" };
            let kind = if kind == "unknown" { "untyped" } else { kind };
            if let Some((_, help)) = help.take().filter(|(helped, _)| helped == name) {
                writeln!(out, "# HELP {name}{suffix} {help}")?;
            }
            writeln!(out, "# TYPE {name}{suffix} {kind}")?;
        } else if !line.starts_with('#') {
            out.write_str(line)?;
            out.write_char('\n')?;
        }
        Ok(())
    }
}

/// The metrics `process_*`, which are read at each scrape.
#[derive(Debug)]
struct ProcessCollector {
    started: Timestamp,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, EncodeLabelSet)]
struct BuildLabels {
    version: &'static str,
    revision: &'static str,
    kernel: String,
}

fn register_process(registry: &mut Registry, options: &MetricsOptions) {
    registry.register_collector(Box::new(ProcessCollector { started: options.started }));
    let info = Family::<BuildLabels, Gauge>::default();
    let version = env!("CARGO_PKG_VERSION");
    let revision = option_env!("MESH_TRACER_REVISION").unwrap_or("unknown");
    info.get_or_create(&BuildLabels { version, revision, kernel: options.kernel.clone() }).set(1);
    registry.register("meshtracer_build_info", "Version of mesh-tracer and of the kernel", info);
}

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        // Without access to /proc, the scrape has only the other metrics.
        let Ok(usage) = ProcessUsage::now() else { return Ok(()) };
        let ProcessUsage { rss_anon, rss, open_fds, cpu } = usage;
        let cpu = ConstCounter::new(cpu.as_secs_f64());
        let seconds = Some(&Unit::Seconds);
        cpu.encode(encoder.encode_descriptor(
            "process_cpu",
            "Processor time of the daemon",
            seconds,
            cpu.metric_type(),
        )?)?;
        let started = self.started.as_microsecond() as f64 / 1e6;
        let mut gauge = |name, help, unit, value: f64| {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, unit, gauge.metric_type())?)
        };
        gauge("process_resident_memory", "Resident memory", Some(&Unit::Bytes), rss as f64)?;
        gauge(
            "process_resident_anonymous_memory",
            "Resident memory without mapped files",
            Some(&Unit::Bytes),
            rss_anon as f64,
        )?;
        gauge("process_open_fds", "Open file descriptors", None, open_fds as f64)?;
        gauge("process_start_time", "Start time of the process since the Unix epoch", seconds, started)
    }
}
