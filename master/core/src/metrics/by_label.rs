//! One metric for each of a few label values known in advance. Counting needs no lookup, and values that have not
//! occurred are exported as 0.

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::{MetricType, TypedMetric};
use std::fmt;

#[derive(Clone, Debug)]
pub(super) struct ByLabel<M, const N: usize> {
    label: &'static str,
    metrics: [(&'static str, M); N],
}

impl<M, const N: usize> ByLabel<M, N> {
    pub(super) fn new(label: &'static str, values: [&'static str; N], make: impl Fn() -> M) -> Self {
        Self { label, metrics: values.map(|value| (value, make())) }
    }

    pub(super) fn at(&self, index: usize) -> &M {
        &self.metrics[index].1
    }
}

impl<M: EncodeMetric + TypedMetric, const N: usize> EncodeMetric for ByLabel<M, N> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for (value, metric) in &self.metrics {
            metric.encode(encoder.encode_family(&[(self.label, *value)])?)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }
}
