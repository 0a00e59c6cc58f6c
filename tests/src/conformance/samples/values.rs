//! `Values`: fills every field of the library's stored types.
//!
//! No constructor here uses `..` or a default, so a new field does not compile until it has a value.

use std::array;
use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use openconsensus::unstable::MembershipFields;
use openconsensus::wire::SessionCommand;
use openconsensus::{
    ClusterId, Entries, Entry, HardState, Index, LogId, LogTime, Membership, MembershipAt, Payload,
    SessionId, SessionWrite, SnapshotMeta, StoreId, TypeConfig,
};

use super::Samples;
use crate::panics::catch;

/// The highest term or index that a node accepts.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// The number of distinct node ids in the samples.
const NODES: usize = 7;

/// The number of shapes that [`Values::membership`] cycles through.
pub(in crate::conformance) const SHAPES: u64 = 5;

/// The indexes at which a representation gives out: six digits, `i32`, `u32`, `f64`, any text below 19
/// digits, and `i64`.
pub(in crate::conformance) const BOUNDARIES: [Index; 6] =
    [1_000_000, 1 << 31, 1 << 32, 1 << 53, 1_000_000_000_000_000_000, NUMBER_MAX - 100];

/// The magnitude of generated numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::conformance) enum Scale {
    /// Each differs from the others, and needs all of its bits.
    Large,
    /// Terms, indexes and node ids are those of a young cluster. One node has id 0.
    Small,
    /// Zero, which an encoding may confuse with an absent value.
    Zero,
    /// The maximum, which some messages use as a marker.
    Max,
}

impl Scale {
    pub(in crate::conformance) const ALL: [Self; 4] = [Self::Large, Self::Small, Self::Zero, Self::Max];
}

/// A deterministic source of values of one scale.
pub(in crate::conformance) struct Values<'a, C: TypeConfig> {
    samples: &'a dyn Samples<C>,
    pub(super) scale: Scale,
    pub(in crate::conformance) ids: [C::NodeId; NODES],
    random: Rng,
}

impl<'a, C: TypeConfig> Values<'a, C> {
    pub(in crate::conformance) fn new(samples: &'a dyn Samples<C>, scale: Scale) -> Self {
        let large = matches!(scale, Scale::Large | Scale::Max).then(|| largest_ids(samples)).flatten();
        let mut ids = large.unwrap_or_else(|| array::from_fn(|at| samples.node_id(1 + at as u64)));
        if matches!(scale, Scale::Small | Scale::Zero) {
            // The second id is the one in optional fields.
            ids[1] = zero_id(samples).unwrap_or(ids[1]);
        }
        Self { samples, scale, ids, random: Rng::with_seed(scale as u64) }
    }

    /// A term, index, size or duration.
    pub(super) fn number(&mut self) -> u64 {
        match self.scale {
            Scale::Large => self.random.u64(NUMBER_MAX / 2..NUMBER_MAX) | 1,
            Scale::Small => self.random.u64(1..1000),
            Scale::Zero => 0,
            Scale::Max => NUMBER_MAX,
        }
    }

    /// A random id or a checksum.
    pub(in crate::conformance) fn bits(&mut self) -> u64 {
        match self.scale {
            Scale::Large => self.random.u64(..) | 1 << 63 | 1,
            Scale::Small => self.random.u64(1..NUMBER_MAX),
            Scale::Zero => 0,
            Scale::Max => u64::MAX,
        }
    }

    pub(super) fn wide_bits(&mut self) -> u128 {
        u128::from(self.bits()) << 64 | u128::from(self.bits())
    }

    pub(super) fn cluster(&mut self) -> ClusterId {
        ClusterId::new(self.wide_bits())
    }

    pub(super) fn store(&mut self) -> StoreId {
        StoreId::new(self.wide_bits())
    }

    pub(super) fn log_id(&mut self) -> LogId {
        LogId { term: self.number(), index: self.number() }
    }

    pub(super) fn id_set(&self, positions: &[usize]) -> BTreeSet<C::NodeId> {
        positions.iter().map(|at| self.ids[*at]).collect()
    }

    /// The first `count` nodes. Their addresses move with `shift`.
    pub(super) fn nodes(&self, count: usize, shift: usize) -> BTreeMap<C::NodeId, C::Node> {
        (0..count).map(|at| (self.ids[at], self.samples.node(1 + ((at + shift) % NODES) as u64))).collect()
    }

    /// A membership as a leader makes them. Over consecutive shapes, each field is set, changed and cleared.
    pub(in crate::conformance) fn membership(&mut self, shape: u64) -> Membership<C> {
        let longest = "Zone-0_a.b:c/d-1".repeat(4);
        let shape = (shape % SHAPES) as usize;
        let (members, voters, zones): (_, [&[usize]; 4], Option<(&[&str], _)>) = match shape {
            // A joint change with a learner, in two zones.
            0 => (6, [&[0, 1, 4], &[0, 2, 3], &[2, 3], &[]], Some((&["east", "west"], 2))),
            // Two voters await their replacements, in three zones.
            1 => (7, [&[0, 5, 6], &[], &[5, 6], &[0, 1, 2]], Some((&["west", &longest, "north"], 3))),
            // A joint change that demotes voters, after all zones were removed.
            2 => (4, [&[2, 3], &[0, 1, 2], &[], &[]], Some((&[], 1))),
            // A bootstrap.
            3 => (2, [&[1], &[], &[], &[0, 1]], None),
            _ => (3, [&[0, 1, 2], &[], &[], &[]], None),
        };
        let [incoming, outgoing, retiring, goal] = voters.map(|positions| self.id_set(positions));
        let cluster = self.cluster();
        // The fifth node is a witness. The node after the last member is a former one.
        let store = |at| if at == 4 { StoreId::of_witness } else { StoreId::new };
        let stores =
            (0..NODES.min(members + 1)).map(|at| (self.ids[at], store(at)(self.wide_bits()))).collect();
        let zones = zones.map(|(names, commit)| {
            (self.ids.into_iter().zip(names.iter().map(|name| name.to_string())).collect(), commit)
        });
        let nodes = self.nodes(members, shape);
        // Restored clusters, with and without zones.
        let ancestors = (0..[2, 0, 0, 1, 0][shape.min(4)]).map(|_| self.cluster()).collect();
        MembershipFields { incoming, outgoing, retiring, goal, nodes, cluster, stores, zones, ancestors }
            .into()
    }

    pub(super) fn command(&mut self) -> C::Command {
        self.samples.command(self.random.u64(1..1000), 0)
    }

    pub(in crate::conformance) fn session_write(&mut self, after: Index) -> SessionWrite {
        let number = self.number().max(1);
        SessionWrite {
            session: SessionId { after, random: self.bits() },
            number,
            oldest_open: number.div_ceil(2) | 1,
        }
    }

    pub(in crate::conformance) fn in_session(&mut self, write: SessionWrite) -> Payload<C> {
        Payload::InSession(Box::new(SessionCommand { write, command: self.command() }))
    }

    /// The entries after `prev`: one of each kind for each membership shape in `shapes`, with a new term for
    /// each shape.
    pub(in crate::conformance) fn entries(
        &mut self,
        prev: LogId,
        shapes: std::ops::Range<u64>,
    ) -> Entries<C> {
        let mut entries = Vec::new();
        for (term, shape) in (prev.term + 1..).zip(shapes) {
            let mut next = Some(Payload::Blank);
            while let Some(payload) = next {
                let index = prev.index + 1 + entries.len() as u64;
                // Each kind names its successor, so that a new kind does not compile without a sample.
                next = match payload {
                    Payload::Blank => Some(Payload::Command(self.command())),
                    Payload::Command(_) => {
                        let write = self.session_write(index);
                        Some(self.in_session(write))
                    }
                    Payload::InSession(_) => Some(Payload::Membership(self.membership(shape))),
                    Payload::Membership(_) => None,
                };
                entries.push(Entry { log_id: LogId { term, index }, time: time(index), payload });
            }
        }
        entries.into()
    }
}

/// The id of node 0, which a part may confuse with an absent one. `None` if the application has no such id.
pub(in crate::conformance) fn zero_id<C: TypeConfig>(samples: &dyn Samples<C>) -> Option<C::NodeId> {
    let zero = catch(|| samples.node_id(0)).ok()?;
    (1..=NODES as u64).all(|number| samples.node_id(number) != zero).then_some(zero)
}

/// The widest distinct ids that the application's type holds. A conversion to a narrow type may panic or
/// saturate.
fn largest_ids<C: TypeConfig>(samples: &dyn Samples<C>) -> Option<[C::NodeId; NODES]> {
    [64, 63, 32, 31, 16, 15, 8].into_iter().find_map(|bits| {
        let ids =
            catch(|| array::from_fn(|at| samples.node_id((u64::MAX >> (64 - bits)) - at as u64))).ok()?;
        (BTreeSet::from(ids).len() == NODES).then_some(ids)
    })
}

/// The timestamp of the entry at `index`. It leaps by 30 years shortly before each boundary, and so ends
/// before 2262, the limit of 64-bit nanoseconds.
pub(in crate::conformance) fn time(index: Index) -> LogTime {
    const ERA_MS: u64 = 1_000_000_000_000;
    let starts = (2..).zip(BOUNDARIES.map(|boundary| boundary - 100));
    let (era, start) = starts.take_while(|(_, start)| *start <= index).last().unwrap_or((1, 0));
    LogTime::from_millis(era * ERA_MS + (index - start).saturating_mul(7).min(ERA_MS))
}

/// Hard states that a node could save in this order. Each field also changes on its own.
pub(in crate::conformance) fn hard_states<C: TypeConfig>(samples: &impl Samples<C>) -> Vec<HardState<C>> {
    let mut values = Values::new(samples, Scale::Large);
    let (first, witness) = (values.store(), StoreId::of_witness(values.wide_bits()));
    let (next, high) = (StoreId::new(first.bits() + 1), values.number() - 2);
    let [one, other, ..] = values.ids.map(Some);
    let states = [
        (0, None, 0, first),
        (1, None, 0, first),
        (1, one, 0, first),
        (1, one, 0, next),
        (1, one, 5, next),
        (2, zero_id(samples), 5, next),
        (3, None, 5, next),
        (high, other, high - 2, witness),
        (high + 1, None, high, StoreId::new(7)),
        (NUMBER_MAX, Some(samples.node_id(1)), NUMBER_MAX, StoreId::new(u128::MAX)),
    ];
    let none = HardState::default();
    let mut states: Vec<_> = states
        .map(|(term, voted_for, commit, store)| HardState { term, voted_for, commit, store, ..none })
        .into();
    // The other fields are set one by one, changed, and cleared, all in term 3.
    let (plain, cluster) = (states[6], values.cluster());
    let claimed = HardState { cluster, ..plain };
    let promised = HardState { promise_ms: 150, ..claimed };
    let contradicted = HardState { contradicted_at: Some(LogId::new(4, 9)), ..promised };
    let diverged = HardState { diverged_at: Some(0), ..contradicted };
    // An offset that equals the epoch needs only version 2.
    let equal = |ms: u64| HardState { clock_offset_ms: ms.cast_signed(), clock_epoch: ms, ..diverged };
    let offset = HardState { clock_offset_ms: -600, ..diverged };
    let lost = HardState { clock_epoch: 2, ..offset };
    let superseded = HardState { superseded_by: values.cluster(), ..lost };
    let disputed = HardState { disputed_at: Some(0), ..superseded };
    let extreme = HardState {
        cluster: ClusterId::new(u128::MAX),
        promise_ms: NUMBER_MAX,
        contradicted_at: Some(LogId::new(high, NUMBER_MAX)),
        diverged_at: Some(NUMBER_MAX),
        clock_offset_ms: i64::MAX,
        clock_epoch: NUMBER_MAX,
        superseded_by: ClusterId::new(u128::MAX),
        disputed_at: Some(NUMBER_MAX),
        ..plain
    };
    let second = [claimed, promised, contradicted, diverged, equal(600), equal(NUMBER_MAX)];
    let third = [offset, lost, superseded, disputed, extreme, offset, plain];
    states.splice(7..7, second.into_iter().chain(third));
    states
}

/// The metadata of successive snapshots: one after each boundary, with memberships of every shape.
pub(in crate::conformance) fn snapshot_metas<C: TypeConfig>(
    samples: &impl Samples<C>,
) -> Vec<SnapshotMeta<C>> {
    let mut values = Values::new(samples, Scale::Large);
    let meta = |(shape, at): (u64, Index)| SnapshotMeta {
        last: LogId::new(at + 3, at + 7),
        time: time(at + 7),
        membership: MembershipAt { log_id: LogId::new(at + 1, at + 5), membership: values.membership(shape) },
        size_bytes: [Some(0), None, Some(at + 9)][shape as usize % 3],
    };
    (0..).zip(BOUNDARIES).map(meta).collect()
}
