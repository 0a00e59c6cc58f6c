//! Every field and variant of the messages and snapshot headers arrives, also with extreme values.

use std::mem::{discriminant, take};
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use openconsensus::wire::Route;
use openconsensus::{Message, TypeConfig};

use super::NetworkFactory;
use super::member::{Member, append};
use super::recorder::Recorder;
use super::snapshots::wait_for_result;
use super::transfer::{begin, bytes_of};
use crate::conformance::fields::{Fields, ensure_same};
use crate::conformance::samples::{Scale, Values, snapshot_metas};
use crate::conformance::verdict::{CheckError, abbreviate, ensure, ensure_eq, fail};

/// The most messages in one call of `send`.
const BATCH_MAX: u64 = 16;

pub(super) async fn every_message_arrives_as_it_was_sent<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b, route) = start_pair(factory).await;
    let batch_len = factory.limits().queued_messages.clamp(1, BATCH_MAX) as usize;
    for scale in Scale::ALL {
        for batch in Values::new(factory, scale).messages(route).chunks(batch_len) {
            check_batch(factory, &a, &b, batch).await?;
        }
    }
    check_batch(factory, &a, &b, &[append(factory, 11, 70_000)]).await?;
    let senders: Vec<_> = b.recorder.received().heartbeats.keys().copied().collect();
    let expected = format!("{}; otherwise votes and acknowledgements count for the wrong node", a.id);
    ensure(senders == [a.id], format!("the `sender` of the messages is {senders:?}"), expected)?;
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

pub(super) async fn every_field_of_a_snapshot_transfer_arrives<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let (a, b, route) = start_pair(factory).await;
    let mut metas = snapshot_metas(factory).into_iter().rev().cycle().enumerate();
    for scale in Scale::ALL {
        let mut values = Values::new(factory, scale);
        for (response, (number, meta)) in values.snapshot_responses().into_iter().zip(&mut metas) {
            let request = values.snapshot_request(route.from, meta, number % 2 == 1);
            let what = format!("the snapshot of entry {}", request.meta.last);
            b.recorder.respond_with(Ok(response));
            let result =
                wait_for_result(factory, &what, begin(factory, &a, &b, request.clone(), bytes_of(0).1))
                    .await?;
            let returned =
                result.or_else(|error| fail(format!("{request:?}: {error}"), format!("{response:?}")))?;
            let arrived = b.recorder.received().last_request.take();
            ensure_same(format!("the header of {what}"), &arrived, &Some(request))?;
            ensure_same(format!("the response to {what}"), &returned, &response)?;
        }
    }
    a.stop(factory).await;
    b.stop(factory).await;
    Ok(())
}

/// Starts the hosts of two nodes with large ids, or else nodes 1 and 2: a factory that derives ports from ids
/// may panic.
async fn start_pair<C: TypeConfig, F: NetworkFactory<C>>(
    factory: &F,
) -> (Member<C, F>, Member<C, F>, Route<C>) {
    let [_, from, to, ..] = Values::new(factory, Scale::Large).ids;
    let start =
        |id| AssertUnwindSafe(Member::start_as(factory, C::host(id), None, Recorder::new())).catch_unwind();
    if C::host(from) != C::host(to)
        && let Ok(a) = start(from).await
    {
        match start(to).await {
            Ok(b) => return (a, b, Route { from, to }),
            Err(_) => drop(a.stop(factory).await),
        }
    }
    let (a, b) = (Member::start(factory, 1).await, Member::start(factory, 2).await);
    let route = Route { from: a.id, to: b.id };
    (a, b, route)
}

/// Fails unless exactly `batch` arrives, in any order.
async fn check_batch<C, F>(
    factory: &F,
    a: &Member<C, F>,
    b: &Member<C, F>,
    batch: &[Message<C>],
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: NetworkFactory<C>,
{
    let deliver = async |what: &str, messages: &[Message<C>]| {
        a.send(b, messages.to_vec());
        let expectation = "it arrives; otherwise every operation that needs such a message times out";
        let waited = b
            .until(factory, a, what, expectation, |received| messages.len() <= received.messages.len())
            .await;
        let arrived = take(&mut b.recorder.received().messages);
        waited.map(|()| arrived)
    };
    let delivered = deliver("a batch of messages", batch).await;
    if delivered.is_err() {
        // A message that cannot be encoded or decoded may take its batch with it, so find it.
        for message in batch {
            deliver(&abbreviate(&message.body), std::slice::from_ref(message)).await?;
        }
    }
    let mut arrived = delivered?;
    ensure_eq("the number of messages that arrived", arrived.len(), batch.len())?;
    for sent in batch {
        let is_equal = |one: &Message<C>| {
            discriminant(&one.body) == discriminant(&sent.body) && one.compare(sent).is_ok()
        };
        // An altered message is recognized by its place in its lane.
        let at = (arrived.iter().position(is_equal))
            .or_else(|| arrived.iter().position(|one| one.is_bulk() == sent.is_bulk()));
        ensure_same("a message that arrived", &arrived.remove(at.unwrap_or(0)), sent)?;
    }
    Ok(())
}
