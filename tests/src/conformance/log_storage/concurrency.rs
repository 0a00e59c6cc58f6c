//! Reads concurrent with writes.

use std::cell::{Cell, RefCell};

use fastrand::Rng;
use futures::future::{join, join_all};
use openconsensus::{Entries, RaftLogReader, TypeConfig};

use super::LogStorageFactory;
use super::model::Model;
use super::random::Workload;
use super::subject::Subject;
use crate::conformance::equality::{same_entries, same_entry};
use crate::conformance::verdict::{
    CheckError, describe, ensure_ok_without_progress, fail, seeded, seeds, yield_now,
};

/// The number of writes that run concurrently with the readers.
const WRITES: usize = 120;

pub(super) async fn readers_see_the_log_of_one_moment<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: LogStorageFactory<C>,
{
    for seed in seeds(0..2) {
        let mut subject = Subject::with_entries(factory, 20).await?;
        // Every state of the log so far, including the one being written.
        let history = RefCell::new(vec![subject.model.clone()]);
        let progress = Progress { written: Cell::new(0), is_done: Cell::new(false) };
        let readers = (0..4_u64).map(|number| {
            let random = Rng::with_seed(seed * 31 + number);
            read_concurrently(subject.reader().clone(), &history, &progress, random, seed)
        });
        let readers = join_all(readers.collect::<Vec<_>>());
        let mut workload = Workload::new(seed);
        let writer = async {
            for _ in 0..WRITES {
                let write = workload.next(factory, &subject.model);
                let mut next = subject.model.clone();
                next.apply(&write);
                history.borrow_mut().push(next);
                let result = subject.write(write).await;
                progress.written.set(progress.written.get() + 1);
                if result.is_err() {
                    progress.is_done.set(true);
                    return result;
                }
                yield_now().await;
            }
            progress.is_done.set(true);
            Ok(())
        };
        let (written, read) = join(writer, readers).await;
        written?;
        read.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}

/// The writer's progress.
struct Progress {
    /// The position in the history of the last completed write.
    written: Cell<usize>,
    is_done: Cell<bool>,
}

async fn read_concurrently<C: TypeConfig>(
    mut reader: impl RaftLogReader<C>,
    history: &RefCell<Vec<Model<C>>>,
    progress: &Progress,
    mut random: Rng,
    seed: u64,
) -> Result<(), CheckError> {
    while !progress.is_done.get() {
        let first = progress.written.get();
        let start = {
            let now = &history.borrow()[first];
            random.u64(now.purged.index.saturating_sub(2)..=now.last().index + 1)
        };
        let range = start..start + random.u64(1..60);
        let bytes_max = if random.bool() { u64::MAX } else { random.u64(0..5000) };
        let what = seeded(&format!("reading {range:?} with at most {bytes_max} bytes during writes"), seed);
        let seen = ensure_ok_without_progress(&what, reader.read(range.clone(), bytes_max).await)?;
        let is_consistent = {
            let history = history.borrow();
            let expected: Vec<_> =
                history[first..].iter().map(|model| model.read(range.clone(), bytes_max)).collect();
            expected.iter().any(|state| same_entries(state, &seen))
                || expected.array_windows().any(|[before, after]| is_between(before, &seen, after))
        };
        if !is_consistent {
            let states = history.borrow();
            let allowed: Vec<_> =
                states[first..].iter().map(|model| describe(&model.read(range.clone(), bytes_max))).collect();
            return fail(
                format!("{what}: {}", describe(&seen)),
                format!("the log at one instant of the read: {}", allowed.join("; or ")),
            );
        }
        yield_now().await;
    }
    Ok(())
}

/// Whether a read during an append may return `seen`: all the earlier entries, and a prefix of the appended
/// ones.
fn is_between<C>(before: &Entries<C>, seen: &Entries<C>, after: &Entries<C>) -> bool
where
    C: TypeConfig,
{
    let is_prefix = |short: &Entries<C>, long: &Entries<C>| {
        short.len() <= long.len()
            && short.iter().zip(long.iter()).all(|(short, long)| same_entry(short, long))
    };
    is_prefix(before, seen) && is_prefix(seen, after)
}

#[cfg(test)]
mod tests {
    use openconsensus_memstore::kv::Kv;

    use super::super::model::Write;
    use super::*;
    use crate::conformance::equality::Equality;
    use crate::conformance::samples::{KvSamples, commands};

    #[test]
    fn read_during_append_may_see_only_a_prefix() {
        let all = |end| commands::<Kv>(&KvSamples, 1, 1..end);
        let is_between = |before: &_, seen: &_, after: &_| {
            Equality::of_commands::<Kv>().during(|| is_between::<Kv>(before, seen, after))
        };
        assert!(is_between(&all(3), &all(5), &all(7)));
        assert!(is_between(&all(3), &all(3), &all(7)));
        assert!(!is_between(&all(3), &all(2), &all(7)));
        assert!(!is_between(&all(3), &all(8), &all(7)));
        assert!(!is_between(&all(3), &commands(&KvSamples, 2, 1..5), &all(7)));
        let mut model = Model::default();
        model.apply(&Write::Append(all(4), 0));
        assert_eq!(model.read(2..9, u64::MAX), all(4).slice(2..4));
    }
}
