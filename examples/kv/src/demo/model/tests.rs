//! Tests which reads the model allows, and which faults it detects.

use super::*;

const KEY: &str = "~demo/00/000";

fn put(model: &mut Model) -> Attempt {
    model.begin_write(KEY, Change::Put)
}

fn acknowledge(model: &mut Model, attempt: &Attempt) {
    let previous = attempt.expected.clone();
    model.acknowledged(attempt, previous.as_deref());
}

fn read(model: &mut Model, value: Option<&[u8]>) {
    let pending = model.begin_read(KEY);
    model.finish_read(&pending, value);
}

fn fault_kinds(model: &Model) -> Vec<FaultKind> {
    model.faults().iter().map(|fault| fault.kind).collect()
}

#[test]
fn acknowledged_write_must_be_visible() {
    let mut model = Model::default();
    let first = put(&mut model);
    acknowledge(&mut model, &first);
    assert_eq!(model.check_value(KEY, first.value.as_deref()), Ok(()));
    assert_eq!(model.check_value(KEY, None).unwrap_err().kind, FaultKind::Outdated);

    let second = put(&mut model);
    acknowledge(&mut model, &second);
    let fault = model.check_value(KEY, first.value.as_deref()).unwrap_err();
    assert_eq!(fault.to_string(), "~demo/00/000: is at version 1, but version 2 was applied (outdated)");
    assert_eq!(model.check_value(KEY, second.value.as_deref()), Ok(()));
    assert_eq!(model.tally(), Tally { acknowledged: 2, ..Tally::default() });
}

#[test]
fn unknown_put_allows_both_states_and_blocks_its_key() {
    let mut model = Model::default();
    let first = put(&mut model);
    acknowledge(&mut model, &first);
    let second = put(&mut model);
    assert!(!model.is_writable(KEY));
    model.unknown(&second);
    assert!(!model.is_writable(KEY));
    assert_eq!(model.check_value(KEY, first.value.as_deref()), Ok(()));
    assert_eq!(model.check_value(KEY, second.value.as_deref()), Ok(()));
    assert_eq!(model.check_value(KEY, None).unwrap_err().kind, FaultKind::Outdated);

    // A read has observed the write, so the older value is stale and nothing is still in flight.
    read(&mut model, second.value.as_deref());
    assert!(model.is_writable(KEY));
    assert_eq!(model.check_value(KEY, first.value.as_deref()).unwrap_err().kind, FaultKind::Outdated);
    assert!(model.faults().is_empty());
}

#[test]
fn read_is_checked_against_floor_at_its_start() {
    let mut model = Model::default();
    let first = put(&mut model);
    let early = model.begin_read(KEY);
    acknowledge(&mut model, &first);
    let second = put(&mut model);
    acknowledge(&mut model, &second);
    // It began before the first write was acknowledged: all three states are legal.
    for value in [None, first.value.as_deref(), second.value.as_deref()] {
        model.finish_read(&early, value);
    }
    assert!(model.faults().is_empty());

    read(&mut model, first.value.as_deref());
    assert_eq!(fault_kinds(&model), [FaultKind::Outdated]);
    assert_eq!(model.tally().reads, 4);
}

#[test]
fn reads_are_monotonic() {
    let mut model = Model::default();
    let write = put(&mut model);
    read(&mut model, write.value.as_deref());
    read(&mut model, None);
    assert_eq!(fault_kinds(&model), [FaultKind::Outdated]);
}

#[test]
fn deleted_key_is_absent_until_rewritten() {
    let mut model = Model::default();
    let first = put(&mut model);
    acknowledge(&mut model, &first);
    let delete = model.begin_write(KEY, Change::Delete);
    assert_eq!(delete.value, None);
    model.acknowledged(&delete, first.value.as_deref());
    assert_eq!(model.check_value(KEY, None), Ok(()));
    assert_eq!(model.check_value(KEY, first.value.as_deref()).unwrap_err().kind, FaultKind::Outdated);

    let third = put(&mut model);
    model.acknowledged(&third, None);
    assert_eq!(model.check_value(KEY, None).unwrap_err().kind, FaultKind::Outdated);
    assert!(model.faults().is_empty());
}

#[test]
fn at_most_one_unknown_cas_is_applied() {
    let mut model = Model::default();
    let first = model.begin_write(KEY, Change::Replace);
    assert_eq!(first.expected, None);
    acknowledge(&mut model, &first);
    let second = model.begin_write(KEY, Change::Replace);
    assert_eq!(second.expected, first.value);
    model.unknown(&second);
    assert!(model.is_writable(KEY));
    let third = model.begin_write(KEY, Change::Replace);
    assert_eq!(third.expected, first.value);
    model.unknown(&third);
    for attempt in [&first, &second, &third] {
        assert_eq!(model.check_value(KEY, attempt.value.as_deref()), Ok(()));
    }

    read(&mut model, second.value.as_deref());
    assert_eq!(model.check_value(KEY, second.value.as_deref()), Ok(()));
    assert_eq!(model.check_value(KEY, third.value.as_deref()).unwrap_err().kind, FaultKind::Refused);
    assert_eq!(model.check_value(KEY, first.value.as_deref()).unwrap_err().kind, FaultKind::Outdated);
}

#[test]
fn failed_cas_resolves_earlier_unknown_cas() {
    let mut model = Model::default();
    let first = model.begin_write(KEY, Change::Replace);
    model.unknown(&first);
    let second = model.begin_write(KEY, Change::Replace);
    model.not_replaced(&second, first.value.as_deref());
    assert_eq!(model.check_value(KEY, first.value.as_deref()), Ok(()));
    assert_eq!(model.check_value(KEY, None).unwrap_err().kind, FaultKind::Outdated);
    assert_eq!(model.begin_write(KEY, Change::Replace).expected, first.value);
    assert!(model.faults().is_empty());
}

#[test]
fn cas_with_overwritten_expected_value_is_not_applied() {
    let mut model = Model::default();
    let first = model.begin_write(KEY, Change::Replace);
    model.unknown(&first);
    let second = model.begin_write(KEY, Change::Replace);
    read(&mut model, first.value.as_deref());
    model.unknown(&second);
    assert_eq!(model.check_value(KEY, second.value.as_deref()).unwrap_err().kind, FaultKind::Refused);
}

#[test]
fn visible_rejected_write_is_a_fault() {
    let mut model = Model::default();
    let write = put(&mut model);
    model.refused(&write);
    assert_eq!(model.check_value(KEY, None), Ok(()));
    read(&mut model, write.value.as_deref());
    assert_eq!(fault_kinds(&model), [FaultKind::Refused]);

    let mut model = Model::default();
    let write = put(&mut model);
    read(&mut model, write.value.as_deref());
    model.refused(&write);
    assert_eq!(fault_kinds(&model), [FaultKind::Refused]);
}

#[test]
fn detects_write_applied_twice() {
    let mut model = Model::default();
    let write = put(&mut model);
    model.acknowledged(&write, write.value.as_deref());
    assert_eq!(fault_kinds(&model), [FaultKind::Twice]);
}

#[test]
fn stale_previous_value_reveals_lost_write() {
    let mut model = Model::default();
    let first = put(&mut model);
    acknowledge(&mut model, &first);
    let second = put(&mut model);
    model.acknowledged(&second, None);
    assert_eq!(fault_kinds(&model), [FaultKind::Outdated]);
}

#[test]
fn unwritten_value_is_a_fault() {
    let mut model = Model::default();
    let write = put(&mut model);
    acknowledge(&mut model, &write);
    let mut corrupt = write.value.clone().unwrap();
    *corrupt.last_mut().unwrap() ^= 1;
    for foreign in [corrupt, b"something else".to_vec(), value_of(KEY, 2), value_of("other", 1)] {
        assert_eq!(model.check_value(KEY, Some(&foreign)).unwrap_err().kind, FaultKind::Foreign);
    }
    assert_eq!(model.check_value("never written", None), Ok(()));
    assert_eq!(model.check_value("never written", Some(b"x")).unwrap_err().kind, FaultKind::Foreign);
}

#[test]
fn tracks_recently_written_keys() {
    let mut model = Model::default();
    for number in 0..RECENT_KEYS + 2 {
        let write = model.begin_write(&number.to_string(), Change::Put);
        model.acknowledged(&write, None);
    }
    let write = model.begin_write("refused", Change::Put);
    model.refused(&write);
    let expected: Vec<String> = (2..RECENT_KEYS + 2).map(|number| number.to_string()).collect();
    assert!(model.recent().iter().eq(&expected), "{:?}", model.recent());
}
