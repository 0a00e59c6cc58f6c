//! Support for clients and scripts of the first release.
//!
//! Those clients write without sessions and do not know `LongValue`. A response to a write without a session therefore
//! carries a long previous value twice: in full, and then as `LongValue`. The last member of a protobuf `oneof` wins, so
//! each client sees the form that it knows.

use std::cell::Cell;
use std::io;
use std::ops::Range;

use bytes::BufMut;
use openconsensus::{ApplyBatch, Freshness, Index, Payload};
use openconsensus_memstore::kv::{Command, Kv, KvMap, Response, TOLD_BYTES_MAX, apply_command};
use openconsensus_redb::kv::{KeyChanges, WatchedKv};
use openconsensus_redb::{Application, BoxError, StateTable, Transaction};
use prost::Message;
use serde_json::Value;

use crate::client::{Client, ClientError};
use crate::proto::{ApplyRequest, ApplyResponse, CommandResponse, command_response};

/// The most bytes of long values in one response. With the rest, it fits gRPC's default limit of 4 MiB.
pub(crate) const VALUE_BYTES_MAX: usize = 3 << 20;

/// The same limit on a stream, where many responses may wait unread.
pub(crate) fn stream_value_bytes_max(request: &ApplyRequest) -> usize {
    if request.session.is_some() { 0 } else { VALUE_BYTES_MAX.min(request.encoded_len() + (64 << 10)) }
}

/// Keeps long previous values in the responses to commands without a session. Such responses are not stored, so they may
/// depend on how a replica batches entries.
pub struct FullResponses<F>(pub(crate) WatchedKv<F>);

impl<F: Fn(&Range<Index>, KeyChanges) + Send + 'static> Application<Kv> for FullResponses<F> {
    fn tables(&self) -> Vec<StateTable> {
        self.0.tables()
    }

    fn apply(
        &self,
        transaction: &Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        let entries = batch.entries();
        let has_no_session = |payload: &Payload<Kv>| matches!(payload, Payload::Command(_));
        if !entries.iter().any(|entry| has_no_session(&entry.payload)) {
            return self.0.apply(transaction, batch);
        }
        let mut budget = entries.size_bytes() + VALUE_BYTES_MAX as u64;
        self.0.apply_with(transaction, batch, |map, index, command| {
            let mut map = Recording { map, previous: Cell::default() };
            let response = apply_command(&mut map, command)?;
            let Response::Long { set, bytes } = response else { return Ok(response) };
            if budget < bytes || !entries.at(index).is_some_and(|entry| has_no_session(&entry.payload)) {
                return Ok(response);
            }
            budget -= bytes;
            Ok(match command {
                Command::CompareAndSet { .. } => Response::Compared { set, actual: map.previous.take() },
                _ => Response::Previous(map.previous.take()),
            })
        })
    }
}

/// Remembers the last value that a map returned.
struct Recording<'a> {
    map: &'a mut dyn KvMap,
    previous: Cell<Option<Vec<u8>>>,
}

impl KvMap for Recording<'_> {
    fn get(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
        self.map.get(key).inspect(|value| self.previous.set(value.clone()))
    }

    fn put(&mut self, key: &str, value: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.map.put(key, value).inspect(|value| self.previous.set(value.clone()))
    }

    fn delete(&mut self, key: &str) -> io::Result<Option<Vec<u8>>> {
        self.map.delete(key).inspect(|value| self.previous.set(value.clone()))
    }
}

/// If `response` holds a long value in full: its length, and the response as `LongValue`.
fn abbreviated(response: &CommandResponse) -> Option<(usize, CommandResponse)> {
    let (set, bytes) = match response.response.as_ref()? {
        command_response::Response::Previous(previous) => (true, previous.value.as_ref()?.len()),
        command_response::Response::Compared(compared) => (compared.set, compared.actual.as_ref()?.len()),
        _ => return None,
    };
    (TOLD_BYTES_MAX < bytes).then(|| (bytes, Response::Long { set, bytes: bytes as u64 }.into()))
}

/// Drops the long values that exceed `budget` bytes in total.
pub(crate) fn limit(mut response: ApplyResponse, mut budget: usize) -> ApplyResponse {
    for one in &mut response.responses {
        match abbreviated(one) {
            Some((bytes, _)) if bytes <= budget => budget -= bytes,
            Some((_, short)) => *one = short,
            None => {}
        }
    }
    response
}

/// If there are long values, moves the command responses into `out`, with each long value in both forms.
pub(crate) fn encode_long_values(response: &mut ApplyResponse, out: &mut impl BufMut) {
    const RESPONSES_FIELD: u32 = 2;
    if response.responses.iter().all(|one| abbreviated(one).is_none()) {
        return;
    }
    for one in response.responses.drain(..) {
        let mut bytes = one.encode_to_vec();
        if let Some((_, short)) = abbreviated(&one) {
            bytes.extend(short.encode_to_vec());
        }
        prost::encoding::bytes::encode(RESPONSES_FIELD, &bytes, out);
    }
}

/// Adds the keys of two former queues to the output of `kv status --json`. They are always 0.
pub(crate) fn with_queue_keys(mut status: Value) -> Value {
    for member in status["members"].as_array_mut().into_iter().flatten() {
        if let Some(Value::Object(queues)) = member.pointer_mut("/status/queues") {
            queues.extend(["readers_waiting", "received_urgent_bytes"].map(|key| (key.into(), 0.into())));
        }
    }
    status
}

impl Client {
    /// Reads `key` with a lease read.
    ///
    /// # Errors
    ///
    /// See [`get`](Self::get).
    #[deprecated(note = "use `get_with(key, Freshness::LatestByLease)`")]
    pub async fn get_by_lease(&self, key: &str) -> Result<Option<Vec<u8>>, ClientError> {
        self.get_with(key, Freshness::LatestByLease).await
    }
}
