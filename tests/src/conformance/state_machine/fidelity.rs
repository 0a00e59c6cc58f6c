//! Every field of the applied state, the snapshot metadata and the session rows survives, also with extreme
//! values.

use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use openconsensus::{Entry, Index, LogId, Payload, SessionId, SessionWrite, TypeConfig};

use super::StateMachineFactory;
use super::scenario::Scenario;
use super::subject::Subject;
use crate::conformance::fields::ensure_same;
use crate::conformance::samples::{BOUNDARIES, Samples, Scale, Values, time};
use crate::conformance::verdict::CheckError;

/// The number of entries around each boundary.
const STAGE: u64 = 9;

pub(super) async fn every_field_survives_restarts_and_snapshots<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let has_gaps = factory.may_skip_indexes() && accepts_gaps(factory).await;
    let scenario = Scenario::of(factory, |has_sessions| entries(factory, has_gaps, has_sessions)).await?;
    let mut leader = Subject::new(factory, &scenario).await?;
    // A restart hides what an install left in memory, and a build what it left on disk. So each has its own
    // follower.
    let mut restarting = Subject::new(factory, &scenario).await?;
    let mut building = Subject::new(factory, &scenario).await?;
    for upto in (1..=BOUNDARIES.len() as u64).map(|stage| stage * STAGE) {
        let what = format!("at entry {}", scenario.log_id(upto));
        leader.apply_to(upto).await?;
        leader.restart(&what).await?;
        let image = leader.build().await?;
        restarting.install(&image, 4096).await?;
        for (subject, origin) in [(&mut leader, "built"), (&mut restarting, "installed")] {
            let what = format!("a snapshot that was {origin} {what}");
            subject.restart(&what).await?;
            let mut meta = subject.current(&what).await?.meta;
            // A store may write an installed snapshot in a form of its own, with another size.
            meta.size_bytes = image.meta.size_bytes;
            ensure_same(format!("{what}, reopened"), &meta, &image.meta)?;
        }
        building.install(&image, 4096).await?;
        building.build().await?;
    }
    Ok(())
}

/// Whether it tolerates skipped indexes, which is the only way to reach a high one: snapshots are opaque. A
/// node never skips any, so a state machine may reject that. The gap here is small, so that a failure on a
/// high index does not pass for such a rejection.
async fn accepts_gaps<C: TypeConfig, F: StateMachineFactory<C>>(factory: &F) -> bool {
    let probe = async {
        let blanks = |_| [5, 9].map(|index| Entry::new(LogId::new(1, index), Payload::Blank)).into();
        let scenario = Scenario::of(factory, blanks).await?;
        Subject::at(factory, &scenario, 2).await?.restart("after a gap").await
    };
    matches!(AssertUnwindSafe(probe).catch_unwind().await, Ok(Ok(())))
}

fn entries<C: TypeConfig>(samples: &impl Samples<C>, has_gaps: bool, has_sessions: bool) -> Vec<Entry<C>> {
    let mut values = Values::new(samples, Scale::Large);
    let mut entries = Vec::new();
    for (stage, boundary) in (0..).zip(BOUNDARIES) {
        let first = if has_gaps { boundary - 1 } else { 1 + stage * STAGE };
        // Commands with one number usually write one key, so their order shows even if no other samples
        // conflict.
        let mut payloads =
            Vec::from([0, 40].map(|bytes| Payload::Command(samples.command(1 + stage, bytes))));
        payloads.push(Payload::Membership(values.membership(stage)));
        if has_sessions {
            payloads
                .extend(similar_writes(values.session_write(first)).map(|write| values.in_session(write)));
        }
        payloads.resize_with(STAGE as usize, || Payload::Blank);
        entries.extend((0..).zip(payloads).map(|(at, payload): (Index, _)| Entry {
            log_id: LogId::new(boundary + 3 + at / 4, first + at),
            time: time(boundary + at),
            payload,
        }));
    }
    entries
}

/// Writes whose row keys each differ from that of `write` in one part.
fn similar_writes(write: SessionWrite) -> [SessionWrite; 4] {
    let SessionId { after, random } = write.session;
    [
        write,
        SessionWrite { session: SessionId { after: after + 1, random }, ..write },
        SessionWrite { session: SessionId { after, random: random ^ 1 << 63 }, ..write },
        SessionWrite { number: write.number - 16, ..write },
    ]
}
