//! Collects the samples of one scrape, and encodes them in Prometheus's text format.

pub(crate) mod clock;
mod recording;

use std::time::{SystemTime, UNIX_EPOCH};

use prometheus::TextEncoder;
use prometheus::proto::{Bucket, Counter, Gauge, Histogram, LabelPair, Metric, MetricFamily, MetricType};

use crate::tls::TlsStatus;

/// Label names and values.
pub type Labels<'a> = &'a [(&'a str, &'a str)];

/// The samples of one scrape. Samples with the same name form one family, which takes its type and help text
/// from the first.
#[derive(Debug, Default)]
pub struct Scrape {
    families: Vec<MetricFamily>,
}

impl Scrape {
    /// Adds a sample of a gauge.
    pub fn gauge(&mut self, name: &str, help: &str, labels: Labels<'_>, value: f64) {
        let mut gauge = Gauge::default();
        gauge.set_value(value);
        self.add(name, help, MetricType::GAUGE, labels).set_gauge(gauge);
    }

    /// Adds a sample of a counter.
    pub fn counter(&mut self, name: &str, help: &str, labels: Labels<'_>, value: f64) {
        let mut counter = Counter::default();
        counter.set_value(value);
        self.add(name, help, MetricType::COUNTER, labels).set_counter(counter);
    }

    /// Adds a histogram. `buckets` has ascending upper bounds with cumulative counts, and ends with the
    /// infinite bound.
    pub fn histogram(
        &mut self,
        name: &str,
        help: &str,
        labels: Labels<'_>,
        buckets: &[(f64, u64)],
        sum: f64,
    ) {
        let mut histogram = Histogram::default();
        histogram.set_sample_sum(sum);
        histogram.set_sample_count(buckets.last().map_or(0, |(_, count)| *count));
        // The encoder adds the `+Inf` bucket. It would spell an explicit one `inf`.
        let finite = buckets.iter().filter(|(bound, _)| bound.is_finite()).map(|(bound, count)| {
            let mut bucket = Bucket::default();
            bucket.set_upper_bound(*bound);
            bucket.set_cumulative_count(*count);
            bucket
        });
        histogram.set_bucket(finite.collect());
        self.add(name, help, MetricType::HISTOGRAM, labels).set_histogram(histogram);
    }

    /// Adds the gauges of a server's certificates, with names that start with `prefix`.
    pub fn tls(&mut self, prefix: &str, labels: Labels<'_>, status: &TlsStatus) {
        let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let has_failed = status.error.is_some() || status.reload_error.is_some();
        let mut gauge =
            |name, help, value| self.gauge(&format!("{prefix}_tls_{name}"), help, labels, value as f64);
        gauge(
            "certificate_expiry_timestamp_seconds",
            "When the certificate expires",
            seconds(status.certificate_expires),
        );
        if let Some(time) = status.ca_expires {
            gauge("ca_expiry_timestamp_seconds", "When its CA expires", seconds(time));
        }
        gauge(
            "reload_failed",
            "1 while a TLS file is invalid, expired or revoked, else 0",
            u64::from(has_failed),
        );
    }

    /// The body of a response to `/metrics`.
    ///
    /// # Panics
    ///
    /// If a sample has an empty name.
    pub fn encode(&self) -> String {
        TextEncoder.encode_to_string(&self.families).expect("every family has a name and a sample")
    }

    fn add(&mut self, name: &str, help: &str, kind: MetricType, labels: Labels<'_>) -> &mut Metric {
        let position = self.families.iter().rposition(|family| family.name() == name).unwrap_or_else(|| {
            let mut family = MetricFamily::default();
            family.set_name(name.into());
            family.set_help(help.into());
            family.set_field_type(kind);
            self.families.push(family);
            self.families.len() - 1
        });
        let labels = labels.iter().map(|(name, value)| {
            let mut label = LabelPair::default();
            label.set_name((*name).into());
            label.set_value((*value).into());
            label
        });
        let samples = self.families[position].mut_metric();
        samples.push(Metric::from_label(labels.collect()));
        samples.last_mut().expect("a sample was just pushed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_grouped_into_families_and_keep_their_names() {
        let mut scrape = Scrape::default();
        scrape.gauge("lag", "Lag", &[("node", "1"), ("a", "\"ü\"\n")], f64::NAN);
        scrape.counter("calls_total", "Calls", &[], 1_700_000_000.0);
        scrape.gauge("lag", "Lag", &[("node", "2")], 0.5);
        scrape.histogram("time", "Time", &[("by", "x")], &[(0.25, 1), (f64::INFINITY, 3)], 2.5);
        let expected = r#"# HELP lag Lag
# TYPE lag gauge
lag{node="1",a="\"ü\"\n"} NaN
lag{node="2"} 0.5
# HELP calls_total Calls
# TYPE calls_total counter
calls_total 1700000000
# HELP time Time
# TYPE time histogram
time_bucket{by="x",le="0.25"} 1
time_bucket{by="x",le="+Inf"} 3
time_sum{by="x"} 2.5
time_count{by="x"} 3
"#;
        assert_eq!(scrape.encode(), expected);
    }
}
