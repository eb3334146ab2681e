//! Writes metrics in Prometheus' text format.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;

pub(crate) type Labels<'a> = [(&'a str, &'a str)];

/// Name, help text and type of a metric.
pub(crate) struct Metric {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
}

pub(crate) const fn gauge(name: &'static str, help: &'static str) -> Metric {
    Metric { name, help, kind: MetricType::Gauge }
}

pub(crate) const fn counter(name: &'static str, help: &'static str) -> Metric {
    Metric { name, help, kind: MetricType::Counter }
}

/// A counter whose whole name is given. OpenMetrics has none that does not end in `_total`.
pub(crate) fn named_counter(name: &'static str, help: &'static str) -> Metric {
    let untyped = Metric { name, help, kind: MetricType::Unknown };
    name.strip_suffix("_total").map_or(untyped, |stem| counter(stem, help))
}

/// Writes metrics, each with all of its series.
pub(crate) struct Out<'a>(pub DescriptorEncoder<'a>);

impl Out<'_> {
    pub(crate) fn all<'l>(
        &mut self,
        metric: &Metric,
        series: impl IntoIterator<Item = (Vec<(&'l str, &'l str)>, f64)>,
    ) -> fmt::Result {
        let mut all = self.0.encode_descriptor(metric.name, metric.help, None, metric.kind)?;
        for (labels, value) in series {
            let labels: &Labels<'_> = &labels;
            let mut one = all.encode_family(&labels)?;
            put(&mut one, metric.kind, value)?;
        }
        Ok(())
    }

    pub(crate) fn one(&mut self, metric: &Metric, value: f64) -> fmt::Result {
        let mut one = self.0.encode_descriptor(metric.name, metric.help, None, metric.kind)?;
        put(&mut one, metric.kind, value)
    }
}

fn put(one: &mut MetricEncoder<'_>, kind: MetricType, value: f64) -> fmt::Result {
    match kind {
        MetricType::Counter => one.encode_counter::<NoLabelSet, f64, f64>(&value, None),
        _ => one.encode_gauge(&value),
    }
}

pub(crate) fn flag(yes: bool) -> f64 {
    if yes { 1.0 } else { 0.0 }
}

pub(crate) fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}
