//! Recovery: a peer that lags by megabytes, and calls that get no response.

use std::cell::Cell;

use openconsensus::wire::Body;
use openconsensus::{AsyncRuntime, Index, LogId, Message, TypeConfig};

use super::NetworkFactory;
use super::member::{Member, append, eventually, heartbeat};
use crate::conformance::samples::commands_of;
use crate::conformance::verdict::{CheckError, fail};

const APPENDS: u64 = 8;
const ENTRIES_PER_APPEND: u64 = 16;
const HEARTBEATS_PER_TIMEOUT: u32 = 20;

pub(super) async fn a_lagging_peer_gets_megabytes_of_entries<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    let command_bytes = factory.limits().message_bytes.min(1 << 20) / (ENTRIES_PER_APPEND + 1);
    let last = APPENDS * ENTRIES_PER_APPEND;
    let log = commands_of(factory, 1, 1..last + 1, command_bytes as usize);
    // As a leader does, send all that the peer lacks, and again after a report or a long wait.
    let (runtime, resend_at) = (factory.runtime(), Cell::new(factory.runtime().now()));
    let replicate = || {
        let matched = matched(&b.recorder.received().messages);
        let is_reported = !std::mem::take(&mut a.recorder.received().unreachable).is_empty();
        if is_reported || resend_at.get() <= runtime.now() {
            resend_at.set(runtime.now() + factory.limits().patience / 2);
            let append = |prev: Index| {
                let entries = log.slice(prev + 1..prev + 1 + ENTRIES_PER_APPEND);
                Message::new(1, Body::Append { prev: LogId::new(prev.min(1), prev), entries, commit: 0 })
            };
            a.send(&b, (matched..last).step_by(ENTRIES_PER_APPEND as usize).map(append).collect());
        }
        matched
    };
    for number in 1..=APPENDS {
        let seen = format!("append {number} of {APPENDS}, which have {} bytes in all", log.size_bytes());
        let expectation = "it arrives; a batch of messages must fit the transport's size limit too";
        eventually(factory, &seen, expectation, || number * ENTRIES_PER_APPEND <= replicate()).await?;
    }
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

/// The last entry of a follower that has received `messages`.
fn matched<C: TypeConfig>(messages: &[Message<C>]) -> Index {
    messages.iter().fold(0, |matched, message| match &message.body {
        Body::Append { prev, entries, .. } if prev.index <= matched => {
            matched.max(prev.index + entries.len() as u64)
        }
        _ => matched,
    })
}

pub(super) async fn messages_flow_again_after_unanswered_calls<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    let (runtime, election_timeout) = (factory.runtime(), factory.limits().election_timeout());
    a.recorder.received().election_timeout = Some(election_timeout);
    let round = Cell::new(0);
    let tick = async || {
        round.set(round.get() + 1);
        a.send(&b, vec![heartbeat(round.get()), append(factory, round.get(), 10)]);
        runtime.sleep_until(runtime.now() + election_timeout / HEARTBEATS_PER_TIMEOUT).await; // paces the heartbeats
    };
    // It counts heartbeats instead of reading the clock, so that a pause of the process does not fail it.
    let flows_within = async |timeouts: u32, when: &str| {
        let before = round.get();
        for _ in 0..timeouts * HEARTBEATS_PER_TIMEOUT {
            tick().await;
            if [b.heartbeats(&a), b.appends(&a)].iter().all(|arrived| Some(&before) < arrived.last()) {
                return Ok(());
            }
        }
        fail(
            format!(
                "heartbeats and appends {when}: not within {timeouts} election timeouts of {election_timeout:?}"
            ),
            "both arrive; derive the timeout of a call from `Receiver::election_timeout`",
        )
    };
    flows_within(40, "to a new peer").await?;
    let silence = b.recorder.received().silence.clone();
    silence.begin();
    for _ in 0..3 {
        tick().await;
    }
    silence.end(factory.abandons_calls());
    let result = flows_within(if factory.abandons_calls() { 3 } else { 40 }, "after unanswered calls").await;
    silence.release();
    result?;
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}
