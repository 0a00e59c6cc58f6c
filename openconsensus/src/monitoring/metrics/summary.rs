//! The serde form of a `Histogram`: its count, sum, maximum and four quantiles.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::histogram::Histogram;

const QUANTILES: [f64; 4] = [0.5, 0.9, 0.99, 0.999];

#[derive(Serialize, Deserialize)]
#[serde(rename = "Histogram")]
struct Summary {
    count: u64,
    sum: u64,
    p50: u64,
    p90: u64,
    p99: u64,
    p999: u64,
    max: u64,
}

/// Serialized as `count`, `sum`, `p50`, `p90`, `p99`, `p999` and `max`.
impl Serialize for Histogram {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let [p50, p90, p99, p999] = QUANTILES.map(|q| self.quantile(q));
        Summary { count: self.count(), sum: self.sum(), p50, p90, p99, p999, max: self.max() }
            .serialize(serializer)
    }
}

/// The count, sum, maximum and the four serialized quantiles are those of the original. Any other quantile is
/// that of the next higher one.
impl<'de> Deserialize<'de> for Histogram {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Summary { count, sum, p50, p90, p99, p999, max } = Summary::deserialize(deserializer)?;
        let values = [p50, p90, p99, p999, max];
        if !values.is_sorted() {
            return Err(D::Error::custom("the quantiles and the maximum of a histogram must ascend"));
        }
        let mut histogram = Self::default();
        let ranks = QUANTILES.map(|q| Self::rank(q, count).min(count)).into_iter().chain([count]);
        for (value, rank) in values.into_iter().zip(ranks) {
            histogram.record_many(value, rank - histogram.count());
        }
        Ok(histogram.with_totals(sum, max))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::types::mixed;

    #[test]
    fn a_deserialized_histogram_has_the_same_summary() {
        for count in [0, 1, 2, 9, 10, 11, 150, 999, 1000, 5000] {
            let mut histogram = Histogram::default();
            (0..count).for_each(|n| histogram.record(mixed(n) >> (20 + n % 44)));
            let read: Histogram = serde_json::from_value(json!(histogram)).unwrap();
            assert_eq!(json!(read), json!(histogram));
        }
    }

    #[test]
    fn an_impossible_summary_is_rejected_and_a_huge_one_is_not() {
        let read = |count: u64, p50: u64| {
            let summary =
                json!({ "count": count, "sum": 9, "p50": p50, "p90": 5, "p99": 5, "p999": 5, "max": 5 });
            serde_json::from_value::<Histogram>(summary)
        };
        assert!(read(3, 6).is_err());
        assert_eq!(read(u64::MAX, 4).unwrap().p50(), 4);
    }
}
