//! Writes metrics in Prometheus' text format 0.0.4, which every scraper reads.

use std::fmt::{self, Write as _};

pub(crate) type Labels<'a> = [(&'a str, &'a str)];

/// The endings that the format reserves for counters, histograms and summaries.
const RESERVED: [&str; 4] = ["_total", "_count", "_sum", "_bucket"];

/// Name, help text and type of a metric.
pub(crate) struct Metric<'a> {
    name: &'a str,
    /// Follows the name.
    suffix: &'static str,
    help: &'a str,
    kind: &'static str,
}

/// A gauge has no type if its name suggests another one, as some of `postgres_exporter` do.
pub(crate) fn gauge<'a>(name: &'a str, help: &'a str) -> Metric<'a> {
    let is_reserved = RESERVED.iter().any(|ending| name.ends_with(ending));
    Metric { name, suffix: "", help, kind: if is_reserved { "untyped" } else { "gauge" } }
}

/// A counter, whose name gets the ending `_total`.
pub(crate) fn counter<'a>(name: &'a str, help: &'a str) -> Metric<'a> {
    Metric { name, suffix: "_total", help, kind: "counter" }
}

/// A counter whose whole name is given. It has no type unless that ends in `_total`.
pub(crate) fn named_counter<'a>(name: &'a str, help: &'a str) -> Metric<'a> {
    let untyped = Metric { name, suffix: "", help, kind: "untyped" };
    name.strip_suffix("_total").map_or(untyped, |stem| counter(stem, help))
}

pub(crate) fn histogram<'a>(name: &'a str, help: &'a str) -> Metric<'a> {
    Metric { name, suffix: "", help, kind: "histogram" }
}

/// Writes metrics, each with all of its series.
pub(crate) struct Out<'a>(pub &'a mut String);

impl Out<'_> {
    pub(crate) fn all<'l>(
        &mut self,
        metric: &Metric<'_>,
        series: impl IntoIterator<Item = (Vec<(&'l str, &'l str)>, f64)>,
    ) -> fmt::Result {
        self.describe(metric)?;
        series
            .into_iter()
            .try_for_each(|(labels, value)| self.sample(metric, &labels, Number(value)))
    }

    pub(crate) fn one(&mut self, metric: &Metric<'_>, value: f64) -> fmt::Result {
        self.all(metric, [(Vec::new(), value)])
    }

    /// Begins a metric. Its samples must follow.
    pub(crate) fn describe(&mut self, metric: &Metric<'_>) -> fmt::Result {
        let Metric { name, suffix, help, kind } = metric;
        let help = help.replace('\\', r"\\").replace('\n', r"\n");
        writeln!(self.0, "# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}")
    }

    pub(crate) fn sample(
        &mut self,
        metric: &Metric<'_>,
        labels: &Labels<'_>,
        value: impl fmt::Display,
    ) -> fmt::Result {
        write!(self.0, "{}{}", metric.name, metric.suffix)?;
        for (nth, (name, value)) in labels.iter().enumerate() {
            let value = value.replace('\\', r"\\").replace('\n', r"\n").replace('"', "\\\"");
            write!(self.0, "{}{name}=\"{value}\"", if nth == 0 { '{' } else { ',' })?;
        }
        writeln!(self.0, "{} {value}", if labels.is_empty() { "" } else { "}" })
    }

    /// One series of a histogram. Each bucket has its bound, and the number of values up to that.
    pub(crate) fn distribution(
        &mut self,
        metric: &Metric<'_>,
        labels: &Labels<'_>,
        (sum, count): (f64, u64),
        buckets: impl IntoIterator<Item = (f64, u64)>,
    ) -> fmt::Result {
        let part = |suffix| Metric { suffix, ..*metric };
        // Without the last bucket, Prometheus computes no quantile.
        for (bound, so_far) in buckets.into_iter().chain([(f64::INFINITY, count)]) {
            let bound = Number(bound).to_string();
            self.sample(&part("_bucket"), &[&[("le", bound.as_str())], labels].concat(), so_far)?;
        }
        self.sample(&part("_sum"), labels, Number(sum))?;
        self.sample(&part("_count"), labels, count)
    }
}

/// A number as the format spells it.
struct Number(f64);

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            f64::INFINITY => f.write_str("+Inf"),
            f64::NEG_INFINITY => f.write_str("-Inf"),
            value => write!(f, "{value:?}"),
        }
    }
}

pub(crate) fn flag(yes: bool) -> f64 {
    if yes { 1.0 } else { 0.0 }
}

pub(crate) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}
