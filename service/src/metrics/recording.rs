//! `Recording`: a `metrics` recorder that captures one pass of the library's exporter for a scrape.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use metrics_facade::atomics::AtomicU64;
use metrics_facade::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit, with_local_recorder,
};
use openconsensus::export::{HOST_SERIES, SERIES, Series, SeriesKind};

use crate::metrics::Scrape;

impl Scrape {
    /// Calls `export`, and adds the samples that the library's exporters record meanwhile.
    pub fn record<T>(&mut self, export: impl FnOnce() -> T) -> T {
        let recording = Recording::default();
        let output = with_local_recorder(&recording, export);
        recording.add_to(self);
        output
    }
}

/// The exporter sets every series once per pass, to an absolute value, so nothing is kept between scrapes.
#[derive(Default)]
struct Recording {
    samples: Mutex<BTreeMap<String, Vec<Sample>>>,
}

struct Sample {
    key: Key,
    /// A counter's value, or the bits of a gauge's.
    value: Arc<AtomicU64>,
}

impl Recording {
    /// Adds the recorded series to `scrape`. The exporter records a histogram as separate series, which are
    /// joined here.
    fn add_to(&self, scrape: &mut Scrape) {
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        for Series { name, kind, help, .. } in SERIES.iter().chain(HOST_SERIES) {
            let named = |suffix: &str| samples.get(&format!("{name}{suffix}")).into_iter().flatten();
            match kind {
                SeriesKind::Gauge => {
                    named("").for_each(|sample| scrape.gauge(name, help, &sample.labels(), sample.gauge()));
                }
                SeriesKind::Counter => named("")
                    .for_each(|sample| scrape.counter(name, help, &sample.labels(), sample.count() as f64)),
                SeriesKind::Histogram => {
                    let mut buckets = BTreeMap::<_, Vec<_>>::new();
                    for bucket in named("_bucket") {
                        let (labels, bound) = bucket.labels_and_bound();
                        buckets.entry(labels).or_default().push((bound, bucket.count()));
                    }
                    for sum in named("_sum") {
                        let labels = sum.labels();
                        let own = buckets.remove(&labels).unwrap_or_default();
                        scrape.histogram(name, help, &labels, &own, sum.gauge());
                    }
                }
            }
        }
    }

    fn register(&self, key: &Key) -> Arc<AtomicU64> {
        let value = Arc::<AtomicU64>::default();
        let mut samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        samples.entry(key.name().into()).or_default().push(Sample { key: key.clone(), value: value.clone() });
        value
    }
}

impl Sample {
    fn labels(&self) -> Vec<(&str, &str)> {
        self.key.labels().map(|label| (label.key(), label.value())).collect()
    }

    /// Splits the labels of a bucket into those of its histogram, and its upper bound.
    fn labels_and_bound(&self) -> (Vec<(&str, &str)>, f64) {
        let mut labels = self.labels();
        let bound = labels.pop().filter(|(name, _)| *name == "le").and_then(|(_, bound)| bound.parse().ok());
        (labels, bound.unwrap_or_else(|| panic!("the last label of {} must be a numeric `le`", self.key)))
    }

    fn count(&self) -> u64 {
        self.value.load(Ordering::Relaxed)
    }

    fn gauge(&self) -> f64 {
        f64::from_bits(self.count())
    }
}

impl Recorder for Recording {
    // The catalogues have the descriptions.
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.register(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.register(key))
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        // The exporter does not use the facade's histograms.
        Histogram::noop()
    }
}

#[cfg(test)]
mod tests {
    use metrics_facade::Label;

    use super::*;

    /// Records a histogram of two nodes with interleaved buckets. Returns its samples, without the
    /// histogram's name.
    fn scrape_with_bounds(bounds: [&'static str; 2]) -> Vec<String> {
        let name = SERIES.iter().find(|series| matches!(series.kind, SeriesKind::Histogram)).unwrap().name;
        let recording = Recording::default();
        let record = |suffix: &str, labels: &[(&'static str, &'static str)], value: u64| {
            let labels: Vec<_> = labels.iter().map(|(name, value)| Label::new(*name, *value)).collect();
            recording
                .register(&Key::from_parts(format!("{name}{suffix}"), labels))
                .store(value, Ordering::Relaxed);
        };
        for (bound, count) in bounds.into_iter().zip([1, 2]) {
            record("_bucket", &[("node", "1"), ("le", bound)], count);
            record("_bucket", &[("node", "2"), ("le", bound)], 10 * count);
        }
        record("_sum", &[("node", "1")], 1.5_f64.to_bits());
        record("_sum", &[("node", "2")], 15_f64.to_bits());
        let mut scrape = Scrape::default();
        recording.add_to(&mut scrape);
        scrape.encode().lines().filter_map(|line| Some(line.strip_prefix(name)?.to_owned())).collect()
    }

    #[test]
    fn each_histogram_gets_the_buckets_with_its_labels() {
        let expected = [
            r#"_bucket{node="1",le="0.5"} 1"#,
            r#"_bucket{node="1",le="+Inf"} 2"#,
            r#"_sum{node="1"} 1.5"#,
            r#"_count{node="1"} 2"#,
            r#"_bucket{node="2",le="0.5"} 10"#,
            r#"_bucket{node="2",le="+Inf"} 20"#,
            r#"_sum{node="2"} 15"#,
            r#"_count{node="2"} 20"#,
        ];
        assert_eq!(scrape_with_bounds(["0.5", "+Inf"]), expected);
    }

    #[test]
    fn bucket_with_invalid_bound_is_not_skipped() {
        let panic = std::panic::catch_unwind(|| scrape_with_bounds(["half", "+Inf"])).unwrap_err();
        assert!(panic.downcast_ref::<String>().unwrap().contains("must be a numeric `le`"));
    }
}
