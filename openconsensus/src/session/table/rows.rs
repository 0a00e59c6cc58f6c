//! The stored form of the session table.
//!
//! A key is three big-endian numbers: the two of the session id, and the block number plus one. A value is a
//! format byte followed by little-endian 64-bit numbers. A block has its last use and its oldest open write,
//! then for each write its number, the length of its response, and the response.
//!
//! Format 2 adds the schema version row and the [`NOT_STORED`] length. Rows that need neither are written in
//! format 1, so that a rollback stays possible.

use std::collections::BTreeMap;
use std::io;
use std::sync::Once;

use bytes::{Buf, Bytes};

use crate::codec::EntryCodec;
use crate::sync::lock;
use crate::types::{CodecError, Index, LogTime, SessionId, TypeConfig};

use super::blocks::{Block, BlockId, Session, Slot};
use super::large::SMALL_BYTES_MAX;
use super::{Decisions, SessionRow, Sessions, Step, StoredBlock};

const FORMAT_1: u8 = 1;
const FORMAT_2: u8 = 2;

/// The length of a response that the codec could not store, or that was discarded.
const NOT_STORED: u64 = u64::MAX;

/// The format, the last use and the oldest open write of a block.
const BLOCK_HEADER_BYTES: usize = 17;

/// Room for a block of small responses.
const BUFFER_BYTES: usize = 512;

// Rows that belong to no session: their last number is 0.
const EXPIRED_BELOW: [u8; 24] = [0; 24];
const SCHEMA_VERSION: [u8; 24] = {
    let mut key = [0; 24];
    key[15] = 1;
    key
};

impl<C: TypeConfig> Sessions<C> {
    /// Loads the rows that a state machine has stored, in any order.
    ///
    /// A response that `K` cannot decode is no error. Its write stays deduplicated, and a retry of it gets
    /// [`SessionOver`](crate::WriteError::SessionOver).
    ///
    /// # Errors
    ///
    /// An error of `rows`; `InvalidData` if a row is corrupt; `Unsupported` if a row has a newer format, or
    /// the state has a newer [schema](TypeConfig::SCHEMA) version than this program.
    pub fn load<K: EntryCodec<C>>(
        rows: impl IntoIterator<Item = io::Result<([u8; 24], Bytes)>>,
    ) -> io::Result<Self> {
        let mut sessions = Self::default();
        for row in rows {
            let (key, row) = row?;
            let mut value = row.clone();
            match value.try_get_u8() {
                Ok(FORMAT_1 | FORMAT_2) => {}
                Ok(0) | Err(_) => return Err(corrupt("it has no format")),
                Ok(format) => {
                    let text =
                        format!("a session row has format {format}, and this program reads up to {FORMAT_2}");
                    return Err(CodecError(text).into_unsupported());
                }
            }
            match key {
                EXPIRED_BELOW => sessions.expired_below = number(&mut value)?,
                SCHEMA_VERSION => {
                    sessions.schema_version = u32::try_from(number(&mut value)?).unwrap_or(u32::MAX);
                    C::SCHEMA.check_reads(sessions.schema_version).map_err(CodecError::into_unsupported)?;
                }
                key => {
                    let id = block_id(key)?;
                    let block = decode_block::<C, K>(id.1, value)?;
                    if slots(&row)
                        .any(|(_, response)| response.is_some_and(|bytes| SMALL_BYTES_MAX < bytes.len()))
                    {
                        sessions.large.get_or_insert_default().load(id, block.last_used, &row);
                    }
                    sessions.insert(id.0, block);
                }
            }
        }
        Ok(sessions)
    }

    /// All rows, between two batches.
    pub(super) fn rows<K: EntryCodec<C>>(&self) -> BTreeMap<[u8; 24], Bytes> {
        let first = SessionRow::first_rows(self.expired_below, self.schema_version).into_iter();
        let first = first.filter(|row| row.key != EXPIRED_BELOW || 0 < self.expired_below);
        let mut rows = Vec::from_iter(first.filter_map(|row| Some((row.key, Bytes::from(row.value?)))));
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        for (id, session) in self.sessions.sorted() {
            for &Block { number, last_used, oldest_open, ref slots, .. } in &session.blocks {
                let block = StoredBlock { id: (*id, number), last_used, oldest_open, slots: 0..slots.len() };
                encode_block::<C, K>(&block, slots, &[], &mut buffer);
                rows.push((key(block.id), Bytes::copy_from_slice(&buffer)));
            }
        }
        rows.into_iter().collect()
    }

    fn insert(&mut self, id: SessionId, block: Block<C::Response>) {
        let session = self.sessions.entry(id).or_insert_with(|| {
            self.recency.list(block.last_used, id);
            Session::new(block.last_used)
        });
        session.last_used = session.last_used.max(block.last_used);
        session.oldest_open = session.oldest_open.max(block.oldest_open);
        session.slots += block.slots.len();
        self.slots += block.slots.len();
        match session.find(block.number) {
            Ok(at) => session.blocks[at] = block,
            Err(at) => session.blocks.insert(at, block),
        }
    }
}

impl<C: TypeConfig> Decisions<C> {
    /// The rows that the batch changes.
    pub(crate) fn rows<K: EntryCodec<C>>(&self, responses: &[C::Response]) -> Vec<SessionRow> {
        let mut rows = Vec::with_capacity(self.stored.len() + self.steps.len() / 8);
        for step in &self.steps {
            if let Step::Remove(id) = step {
                rows.push(SessionRow { key: key(*id), value: None });
            }
        }
        rows.extend(self.expired_below.map(|index| single(EXPIRED_BELOW, FORMAT_1, index)));
        rows.extend(self.schema_version.map(|version| single(SCHEMA_VERSION, FORMAT_2, version.into())));
        let (start, mut has_large) = (rows.len(), false);
        // The store may keep a row, so each gets an allocation of its exact size.
        let mut buffer = Vec::with_capacity(BUFFER_BYTES);
        for block in &self.stored {
            let slots = &self.slots[block.slots.clone()];
            has_large |= encode_block::<C, K>(block, slots, responses, &mut buffer);
            rows.push(SessionRow { key: key(block.id), value: Some(buffer.clone()) });
        }
        let mut large = lock(&self.large);
        if has_large || large.is_some() {
            let measure = |position: usize| {
                let mut bytes = Vec::new();
                if append_response::<C, K>(&responses[position], &mut bytes) { bytes.len() } else { 0 }
            };
            let values = rows.drain(start..).filter_map(|row| row.value);
            let mut blocks = self.stored.iter().map(|block| block.id).zip(values).collect();
            large.get_or_insert_default().limit(&self.steps, &mut blocks, &measure);
            rows.extend(
                blocks.into_iter().map(|(id, value)| SessionRow { key: key(id), value: Some(value) }),
            );
        }
        rows
    }
}

impl SessionRow {
    /// The rows of a table with this schema version, in which every session that began before entry
    /// `expired_below` has expired.
    pub(crate) fn first_rows(expired_below: Index, schema_version: u32) -> Vec<Self> {
        let version = (1 < schema_version).then(|| single(SCHEMA_VERSION, FORMAT_2, schema_version.into()));
        [single(EXPIRED_BELOW, FORMAT_1, expired_below)].into_iter().chain(version).collect()
    }
}

fn single(key: [u8; 24], format: u8, number: u64) -> SessionRow {
    SessionRow { key, value: Some([&[format], &number.to_le_bytes()[..]].concat()) }
}

/// Replaces `value` by the row of a block. Returns whether it has a large response.
///
/// Cannot fail: the commands are committed, so an error here would stop every node at every start.
fn encode_block<C: TypeConfig, K: EntryCodec<C>>(
    block: &StoredBlock,
    slots: &[(u64, Slot<C::Response>)],
    responses: &[C::Response],
    value: &mut Vec<u8>,
) -> bool {
    let pair = |first: u64, second: u64| (u128::from(second) << 64 | u128::from(first)).to_le_bytes();
    let mut has_large = false;
    value.clear();
    value.push(FORMAT_1);
    value.extend_from_slice(&pair(block.last_used.as_millis(), block.oldest_open));
    for (number, slot) in slots {
        value.extend_from_slice(&pair(*number, NOT_STORED));
        let start = value.len();
        let is_stored = match slot {
            Slot::Known(response) => append_response::<C, K>(response, value),
            Slot::Pending(position) => append_response::<C, K>(&responses[*position], value),
            Slot::Unreadable(bytes) => {
                bytes.as_ref().inspect(|bytes| value.extend_from_slice(bytes)).is_some()
            }
        };
        if is_stored {
            let length = (value.len() - start) as u64;
            has_large |= (SMALL_BYTES_MAX as u64) < length;
            value[start - 8..start].copy_from_slice(&length.to_le_bytes());
        } else {
            value.truncate(start);
            value[0] = FORMAT_2;
        }
    }
    has_large
}

/// Returns whether the appended bytes represent `response`.
fn append_response<C: TypeConfig, K: EntryCodec<C>>(response: &C::Response, out: &mut Vec<u8>) -> bool {
    let start = out.len();
    let mut result = K::encode_response(response, out);
    if C::VERIFY_COMMANDS {
        result = result.and_then(|()| K::verify_response(response, &out[start..]));
    }
    result.inspect_err(warn_once).is_ok()
}

fn decode_block<C: TypeConfig, K: EntryCodec<C>>(
    block: u64,
    mut value: Bytes,
) -> io::Result<Block<C::Response>> {
    let (last_used, oldest_open) = (LogTime::from_millis(number(&mut value)?), number(&mut value)?);
    let mut slots = Vec::new();
    while !value.is_empty() {
        let write = number(&mut value)?;
        let slot = match number(&mut value)? {
            NOT_STORED => Slot::Unreadable(None),
            length if length <= value.len() as u64 => {
                let bytes = value.split_to(length as usize);
                let response = K::decode_response(bytes.clone()).inspect_err(warn_once);
                response.map_or_else(|_| Slot::Unreadable(Some(bytes[..].into())), Slot::Known)
            }
            _ => return Err(corrupt("it is truncated")),
        };
        slots.push((write, slot));
    }
    Ok(Block { number: block, last_used, oldest_open, slots, batch: 0 })
}

/// The writes in the intact row of a block, each with its response if that is stored.
pub(super) fn slots(row: &[u8]) -> impl Iterator<Item = (u64, Option<&[u8]>)> {
    let mut rest = &row[BLOCK_HEADER_BYTES..];
    std::iter::from_fn(move || {
        let (write, length) = (rest.try_get_u64_le().ok()?, rest.get_u64_le());
        Some((write, if length == NOT_STORED { None } else { rest.split_off(..length as usize) }))
    })
}

/// The intact row of a block, with all its writes, but without the responses to some.
pub(super) fn without_responses(row: &[u8], is_discarded: impl Fn(u64) -> bool) -> Vec<u8> {
    let mut value = Vec::with_capacity(BLOCK_HEADER_BYTES + 16);
    value.extend_from_slice(&row[..BLOCK_HEADER_BYTES]);
    for (write, response) in slots(row) {
        value.extend(write.to_le_bytes());
        if let Some(response) = response.filter(|_| !is_discarded(write)) {
            value.extend((response.len() as u64).to_le_bytes());
            value.extend_from_slice(response);
        } else {
            value.extend(NOT_STORED.to_le_bytes());
            value[0] = FORMAT_2;
        }
    }
    value
}

/// The cause is the response type, so every write would repeat the warning.
fn warn_once(error: &CodecError) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            name: "raft.session.unreadable", %error,
            "a session's response cannot be read back: after a restart, a retry of its write gets SessionOver"
        );
    });
}

fn number(value: &mut Bytes) -> io::Result<u64> {
    value.try_get_u64_le().map_err(|_| corrupt("it is truncated"))
}

#[inline]
fn key((session, block): BlockId) -> [u8; 24] {
    let mut key = [0; 24];
    for (position, number) in key.as_chunks_mut().0.iter_mut().zip([session.after, session.random, block + 1])
    {
        *position = number.to_be_bytes();
    }
    key
}

fn block_id(key: [u8; 24]) -> io::Result<BlockId> {
    let [after, random, block] = [0, 8, 16].map(|at| (&key[at..]).get_u64());
    let block = block.checked_sub(1).ok_or_else(|| corrupt("its key has no block number"))?;
    Ok((SessionId { after, random }, block))
}

fn corrupt(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("a session row is corrupt: {what}"))
}
