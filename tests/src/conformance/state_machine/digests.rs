//! Digests of the state, if the state machine has them.

use std::io;

use openconsensus::{RaftStateMachine, TypeConfig};

use super::StateMachineFactory;
use super::scenario::{LENGTH, Story};
use super::subject::Subject;
use crate::conformance::verdict::{Flaw, holds, same, works};

/// Passes if there are none. It is no check of its own, because a newly skipped check would fail the callers of `assert_passed_except`.
pub(super) async fn digests_follow_the_contents<C, F>(factory: &F, story: &Story<C>) -> Result<(), Flaw>
where
    C: TypeConfig<Response: PartialEq>,
    F: StateMachineFactory<C>,
{
    const EARLY: u64 = 30;
    let mut subject = Subject::at(factory, story, EARLY).await?;
    let early = match subject.machine().state_digest().await {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(()),
        early => works("computing a digest", early)?,
    };
    drop(subject.machine().state_digest());
    let captured = subject.machine().state_digest();
    subject.apply_to(LENGTH).await?;
    let what = format!("a digest requested at entry {EARLY}, and awaited at entry {LENGTH}");
    same(&what, works(&what, captured.await)?, early)?;

    let late = works("computing a digest", subject.machine().state_digest().await)?;
    let has_changed = story.contents[EARLY as usize] != story.contents[LENGTH as usize];
    let seen = format!("the digest {late} at entries {EARLY} and {LENGTH}");
    holds(!has_changed || late != early, seen, "different digests for different contents")?;

    let mut installed = Subject::at(factory, story, 5).await?;
    installed.install(&subject.build().await?, 4096).await?;
    subject.restart("a state machine with digests").await?;
    let mut one_batch = Subject::at(factory, story, LENGTH).await?;
    for (what, other) in [
        ("the digest after installing a snapshot", &mut installed),
        ("the digest after a restart", &mut subject),
        ("the digest of another instance with other batches", &mut one_batch),
    ] {
        same(what, works(what, other.machine().state_digest().await)?, late)?;
    }
    Ok(())
}
