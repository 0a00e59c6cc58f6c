//! A seeded random workload.

use fastrand::Rng;
use openconsensus::{HardState, LogId, StoreId, TypeConfig};

use super::LogStorageFactory;
use super::model::{Model, Write};
use super::subject::Subject;
use crate::conformance::samples::{Samples, commands_of, mixed};
use crate::conformance::verdict::{CheckError, seeded, seeds};

/// Generates a sequence of writes that a driver could issue.
pub(super) struct Workload {
    pub(super) random: Rng,
}

impl Workload {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: Rng::with_seed(seed) }
    }

    /// The next write for a log in the state `model`.
    pub(super) fn next<C: TypeConfig>(&mut self, samples: &impl Samples<C>, model: &Model<C>) -> Write<C> {
        let random = &mut self.random;
        let last = model.last();
        // A driver never truncates entries that it has declared committed.
        let committed = model.hint.max(model.hard_state.commit).max(model.purged.index);
        match random.u8(0..12) {
            0..=5 => {
                let term = last.term.max(1) + u64::from(random.u8(0..4) == 0);
                let first = last.index + 1;
                let entries = if random.u8(0..8) == 0 {
                    commands_of(samples, term, first..first + 3, random.usize(0..40_000))
                } else {
                    mixed(samples, term, first..first + random.u64(1..30))
                };
                let advance = if random.u8(0..4) == 0 { random.u64(0..4) } else { 0 };
                Write::Append(entries, (committed + advance).min(last.index))
            }
            6 | 7 if committed < last.index => Write::Truncate(random.u64(committed + 1..=last.index + 1)),
            8 if model.purged.index < last.index => {
                let index = random.u64(model.purged.index..=last.index);
                Write::Purge(model.log_id(index).unwrap_or(model.purged))
            }
            9 if random.u8(0..3) == 0 => {
                Write::Purge(LogId::new(last.term.max(1) + 1, last.index + random.u64(1..50)))
            }
            _ => {
                let before = model.hard_state;
                let term = before.term.max(last.term) + u64::from(random.bool());
                let vote = random.bool().then(|| samples.node_id(random.u64(1..4)));
                let voted_for = if term == before.term { before.voted_for.or(vote) } else { vote };
                let commit = random.u64(before.commit..=before.commit.max(last.index.min(committed + 3)));
                let store = StoreId::new(u128::MAX / 3 + u128::from(term));
                let (promise_ms, diverged_at) = (term % 3 * 150, (term % 4 == 1).then_some(commit));
                Write::HardState(HardState {
                    term,
                    voted_for,
                    commit,
                    store,
                    promise_ms,
                    diverged_at,
                    ..before
                })
            }
        }
    }
}

pub(super) async fn a_random_workload_does_as_the_model<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    for seed in seeds(100..103) {
        let mut subject = Subject::new(factory).await?;
        let mut workload = Workload::new(seed);
        for step in 0..100 {
            let write = workload.next(factory, &subject.model);
            let what = seeded(&format!("write {step}, {write}"), seed);
            subject.write(write).await?;
            subject.check(&what).await?;
            if workload.random.u8(0..10) == 0 {
                subject.reopen(&what).await?;
            }
        }
    }
    Ok(())
}
