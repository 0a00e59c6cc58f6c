//! `Recording`: a `metrics` recorder that captures one pass of the library's exporter for a scrape.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};

use cli_common::metrics::Scrape;
use metrics_facade::atomics::AtomicU64;
use metrics_facade::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use openconsensus::export::{SERIES, Series, SeriesKind};

/// The exporter sets every series once per pass, to an absolute value, so nothing is kept between scrapes.
#[derive(Default)]
pub(super) struct Recording {
    samples: Mutex<BTreeMap<String, Vec<Sample>>>,
}

struct Sample {
    key: Key,
    /// A counter's value, or the bits of a gauge's.
    value: Arc<AtomicU64>,
}

impl Recording {
    /// Adds the recorded series to `scrape`. The exporter records a histogram as separate series, which are joined here.
    pub(super) fn add_to(&self, scrape: &mut Scrape) {
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        for Series { name, kind, help, .. } in SERIES {
            let named = |suffix: &str| samples.get(&format!("{name}{suffix}")).into_iter().flatten();
            match kind {
                SeriesKind::Gauge => {
                    named("").for_each(|sample| scrape.gauge(name, help, &sample.labels(), sample.gauge()));
                }
                SeriesKind::Counter => named("")
                    .for_each(|sample| scrape.counter(name, help, &sample.labels(), sample.count() as f64)),
                SeriesKind::Histogram => {
                    for sum in named("_sum") {
                        let labels = sum.labels();
                        let buckets = named("_bucket").filter_map(|bucket| match &bucket.labels()[..] {
                            [own @ .., ("le", bound)] if own == labels => {
                                Some((bound.parse().ok()?, bucket.count()))
                            }
                            _ => None,
                        });
                        scrape.histogram(name, help, &labels, &buckets.collect::<Vec<_>>(), sum.gauge());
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

    fn count(&self) -> u64 {
        self.value.load(Ordering::Relaxed)
    }

    fn gauge(&self) -> f64 {
        f64::from_bits(self.count())
    }
}

impl Recorder for Recording {
    // `SERIES` has the descriptions.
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
