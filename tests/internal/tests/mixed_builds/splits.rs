//! The schema version and session expiry that a split-off group inherits.

use std::io;
use std::time::Duration;

use openconsensus::{
    AppliedState, ApplyBatch, Entry, LogId, Payload, PostcardCodec, SessionId, SessionRow, SessionWrite,
    Sessions, WriteError,
};

use super::builds::{AnyApp, App, Command, Wire};

/// Applies one command per version in batches of `batch_len`, and returns the session rows of a group that
/// splits off at index `at`.
fn split_off_rows(versions: &[u32], batch_len: usize, at: u64) -> Vec<SessionRow> {
    let entry = |(index, &version)| {
        let command = Command { version, id: (index, 0), submitted: Duration::ZERO };
        Entry::<Wire>::new(LogId::new(1, index), Payload::Command(command))
    };
    let entries: Vec<_> = (1..).zip(versions).map(entry).collect();
    let (mut applied, mut sessions) = (AppliedState::default(), Sessions::default());
    for entries in entries.chunks(batch_len) {
        let batch = ApplyBatch::in_sessions(&applied, entries.to_vec().into(), &mut sessions);
        if let Some(split) = batch.entries().at(at) {
            return batch.split_off_rows(split.stamp());
        }
        applied = batch.applied_state().clone();
    }
    panic!("the log lacks entry {at}");
}

fn load<C: AnyApp>(rows: &[SessionRow]) -> io::Result<Sessions<C>> {
    Sessions::load::<PostcardCodec>(rows.iter().map(|row| Ok((row.key, row.value.clone().unwrap().into()))))
}

#[test]
fn split_inherits_version_at_its_entry_regardless_of_batching() {
    for batch_len in 1..=4 {
        for at in 1..=4 {
            let rows = split_off_rows(&[1, 2, 1, 1], batch_len, at);
            assert_eq!(load::<App<1, 1>>(&rows).is_ok(), at < 2, "entry {at}, batches of {batch_len}");
            load::<Wire>(&rows).unwrap();
        }
    }
}

#[test]
fn split_expires_only_earlier_sessions_in_new_group() {
    let sessions = load::<Wire>(&split_off_rows(&[1, 1, 1], 3, 2)).unwrap();
    let write = |after| SessionWrite { session: SessionId { after, random: 9 }, number: 1, oldest_open: 1 };
    assert_eq!(sessions.recall(&write(1)), Err(WriteError::SessionOver));
    assert_eq!(sessions.recall(&write(2)), Ok(None));
}
