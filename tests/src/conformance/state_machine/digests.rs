//! Digests of the state, if the state machine has them.

use std::io;

use openconsensus::{RaftStateMachine, TypeConfig};

use super::StateMachineFactory;
use super::scenario::{LENGTH, Scenario};
use super::subject::Subject;
use crate::conformance::verdict::{CheckError, ensure, ensure_eq, ensure_ok};

/// Passes if the state machine has no digests. This is not a separate check, because a newly skipped check
/// would fail the callers of `assert_passed_except`.
pub(super) async fn check_digests<C, F>(factory: &F, scenario: &Scenario<C>) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    const EARLY: u64 = 30;
    let mut subject = Subject::at(factory, scenario, EARLY).await?;
    let early = match subject.machine().state_digest().await {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => return Ok(()),
        early => ensure_ok("computing a digest", early)?,
    };
    drop(subject.machine().state_digest());
    let captured = subject.machine().state_digest();
    subject.apply_to(LENGTH).await?;
    let what = format!("a digest requested at entry {EARLY}, and awaited at entry {LENGTH}");
    ensure_eq(&what, ensure_ok(&what, captured.await)?, early)?;

    let late = ensure_ok("computing a digest", subject.machine().state_digest().await)?;
    let has_changed = scenario.contents[EARLY as usize] != scenario.contents[LENGTH as usize];
    let seen = format!("the digest {late} at entries {EARLY} and {LENGTH}");
    ensure(!has_changed || late != early, seen, "different digests for different contents")?;

    // A single command often changes only a value, which the digest must cover too.
    let (mut stepping, mut previous) = (Subject::at(factory, scenario, EARLY).await?, early);
    for at in EARLY + 1..=2 * EARLY {
        stepping.apply_to(at).await?;
        let digest = ensure_ok("computing a digest", stepping.machine().state_digest().await)?;
        let has_changed = scenario.contents[at as usize - 1] != scenario.contents[at as usize];
        let seen = format!("the digest {digest} before and after entry {at}");
        ensure(!has_changed || digest != previous, seen, "different digests for different contents")?;
        previous = digest;
    }

    let mut installed = Subject::at(factory, scenario, 5).await?;
    installed.install(&subject.build().await?, 4096).await?;
    subject.restart("a state machine with digests").await?;
    let mut one_batch = Subject::at(factory, scenario, LENGTH).await?;
    for (what, other) in [
        ("the digest after installing a snapshot", &mut installed),
        ("the digest after a restart", &mut subject),
        ("the digest of another instance with other batches", &mut one_batch),
    ] {
        let digest = ensure_ok(what, other.machine().state_digest().await)?;
        let expected = format!(
            "{late}; if a row encodes equal values differently, as a `HashMap` does, digest the decoded rows with `row_digest`"
        );
        ensure(digest == late, format!("{what}: {digest}"), expected)?;
    }
    Ok(())
}
