//! Tests of the byte limit.

use bytes::{Buf, Bytes};

use super::*;
use crate::codec::EntryCodec;
use crate::engine::Rng;
use crate::entries::Entries;
use crate::storage::{AppliedState, ApplyBatch};
use crate::testing::{Plain, U64};
use crate::types::{CodecError, Entry, Index, LogId, Payload, SessionCommand, SessionId};

/// Encodes a response in as many bytes as it says, and at least eight.
struct Padded;

impl EntryCodec<U64> for Padded {
    const NAME: &'static str = "padded/1";

    fn encode_command(command: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Plain::encode_command(command, out)
    }

    fn decode_command(bytes: Bytes) -> Result<u64, CodecError> {
        Plain::decode_command(bytes)
    }

    fn encode_response(response: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        out.extend_from_slice(&response.to_le_bytes());
        out.extend_from_slice(&vec![0; response.saturating_sub(8) as usize]);
        Ok(())
    }

    fn decode_response(mut bytes: Bytes) -> Result<u64, CodecError> {
        Ok(bytes.get_u64_le())
    }

    fn encode_node_id(id: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Plain::encode_node_id(id, out)
    }

    fn decode_node_id(bytes: Bytes) -> Result<u64, CodecError> {
        Plain::decode_node_id(bytes)
    }
}

/// A state machine that responds with the command.
#[derive(Default)]
struct Node {
    applied: AppliedState<U64>,
    sessions: Sessions<U64>,
    rows: BTreeMap<[u8; 24], Bytes>,
    executed: Vec<Index>,
}

impl Node {
    fn apply<K: EntryCodec<U64>>(&mut self, entries: Entries<U64>) -> Vec<Option<u64>> {
        let batch = ApplyBatch::in_sessions(&self.applied, entries, &mut self.sessions);
        self.executed.extend(batch.commands().map(|(at, _)| at.log_id.index));
        let responses: Vec<_> = batch.commands().map(|(_, command)| *command).collect();
        let rows = batch.session_rows::<K>(&responses).unwrap();
        assert!(rows == batch.session_rows::<K>(&responses).unwrap());
        for row in rows {
            self.rows.remove(&row.key);
            self.rows.extend(row.value.map(|value| (row.key, value.into())));
        }
        self.applied = batch.applied_state().clone();
        self.sessions.outcomes(&batch, responses)
    }

    fn write(&mut self, random: u64, number: u64, bytes: u64) -> Option<u64> {
        let write = SessionWrite { session: SessionId { after: 0, random }, number, oldest_open: 1 };
        let index = self.applied.last_applied.index + 1;
        self.apply::<Padded>(vec![entry(index, index, write, bytes)].into())[0]
    }

    fn restart(&mut self) {
        self.sessions = Sessions::load::<Padded>(self.rows.clone().into_iter().map(Ok)).unwrap();
    }

    fn large_bytes(&self) -> usize {
        let blocks = self.rows.iter().filter(|(key, _)| **key != [0; 24]);
        let sizes = blocks.flat_map(|(_, row)| slots(row)).filter_map(|(_, response)| Some(response?.len()));
        sizes.filter(|bytes| SMALL_BYTES_MAX < *bytes).sum()
    }
}

fn entry(index: Index, ms: u64, write: SessionWrite, command: u64) -> Entry<U64> {
    let payload = Payload::InSession(Box::new(SessionCommand { write, command }));
    Entry { log_id: LogId::new(1, index), time: LogTime::from_millis(ms), payload }
}

#[test]
fn oldest_large_response_is_discarded_and_its_write_stays_deduplicated() {
    let mut node = Node::default();
    let writes = [(9, 1, 256), (9, 2, 257), (2, 1, 4096), (3, 1, 4096), (4, 1, 8193)];
    for (session, number, bytes) in writes {
        assert_eq!(node.write(session, number, bytes), Some(bytes));
    }
    for _ in 0..2 {
        let retries = writes.map(|(session, number, bytes)| node.write(session, number, bytes));
        assert_eq!(retries, [Some(256), None, Some(4096), Some(4096), None]);
        node.restart();
    }
    assert_eq!(node.executed.len(), writes.len());
    assert_eq!(node.write(9, 3, 300), Some(300), "the session continues");
}

#[test]
fn table_from_before_the_limit_loads_whole_and_shrinks_at_the_next_write() {
    let row = |format, numbers: &[u64], padding| {
        let numbers = numbers.iter().flat_map(|number| number.to_le_bytes());
        Bytes::from_iter([format].into_iter().chain(numbers).chain(vec![0; padding]))
    };
    let mut node = Node::default();
    (1..=3).for_each(|session| _ = node.write(session, 1, 8));
    node.rows.values_mut().for_each(|value| *value = row(1, &[0, 1, 1, 4000, 4000], 3992));
    node.restart();
    assert_eq!(node.write(1, 1, 4000), Some(4000));
    node.write(4, 1, 8);
    assert_eq!(node.large_bytes(), 8000);
    assert_eq!(node.rows.values().next(), Some(&row(2, &[0, 1, 1, u64::MAX], 0)));
}

/// With `Plain`, no response is large, as on a release without the limit.
#[test]
fn limit_depends_on_no_batch_or_restart_and_changes_no_decision() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let log = random_log(&mut rng);
        let [mut single, mut batched, mut unlimited] = [(); 3].map(|()| Node::default());
        while batched.applied.last_applied != log.last().unwrap() {
            let start = batched.applied.last_applied.index + 1;
            let end = log.range().end.min(start + rng.between(1, 40));
            for index in start..end {
                single.apply::<Padded>(log.slice(index..index + 1));
                assert!(single.large_bytes() <= LARGE_BYTES_MAX, "seed {seed}");
            }
            batched.apply::<Padded>(log.slice(start..end));
            if rng.between(0, 2) == 0 {
                batched.restart();
            }
            assert!(single.rows == batched.rows && single.sessions == batched.sessions, "seed {seed}");
            assert!(single.sessions.large == batched.sessions.large, "seed {seed}");
        }
        unlimited.apply::<Plain>(log);
        assert!(
            single.executed == unlimited.executed && batched.executed == unlimited.executed,
            "seed {seed}"
        );
    }
}

#[test]
fn shared_table_decides_alike_and_gives_the_same_rows() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let (log, mut node) = (random_log(&mut rng), Node::default());
        let shared = crate::session::SharedSessions::new::<Padded>();
        let mut sessions = shared.offer(Sessions::default()).accept_offer();
        while node.applied.last_applied != log.last().unwrap() {
            let (before, start) = (node.applied.clone(), node.applied.last_applied.index + 1);
            let entries = log.slice(start..start + rng.between(1, 40));
            node.executed.clear();
            let expected = node.apply::<Padded>(entries.clone());

            let mut batch = ApplyBatch::in_sessions(&before, entries, &mut sessions);
            let (are_rows_taken, ahead) = (batch.probe_session_rows(), shared.copy_at(&before).unwrap_err());
            for batch in [&batch, &*ahead] {
                assert!(batch.commands().map(|(at, _)| at.log_id.index).eq(node.executed.iter().copied()));
            }
            let responses: Vec<_> = batch.commands().map(|(_, command)| *command).collect();
            assert_eq!(batch.session_rows::<Padded>(&responses).unwrap(), []);
            assert!(shared.copy().is_none() && !are_rows_taken.load(std::sync::atomic::Ordering::Relaxed));
            assert!(shared.record(&ahead, &responses) && shared.record(&batch, &responses));
            assert!(shared.copy().unwrap().rows() == node.rows, "seed {seed}");

            // Only a retry may lack a response, which the same batch has discarded.
            let outcomes = batch.entries().iter().zip(sessions.outcomes(&batch, responses)).zip(expected);
            for ((entry, outcome), expected) in outcomes {
                let Payload::InSession(retry) = &entry.payload else { unreachable!() };
                let is_discarded = !node.executed.contains(&entry.log_id.index)
                    && outcome.is_none()
                    && node.sessions.recall(&retry.write).is_err();
                assert!(outcome == expected || is_discarded, "seed {seed}");
                assert_eq!(sessions.recall(&retry.write), node.sessions.recall(&retry.write));
            }
            if rng.between(0, 4) == 0 {
                node.restart();
                sessions = shared.offer(node.sessions.clone()).accept_offer();
            }
        }
    }
}

/// Writes of all sizes, which are retried, reordered, released and left to expire.
fn random_log(rng: &mut Rng) -> Entries<U64> {
    let (mut latest, mut ms) = (BTreeMap::<SessionId, u64>::new(), 0);
    let entries = (1..=300).map(|index| {
        ms += if rng.between(0, 100) == 0 { 3_000_000 } else { rng.between(0, 2) };
        let session = SessionId { after: (index - 1) / 100 * 100, random: rng.between(0, 4) };
        let last = latest.entry(session).or_insert(8);
        *last += rng.between(0, 4);
        let number = *last - rng.between(0, 4);
        let write = SessionWrite { session, number, oldest_open: rng.between(1, number + 4) };
        let bytes_max = [300, 300, 2000, 2000, 9000][rng.between(0, 5) as usize];
        entry(index, ms, write, rng.between(8, bytes_max))
    });
    entries.collect::<Vec<_>>().into()
}
