//! `Samples`: values of the application's types, for the suites to use.

mod messages;
mod values;

use openconsensus::wire::SessionCommand;
use openconsensus::{
    Entries, Entry, Index, LogId, Membership, Payload, SessionId, SessionWrite, Term, TypeConfig,
};
use openconsensus_memstore::kv::{Command, Kv};

pub(super) use values::{BOUNDARIES, SHAPES, Scale, Values, hard_states, snapshot_metas, time, zero_id};

/// Generates sample values of an application's types. It must be deterministic.
pub trait Samples<C: TypeConfig> {
    /// A command that is unique to `number`, of about `bytes` bytes by [`TypeConfig::command_bytes`]; minimal
    /// for 0.
    ///
    /// The state must reveal which commands were applied and in which order, for example by overwriting a few
    /// keys.
    fn command(&self, number: u64, bytes: usize) -> C::Command;

    /// The id of node `number`.
    ///
    /// The suites use the numbers 1 to 7. They also use 0 and the largest ones, up to `u64::MAX`, where those
    /// give distinct ids without a panic. So panic for an id that your application reserves. If your ids have
    /// a smaller range than their type, map `number` into it.
    fn node_id(&self, number: u64) -> C::NodeId;

    /// The address of node `number`. The suites never connect to it.
    fn node(&self, number: u64) -> C::Node;
}

/// Values for the key-value store of `openconsensus-memstore`.
#[derive(Clone, Copy, Debug, Default)]
pub struct KvSamples;

/// The number of distinct keys that the sample commands write.
const KEYS: u64 = 13;

impl Samples<Kv> for KvSamples {
    fn command(&self, number: u64, bytes: usize) -> Command {
        let key = format!("key {}", number % KEYS);
        let prefix = number.to_le_bytes();
        // Without optimization, this is much faster than `resize`.
        let mut value = vec![number as u8; bytes.max(prefix.len())];
        value[..prefix.len()].copy_from_slice(&prefix);
        match number % 7 {
            3 => Command::Batch(vec![
                Command::Put { key, value },
                Command::Delete { key: format!("key {}", (number + 1) % KEYS) },
            ]),
            // This succeeds only if the key is absent, so the state shows whether earlier commands were
            // applied.
            5 => Command::CompareAndSet { key, expected: None, value: Some(value) },
            _ => Command::Put { key, value },
        }
    }

    fn node_id(&self, number: u64) -> u64 {
        number
    }

    fn node(&self, number: u64) -> String {
        format!("node-{number}:7000")
    }
}

/// A command number that is unique to the entry at `term` and `index`.
fn number(term: Term, index: Index) -> u64 {
    index + 1_000_003 * (term - 1)
}

/// Entries of `term` at `range`, each with a small, unique command.
pub(super) fn commands<C: TypeConfig>(
    samples: &impl Samples<C>,
    term: Term,
    range: std::ops::Range<Index>,
) -> Entries<C> {
    commands_of(samples, term, range, 0)
}

/// As [`commands`], with commands of about `bytes` bytes.
pub(super) fn commands_of<C: TypeConfig>(
    samples: &impl Samples<C>,
    term: Term,
    range: std::ops::Range<Index>,
    bytes: usize,
) -> Entries<C> {
    let entry = |index| Entry {
        log_id: LogId::new(term, index),
        time: time(index),
        payload: Payload::Command(samples.command(number(term, index), bytes)),
    };
    range.map(entry).collect::<Vec<_>>().into()
}

/// Entries of `term` at `range`, of every kind: plain commands, session commands, blanks and memberships.
pub(super) fn mixed<C: TypeConfig>(
    samples: &impl Samples<C>,
    term: Term,
    range: std::ops::Range<Index>,
) -> Entries<C> {
    let payload = |index| match index % 9 {
        1 => Payload::Blank,
        4 => Payload::Membership(membership(samples, index)),
        7 => {
            let session = SessionId { after: index - 1, random: u64::MAX - index };
            let write = SessionWrite { session, number: index, oldest_open: index / 2 };
            let command = samples.command(number(term, index), 0);
            Payload::InSession(Box::new(SessionCommand { write, command }))
        }
        _ => Payload::Command(samples.command(number(term, index), 0)),
    };
    let entry = |index| Entry { log_id: LogId::new(term, index), time: time(index), payload: payload(index) };
    range.map(entry).collect::<Vec<_>>().into()
}

/// A membership whose shape varies with `number`. All belong to one cluster.
pub(super) fn membership<C: TypeConfig>(samples: &impl Samples<C>, number: u64) -> Membership<C> {
    Values::new(samples, Scale::Small).membership(number)
}
