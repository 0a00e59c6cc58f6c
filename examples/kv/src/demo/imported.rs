//! The expected state of the imported keys: the last acknowledged value of each, and the values in flight.

use std::collections::BTreeMap;

use super::check::{Fault, FaultKind};

/// A key and its value.
pub(super) type Line = (String, Vec<u8>);

/// The keys of all lines sent so far.
///
/// Batches are sent sequentially in a session, so each is applied exactly once despite retries.
#[derive(Debug, Default)]
pub(super) struct Imported {
    keys: BTreeMap<String, Values>,
    acknowledged: u64,
}

#[derive(Debug, Default)]
struct Values {
    /// The last value that was acknowledged.
    acknowledged: Option<Vec<u8>>,
    /// Values of unacknowledged batches, which may have been applied.
    possible: Vec<Vec<u8>>,
}

impl Imported {
    /// Records that a batch is in flight, and so may be applied.
    pub(super) fn sent(&mut self, batch: &[Line]) {
        for (key, value) in batch {
            let values = self.keys.entry(key.clone()).or_default();
            if !values.possible.contains(value) {
                values.possible.push(value.clone());
            }
        }
    }

    /// Records that a batch was acknowledged.
    pub(super) fn acknowledged(&mut self, batch: &[Line]) {
        for (key, value) in batch {
            let values = self.keys.entry(key.clone()).or_default();
            values.possible.retain(|possible| possible != value);
            values.acknowledged = Some(value.clone());
        }
        self.acknowledged += batch.len() as u64;
    }

    /// Whether a line with this key was sent.
    pub(super) fn contains(&self, key: &str) -> bool {
        self.keys.contains_key(key)
    }

    /// All keys, in order.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.keys.keys().map(String::as_str)
    }

    /// The number of acknowledged lines.
    pub(super) fn lines_acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Checks that `value` is allowed for `key`.
    pub(super) fn check_value(&self, key: &str, value: Option<&[u8]>) -> Result<(), Fault> {
        let fault = |kind, detail| Err(Fault { kind, key: key.to_owned(), detail });
        let Some(values) = self.keys.get(key) else { return Ok(()) };
        match (value, &values.acknowledged) {
            (None, None) => Ok(()),
            (None, Some(_)) => fault(FaultKind::Outdated, "the line was acknowledged, but is absent".into()),
            (Some(value), Some(acknowledged)) if value == acknowledged => Ok(()),
            (Some(value), _) if values.possible.iter().any(|possible| possible == value) => Ok(()),
            (Some(value), _) => {
                let found = String::from_utf8_lossy(&value[..value.len().min(80)]).into_owned();
                fault(FaultKind::Foreign, format!("differs from the imported value: {found:?}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(value: &str) -> Vec<Line> {
        vec![("k".into(), value.into())]
    }

    #[test]
    fn acknowledged_line_must_be_present() {
        let mut imported = Imported::default();
        imported.sent(&line("1"));
        assert_eq!(imported.check_value("k", None), Ok(()));
        assert_eq!(imported.check_value("k", Some(b"1")), Ok(()));
        imported.acknowledged(&line("1"));
        assert_eq!(imported.check_value("k", Some(b"1")), Ok(()));
        assert_eq!(imported.check_value("k", None).unwrap_err().kind, FaultKind::Outdated);
        assert_eq!(imported.check_value("k", Some(b"2")).unwrap_err().kind, FaultKind::Foreign);
        assert_eq!(imported.lines_acknowledged(), 1);
    }

    #[test]
    fn last_line_for_a_key_wins() {
        let mut imported = Imported::default();
        for value in ["1", "2"] {
            imported.sent(&line(value));
            imported.acknowledged(&line(value));
        }
        assert_eq!(imported.check_value("k", Some(b"2")), Ok(()));
        assert!(imported.check_value("k", Some(b"1")).is_err());

        let mut both = line("1");
        both.extend(line("2"));
        let mut imported = Imported::default();
        imported.sent(&both);
        imported.acknowledged(&both);
        assert_eq!(imported.check_value("k", Some(b"2")), Ok(()));
        assert!(imported.check_value("k", Some(b"1")).is_err());
    }
}
