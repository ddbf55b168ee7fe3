//! `cargo xtask bench`: measures the speed and the cost of mesh-tracer. For comparison, some benchmarks repeat the same
//! work without mesh-tracer or with another tracer.
//!
//! The speed of a machine changes over time. To keep a comparison fair, runs with and without mesh-tracer alternate.
//! This module has the code that the benchmarks share, such as the calculation of confidence intervals.

pub(crate) mod build;
pub(crate) mod cluster;
pub(crate) mod engine;
pub(crate) mod export;
pub(crate) mod fleet;
pub(crate) mod kernel;
pub(crate) mod storm;

use std::fmt::Write;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::processes::{Daemon, FactsSource, pause};
use crate::setup::{self, Part};
use crate::shell;
use crate::workspace::{Profile, Workspace};

/// One measured quantity, such as a connection rate. It has a value for each repetition, in ascending order.
#[derive(Clone, PartialEq, Debug)]
struct Figure {
    values: Vec<f64>,
}

/// The figures of a benchmark. They are printed as a table and written as JSON.
#[derive(Default)]
struct BenchReport {
    rows: Vec<ReportRow>,
}

struct ReportRow {
    name: String,
    unit: &'static str,
    figure: Figure,
    /// The required bound as text, such as `<= 2.00`, and whether the median meets it.
    bound: Option<(String, bool)>,
}

impl Figure {
    fn new(values: impl IntoIterator<Item = f64>) -> Self {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        Self { values }
    }

    /// Combines `a[i]` and `b[i]`, which were measured in the same round, into one value, such as their ratio.
    fn from_pairs(a: &[f64], b: &[f64], combine: impl Fn(f64, f64) -> f64) -> Self {
        Self::new(a.iter().zip(b).map(|(a, b)| combine(*a, *b)))
    }

    fn median(&self) -> f64 {
        let middle = self.values.len() / 2;
        match self.values.len() {
            0 => f64::NAN,
            odd if odd % 2 == 1 => self.values[middle],
            _ => f64::midpoint(self.values[middle - 1], self.values[middle]),
        }
    }

    /// Returns the interval that contains the true median with a probability of at least 95 %. The method is the sign
    /// test, which works for any distribution of the values.
    ///
    /// The interval goes from the k-th smallest to the k-th largest value, with the largest k that still gives 95 %.
    /// For ten values, k is 2, so the interval goes from the second value to the ninth. Returns `None` for fewer than
    /// six values, because then no k gives 95 %.
    fn interval(&self) -> Option<(f64, f64)> {
        let n = self.values.len();
        let mut tail = 0.0;
        let mut k = 0;
        // `tail` is the probability that at most `rank` of the n values are below the true median.
        for rank in 0..n / 2 {
            tail += binomial(n, rank) / 2_f64.powi(i32::try_from(n).unwrap_or(i32::MAX));
            if 2.0 * tail > 0.05 {
                break;
            }
            k = rank + 1;
        }
        (k > 0).then(|| (self.values[k - 1], self.values[n - k]))
    }
}

fn binomial(n: usize, k: usize) -> f64 {
    (0..k).fold(1.0, |product, at| product * (n - at) as f64 / (at + 1) as f64)
}

impl BenchReport {
    fn add(&mut self, name: impl Into<String>, unit: &'static str, figure: Figure) {
        self.rows.push(ReportRow { name: name.into(), unit, figure, bound: None });
    }

    /// Adds a figure whose median must meet a bound.
    fn add_with_bound(&mut self, name: impl Into<String>, unit: &'static str, figure: Figure, limit: Bound) {
        let (bound_text, is_met) = match limit {
            Bound::AtMost(most) => (format!("<= {}", format_short(most)), figure.median() <= most),
            Bound::AtLeast(least) => (format!(">= {}", format_short(least)), figure.median() >= least),
        };
        self.rows.push(ReportRow { name: name.into(), unit, figure, bound: Some((bound_text, is_met)) });
    }

    fn meets_bounds(&self) -> bool {
        self.rows.iter().all(|row| row.bound.as_ref().is_none_or(|(_, is_met)| *is_met))
    }

    /// Returns a Markdown table, which is readable on a terminal and can be copied to `docs/performance.md`.
    fn markdown(&self) -> String {
        let mut text = "| figure | median | 95 % interval | target | |\n|---|---|---|---|---|\n".to_owned();
        for ReportRow { name, unit, figure, bound } in &self.rows {
            let interval = figure.interval().map_or_else(
                || format!("{} value(s)", figure.values.len()),
                |(a, b)| format!("{} .. {}", format_short(a), format_short(b)),
            );
            let (bound_text, is_met) = match bound {
                Some((bound_text, is_met)) => (bound_text.as_str(), if *is_met { "yes" } else { "**no**" }),
                None => ("", ""),
            };
            let median = format_short(figure.median());
            // Writing to a String cannot fail.
            let _ = writeln!(text, "| {name} | {median} {unit} | {interval} | {bound_text} | {is_met} |");
        }
        text
    }

    fn write_json(&self, file: &Path) -> Result<()> {
        let rows: Vec<Value> = self
            .rows
            .iter()
            .map(|ReportRow { name, unit, figure, bound }| {
                json!({
                    "figure": name, "unit": unit, "values": figure.values, "median": figure.median(),
                    "interval": figure.interval().map(|(a, b)| [a, b]),
                    "wanted": bound.as_ref().map(|(bound_text, _)| bound_text), "good": bound.as_ref().map(|(_, is_met)| is_met),
                })
            })
            .collect();
        let text = serde_json::to_string_pretty(&rows).context("cannot convert the figures to JSON")?;
        fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))
    }
}

/// The required bound of a median.
#[derive(Clone, Copy, Debug)]
enum Bound {
    AtMost(f64),
    AtLeast(f64),
}

/// The address range of the benchmarks' pods. These pods do not run: they exist only in the daemon's facts.
/// `BenchEnvironment::run_lab` adds the range to the loopback interface, so that connections to the pods succeed.
const POD_RANGE: &str = "10.177.0.1/24";

/// Formats a value with about three digits.
fn format_short(value: f64) -> String {
    match value.abs() {
        big if big >= 100.0 => format!("{value:.0}"),
        middle if middle >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// The built programs, a folder for the daemon, and two files of facts. `facts` describes the demo's cluster, and
/// `no_facts` is an empty list.
struct BenchEnvironment {
    programs: PathBuf,
    folder: PathBuf,
    facts: PathBuf,
    no_facts: PathBuf,
}

impl BenchEnvironment {
    fn prepare(workspace: &Workspace, folder: &str) -> Result<Self> {
        setup::ensure(workspace, &Part::DEMO)?;
        let programs = workspace.build_programs(Profile::Release, &["mesh-tracer", "tracer-lab"])?;
        let folder = workspace.target_folder()?.join(folder);
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let facts = workspace.root().join("testing/lab/meshes/demo/cluster.yaml");
        let no_facts = folder.join("nothing.yaml");
        fs::write(&no_facts, "apiVersion: v1\nkind: List\nitems: []\n")
            .context("cannot write an empty list of facts")?;
        Ok(Self { programs, folder, facts, no_facts })
    }

    /// Starts a daemon with the facts of the demo.
    fn start_daemon(&self, extra_args: &[&str]) -> Result<Daemon> {
        Daemon::start(&self.programs, &self.folder, FactsSource::File(&self.facts), extra_args)
    }

    fn start_daemon_without_facts(&self) -> Result<Daemon> {
        Daemon::start(&self.programs, &self.folder, FactsSource::File(&self.no_facts), &[])
    }

    /// Runs `tracer-lab` and returns its JSON output. Each run has its own network namespace, so that its sockets in
    /// TIME_WAIT affect no other run.
    fn run_lab(&self, args: &[&str]) -> Result<Value> {
        let script = format!(r#"ip link set lo up && ip addr add {POD_RANGE} dev lo && exec "$0" "$@""#);
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", &script]).arg(self.programs.join("tracer-lab")).args(args);
        serde_json::from_str(&shell::read_output(&mut command)?).context("the output of the workload is not JSON")
    }
}

/// Returns a duration from the output of `tracer-lab`, in seconds.
fn read_seconds(output: &Value, field: &str) -> Result<f64> {
    let part =
        |name: &str| output[field][name].as_f64().with_context(|| format!("the workload reports no {name} of {field}"));
    Ok(part("secs")? + part("nanos")? / 1e9)
}

/// Waits until the daemon's event counters stop changing, which shows that it has read all events. Returns the daemon's
/// status.
fn wait_until_settled(daemon: &Daemon) -> Result<Value> {
    let mut previous = Value::Null;
    for _ in 0..50 {
        let status = daemon.status()?;
        if status["events"] == previous {
            return Ok(status);
        }
        previous = status["events"].clone();
        pause();
    }
    anyhow::bail!("mesh-tracer still reads events 25 s after the workload has ended")
}

/// A guard that makes the kernel measure the run time of eBPF programs (`kernel.bpf_stats_enabled`). It holds the
/// previous setting, and restores it when dropped.
struct ProgramStatistics(String);

impl ProgramStatistics {
    const SYSCTL: &str = "/proc/sys/kernel/bpf_stats_enabled";

    fn enable() -> Result<Self> {
        let before = fs::read_to_string(Self::SYSCTL).with_context(|| format!("cannot read {}", Self::SYSCTL))?;
        fs::write(Self::SYSCTL, "1").with_context(|| format!("cannot write {}; try again as root", Self::SYSCTL))?;
        Ok(Self(before))
    }
}

impl Drop for ProgramStatistics {
    fn drop(&mut self) {
        // Ignore a failure, which cannot be corrected here. At worst, the statistics stay enabled until the next boot,
        // and add some nanoseconds to each run of an eBPF program.
        let _ = fs::write(Self::SYSCTL, self.0.trim());
    }
}

/// How long and how often a process's `cgroup_skb` programs have run in total. These eBPF programs run on packets.
struct PacketRuns {
    nanoseconds: f64,
    runs: f64,
}

fn read_packet_runs(pid: u32) -> Result<PacketRuns> {
    const CGROUP_SKB: f64 = 8.0;
    let mut sum = PacketRuns { nanoseconds: 0.0, runs: 0.0 };
    for file in fs::read_dir(format!("/proc/{pid}/fdinfo")).context("the tracer has ended")?.flatten() {
        let Ok(info) = fs::read_to_string(file.path()) else { continue };
        let number = |key: &str| info.lines().find_map(|line| line.strip_prefix(key)?.trim().parse::<f64>().ok());
        // Skip all other descriptors, such as those of eBPF links and maps.
        if number("prog_type:") == Some(CGROUP_SKB)
            && let (Some(nanoseconds), Some(runs)) = (number("run_time_ns:"), number("run_cnt:"))
        {
            sum.nanoseconds += nanoseconds;
            sum.runs += runs;
        }
    }
    Ok(sum)
}

/// Returns the processor time of all threads of a process.
///
/// xtask starts some programs through the wrapper `setpriv`. The wrapper's process ID works as `pid`, because `setpriv`
/// replaces itself with the program (`exec`).
fn read_cpu_time(pid: u32) -> Result<Duration> {
    let mut total = Duration::ZERO;
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).context("the tracer has ended")?;
    for task in tasks.flatten() {
        let Ok(stat) = fs::read_to_string(task.path().join("schedstat")) else { continue };
        let on_cpu = stat.split_whitespace().next().and_then(|nanos| nanos.parse().ok());
        total += Duration::from_nanos(on_cpu.context("cannot parse /proc/PID/task/TID/schedstat")?);
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_values_have_the_interval_from_the_second_to_the_ninth() {
        let ten = Figure::new((1..=10).map(f64::from));
        assert_eq!((ten.median(), ten.interval()), (5.5, Some((2.0, 9.0))));
    }

    #[test]
    fn a_few_values_have_no_interval() {
        assert_eq!(Figure::new([3.0, 1.0, 2.0]).interval(), None);
        assert!((Figure::new([3.0, 1.0, 2.0]).median() - 2.0).abs() < f64::EPSILON);
    }

    #[test]
    fn pairs_are_combined_before_sorting() {
        let ratio = Figure::from_pairs(&[10.0, 100.0, 1000.0], &[20.0, 100.0, 500.0], |a, b| a / b);
        assert_eq!(ratio, Figure::new([0.5, 1.0, 2.0]));
    }

    #[test]
    fn reports_a_missed_bound() {
        let mut report = BenchReport::default();
        report.add_with_bound("fast", "us", Figure::new([3.0]), Bound::AtMost(2.0));
        assert!(!report.meets_bounds());
        assert!(
            report.markdown().contains("| fast | 3.00 us | 1 value(s) | <= 2.00 | **no** |"),
            "{}",
            report.markdown()
        );
    }
}
