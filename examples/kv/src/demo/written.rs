//! The expected state of the clients' keys: the last acknowledged value of each.
//!
//! Each key belongs to one client, which reads and writes it sequentially, so every response has exactly one
//! correct value. The nemesis checks concurrent operations on a key, with the test crate's checker.

use std::collections::BTreeMap;

use openconsensus_memstore::kv::TOLD_BYTES_MAX;

use super::check::{Fault, FaultKind};
use super::report::Tally;

/// The keys that the clients have written, and the wrong responses that they have received.
#[derive(Debug, Default)]
pub(super) struct Written {
    keys: BTreeMap<String, Key>,
    faults: Vec<Fault>,
    tally: Tally,
}

/// The n-th write of a key has version n. Version 0 is the absent key before any write.
#[derive(Debug, Default)]
struct Key {
    /// The version of the last write that was sent.
    sent: usize,
    /// The version of the last write that was acknowledged.
    acknowledged: usize,
    /// The value that this write left.
    value: Option<Vec<u8>>,
    /// Whether a write had an unknown outcome. That fails the demo, and leaves no value to expect.
    is_in_doubt: bool,
}

impl Written {
    /// Begins a write of `key`, and returns a value that no other write has.
    pub(super) fn begin_write(&mut self, key: &str) -> Vec<u8> {
        let state = self.key(key);
        state.sent += 1;
        value_of(key, state.sent)
    }

    /// The last acknowledged value of `key`.
    pub(super) fn value(&self, key: &str) -> Option<&[u8]> {
        self.keys.get(key)?.value.as_deref()
    }

    /// Checks the `previous` value in the response to a write of `value`, before its outcome is recorded.
    pub(super) fn check_previous(&mut self, key: &str, value: Option<&[u8]>, previous: Option<&[u8]>) {
        let Err(mut fault) = self.check_value(key, previous) else { return };
        if previous == value {
            fault.kind = FaultKind::Twice;
            fault.detail = "a write found its own result".into();
        }
        self.faults.push(fault);
    }

    /// Records that the write of `value`, or a delete, was acknowledged.
    pub(super) fn acknowledged(&mut self, key: &str, value: Option<Vec<u8>>) {
        self.tally.acknowledged += 1;
        let state = self.key(key);
        state.acknowledged = state.sent;
        state.value = value;
    }

    /// Records that a write was definitely not applied.
    pub(super) fn refused(&mut self) {
        self.tally.refused += 1;
    }

    /// Records that the outcome of a write is unknown.
    pub(super) fn unknown(&mut self, key: &str) {
        self.tally.unknown += 1;
        self.key(key).is_in_doubt = true;
    }

    /// Records and checks the result of a read.
    pub(super) fn read(&mut self, key: &str, value: Option<&[u8]>) {
        self.tally.reads += 1;
        if let Err(fault) = self.check_value(key, value) {
            self.faults.push(fault);
        }
    }

    /// Records a failed read.
    pub(super) fn read_failed(&mut self) {
        self.tally.reads_failed += 1;
    }

    /// Checks that `value` is the last acknowledged value of `key`.
    pub(super) fn check_value(&self, key: &str, value: Option<&[u8]>) -> Result<(), Fault> {
        let unwritten = Key::default();
        let state = self.keys.get(key).unwrap_or(&unwritten);
        if state.is_in_doubt || value == state.value.as_deref() {
            return Ok(());
        }
        let fault = |kind, detail| Err(Fault { kind, key: key.to_owned(), detail });
        let expected = format!("version {} was acknowledged", state.acknowledged);
        let Some(value) = value else {
            return fault(FaultKind::Outdated, format!("is absent, but {expected}"));
        };
        match version_of(key, value) {
            Some(version) if version < state.acknowledged => {
                fault(FaultKind::Outdated, format!("is at version {version}, but {expected}"))
            }
            Some(_) | None => {
                let found = String::from_utf8_lossy(&value[..value.len().min(80)]);
                fault(FaultKind::Foreign, format!("has a value that was never acknowledged: {found:?}"))
            }
        }
    }

    /// All keys, in order.
    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &str> {
        self.keys.keys().map(String::as_str)
    }

    /// The wrong responses under load.
    pub(super) fn faults(&self) -> &[Fault] {
        &self.faults
    }

    pub(super) fn tally(&self) -> Tally {
        self.tally
    }

    fn key(&mut self, key: &str) -> &mut Key {
        self.keys.entry(key.to_owned()).or_default()
    }
}

/// The value of `key` at `version`.
fn value_of(key: &str, version: usize) -> Vec<u8> {
    let mut value = format!("{key}@{version};").into_bytes();
    // The padding depends on the version, so that a mix of two values is detected.
    let padding = b'a' + (version % 26) as u8;
    // Short enough for a response to carry the previous value in full.
    let bytes = TOLD_BYTES_MAX - (version * 7) % 32;
    value.resize(value.len().max(bytes), padding);
    value
}

/// The inverse of [`value_of`].
fn version_of(key: &str, value: &[u8]) -> Option<usize> {
    let text = str::from_utf8(value).ok()?;
    let (number, _) = text.strip_prefix(key)?.strip_prefix('@')?.split_once(';')?;
    let version = number.parse().ok()?;
    (value_of(key, version) == value).then_some(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "~demo/00/000";

    fn put(written: &mut Written) -> Vec<u8> {
        let value = written.begin_write(KEY);
        written.acknowledged(KEY, Some(value.clone()));
        value
    }

    fn fault_kind(written: &Written, value: Option<&[u8]>) -> Option<FaultKind> {
        written.check_value(KEY, value).err().map(|fault| fault.kind)
    }

    #[test]
    fn only_the_last_acknowledged_write_may_be_visible() {
        let mut written = Written::default();
        let (first, second) = (put(&mut written), put(&mut written));
        assert_eq!(fault_kind(&written, Some(&second)), None);
        assert_eq!(fault_kind(&written, None), Some(FaultKind::Outdated));
        assert_eq!(
            written.check_value(KEY, Some(&first)).unwrap_err().to_string(),
            "~demo/00/000: is at version 1, but version 2 was acknowledged (outdated)"
        );

        written.begin_write(KEY);
        written.acknowledged(KEY, None);
        assert_eq!(fault_kind(&written, None), None);
        assert_eq!(fault_kind(&written, Some(&second)), Some(FaultKind::Outdated));
    }

    #[test]
    fn rejected_corrupt_and_unwritten_values_are_faults() {
        let mut written = Written::default();
        assert_eq!(fault_kind(&written, None), None);
        assert_eq!(fault_kind(&written, Some(b"x")), Some(FaultKind::Foreign));

        let mut corrupt = put(&mut written);
        *corrupt.last_mut().unwrap() ^= 1;
        let rejected = written.begin_write(KEY);
        written.refused();
        for value in [rejected, corrupt, value_of(KEY, 3), value_of("other", 1)] {
            assert_eq!(fault_kind(&written, Some(&value)), Some(FaultKind::Foreign));
        }
    }

    #[test]
    fn previous_value_reveals_lost_and_repeated_writes() {
        let mut written = Written::default();
        let first = put(&mut written);
        let second = written.begin_write(KEY);
        for previous in [Some(&first[..]), None, Some(&second[..])] {
            written.check_previous(KEY, Some(&second), previous);
        }
        let kinds: Vec<_> = written.faults().iter().map(|fault| fault.kind).collect();
        assert_eq!(kinds, [FaultKind::Outdated, FaultKind::Twice]);
    }

    #[test]
    fn write_in_doubt_is_counted_and_not_reported_as_lost() {
        let mut written = Written::default();
        let first = put(&mut written);
        let second = written.begin_write(KEY);
        written.unknown(KEY);
        assert_eq!(fault_kind(&written, Some(&first)), None);
        assert_eq!(fault_kind(&written, Some(&second)), None);
        assert_eq!(written.tally(), Tally { acknowledged: 1, unknown: 1, ..Tally::default() });
    }
}
