//! The figures of a benchmark: their medians, confidence intervals and targets.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

/// One measured quantity, such as a connection rate. It has a value for each repetition, in ascending order.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Figure {
    values: Vec<f64>,
}

/// The figures of a benchmark. They are printed as a table and written as JSON.
#[derive(Default)]
pub(crate) struct BenchReport {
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
    pub(crate) fn new(values: impl IntoIterator<Item = f64>) -> Self {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        Self { values }
    }

    /// Combines `a[i]` and `b[i]`, which were measured in the same round, into one value, such as their ratio.
    pub(crate) fn from_pairs(a: &[f64], b: &[f64], combine: impl Fn(f64, f64) -> f64) -> Self {
        Self::new(a.iter().zip(b).map(|(a, b)| combine(*a, *b)))
    }

    pub(crate) fn median(&self) -> f64 {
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
    pub(crate) fn add(&mut self, name: impl Into<String>, unit: &'static str, figure: Figure) {
        self.rows.push(ReportRow { name: name.into(), unit, figure, bound: None });
    }

    /// Adds a figure whose median must meet a bound.
    pub(crate) fn add_with_bound(&mut self, name: impl Into<String>, unit: &'static str, figure: Figure, limit: Bound) {
        let (bound_text, is_met) = match limit {
            Bound::AtMost(most) => (format!("<= {}", format_short(most)), figure.median() <= most),
            Bound::AtLeast(least) => (format!(">= {}", format_short(least)), figure.median() >= least),
        };
        self.rows.push(ReportRow { name: name.into(), unit, figure, bound: Some((bound_text, is_met)) });
    }

    pub(crate) fn meets_bounds(&self) -> bool {
        self.rows.iter().all(|row| row.bound.as_ref().is_none_or(|(_, is_met)| *is_met))
    }

    /// Returns a Markdown table, which is readable on a terminal and can be copied to `docs/performance.md`.
    pub(crate) fn markdown(&self) -> String {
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

    pub(crate) fn write_json(&self, file: &Path) -> Result<()> {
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
pub(crate) enum Bound {
    AtMost(f64),
    AtLeast(f64),
}

/// Formats a value with about three digits.
fn format_short(value: f64) -> String {
    match value.abs() {
        big if big >= 100.0 => format!("{value:.0}"),
        middle if middle >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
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
