//! Installing snapshots: complete, in chunks of any size, interrupted, and corrupt.

use std::io;

use openconsensus::{Entry, LogId, Payload, RaftStateMachine, TypeConfig};

use super::StateMachineFactory;
use super::image::Image;
use super::scenario::{LENGTH, Scenario};
use super::subject::Subject;
use crate::conformance::fields::ensure_same;
use crate::conformance::samples::{membership, time};
use crate::conformance::verdict::{CheckError, ensure, ensure_eq, fail, skip};

pub(super) async fn a_snapshot_replaces_everything<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    // The previous state comes from another scenario, so any remnant of it would show.
    let (scenario, other) = (Scenario::record(factory, 1).await?, Scenario::record(factory, 2).await?);
    let image = Subject::at(factory, &scenario, 60).await?.build().await?;
    for (before, is_built) in [(0, false), (1, false), (59, false), (30, true), (60, true)] {
        let what = format!("a snapshot of entry 60 over another state of entry {before}");
        let mut subject = Subject::at(factory, &other, before).await?;
        if is_built {
            subject.build().await?;
        }
        subject.scenario = &scenario;
        subject.install(&image, 4096).await?;
        for round in ["at once", "after a restart"] {
            let what = format!("{what}, {round}");
            subject.check(&what).await?;
            let current = subject.current(&what).await?;
            ensure_same(
                format!("{what}, the current snapshot"),
                &current.meta.applied_state(),
                &image.meta.applied_state(),
            )?;
            subject.restart(&what).await?;
        }
        // It can apply further entries, and build its own snapshot.
        subject.apply_to(LENGTH).await?;
        subject.check(&format!("{what}, and the entries after it")).await?;
        subject.build().await?;
    }
    // If both scenarios write the same keys, only a snapshot without any shows a remnant.
    let entry = |index| {
        let payload = if index == 1 { Payload::Membership(membership(factory, 0)) } else { Payload::Blank };
        Entry { log_id: LogId::new(1, index), time: time(index), payload }
    };
    let empty = Scenario::of(factory, |_| (1..=10).map(entry).collect()).await?;
    let image = Subject::at(factory, &empty, 10).await?.build().await?;
    let mut subject = Subject::at(factory, &other, 9).await?;
    subject.scenario = &empty;
    subject.install(&image, 4096).await?;
    let what = "a snapshot without commands over a state with some";
    subject.check(what).await?;
    subject.restart(what).await
}

pub(super) async fn a_snapshot_may_come_in_chunks_of_any_size<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    // The small snapshot is also sent byte by byte.
    for (at, chunks) in [(5, [1, 3, usize::MAX]), (LENGTH, [101, 65_536, usize::MAX])] {
        let image = Subject::at(factory, &scenario, at).await?.build().await?;
        for chunk in chunks {
            let mut subject = Subject::new(factory, &scenario).await?;
            subject.install(&image, chunk.min(image.bytes.len().max(1))).await?;
            subject.check(&format!("a snapshot of entry {at} in chunks of {chunk} bytes")).await?;
            let current = subject.current("the installed snapshot").await?;
            let mut other = Subject::new(factory, &scenario).await?;
            other.install(&current, 5000).await?;
            other.check("an installed snapshot, sent to another instance").await?;
        }
    }
    Ok(())
}

/// Runs `attempt`, whose installs of a snapshot of entry 60 must fail, on a state machine with another state
/// and its own snapshot of entry 30. Both must be unchanged afterwards, and a valid install must still
/// succeed.
async fn check_failed_install<C, F>(
    factory: &F,
    attempt: impl AsyncFn(&mut F::Machine, &Image<C>) -> Result<(), CheckError>,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let (scenario, other) = (Scenario::record(factory, 1).await?, Scenario::record(factory, 2).await?);
    let image = Subject::at(factory, &scenario, 60).await?.build().await?;
    let mut subject = Subject::at(factory, &other, 30).await?;
    let own = subject.build().await?;
    subject.apply_to(33).await?;
    attempt(subject.machine(), &image).await?;
    let what = "after a snapshot that could not be installed";
    subject.check(what).await?;
    let current = subject.current(what).await?;
    ensure_eq(format!("{what}, the current snapshot"), current.meta, own.meta.clone())?;
    subject.apply_to(36).await?;
    subject.check(&format!("{what}, entries applied after it")).await?;
    subject.restart(what).await?;
    let current = subject.current(what).await?;
    ensure_eq(format!("{what}, the current snapshot after a restart"), current.meta, own.meta)?;
    subject.scenario = &scenario;
    subject.install(&image, 4096).await?;
    subject.check(&format!("{what}, then a successful install")).await
}

pub(super) async fn a_stream_that_breaks_leaves_all_as_before<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    check_failed_install(factory, async |machine: &mut F::Machine, image: &Image<C>| {
        // Fail before the first byte, partway, and after the last byte, when only the end of the stream is
        // missing.
        for part in [0, 1, 10, 15, 20] {
            let bytes = image.bytes.len() * part / 20;
            if machine.install_snapshot(image.broken(bytes)).await.is_ok() {
                let what =
                    format!("a stream that ended in an error after {bytes} of {} bytes", image.bytes.len());
                return fail(format!("{what} was installed"), "an error");
            }
        }
        Ok(())
    })
    .await
}

pub(super) async fn wrong_bytes_are_refused_as_a_whole<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    if !factory.detects_damage() {
        return skip("`detects_damage`: corruption detection");
    }
    for part in 0..8 {
        check_failed_install(factory, async |machine: &mut F::Machine, image: &Image<C>| {
            let offset = image.bytes.len() * (part / 2) / 4;
            let (what, bytes) = if part % 2 == 0 {
                let mut corrupt = image.bytes.to_vec();
                corrupt[offset] ^= 0x10;
                (format!("a snapshot whose byte {offset} was changed"), corrupt)
            } else {
                (format!("the first {offset} bytes of a snapshot"), image.bytes[..offset].to_vec())
            };
            let result = machine.install_snapshot(image.with_bytes(bytes).snapshot(1000)).await;
            let Err(error) = result else {
                return fail(format!("{what} was installed"), "an error, if corruption is detected");
            };
            let is_invalid_data = error.kind() == io::ErrorKind::InvalidData;
            ensure(
                is_invalid_data,
                format!("{what}: {error} ({:?})", error.kind()),
                "an error of the kind InvalidData",
            )
        })
        .await?;
    }
    Ok(())
}
