//! The byte form of consecutive messages, which every supplied network carries.
//!
//! | field | encoding |
//! | --- | --- |
//! | the length of the rest | 4 bytes, little-endian |
//! | the number of the body | 1 byte |
//! | whether ids follow (1), and whether a route does (2) | 1 byte |
//! | the recipient's cluster and store, unless they are those of the previous message | 16 bytes each, little-endian |
//! | the recipient's group, and the term | varints |
//! | the route, if there is one, and the body's fields | as in [`tables`](super::tables) |
//!
//! The length lets a reader skip what a later release has added.

use bytes::{Buf, Bytes};

use crate::codec::EntryCodec;
use crate::codec::form::{Field, put_u64, take_bytes, take_u64};
use crate::entries::EncodedEntries;
use crate::message::{Body, Message, Route};
use crate::types::{ClusterId, CodecError, Index, LogId, Recipient, StoreId, Term, TypeConfig};

const LENGTH_BYTES: usize = 4;
const HAS_IDS: u8 = 1;
const HAS_ROUTE: u8 = 2;
/// The numbers of the bodies that have entries.
const APPEND: u8 = 1;
const WRITE_REQUEST: u8 = 2;

/// Encodes the messages of one batch, without the header and checksum of the byte form.
#[derive(Clone, Copy, Debug, Default)]
pub struct BatchWriter {
    previous: (ClusterId, StoreId),
}

impl BatchWriter {
    /// Appends `message` to `out`.
    ///
    /// # Errors
    ///
    /// The codec fails, or the message exceeds 4 GiB. The batch is then unusable.
    pub fn push<C: TypeConfig, K: EntryCodec<C>>(
        &mut self,
        message: &Message<C>,
        out: &mut Vec<u8>,
    ) -> Result<(), CodecError> {
        let records = self.push_head::<C, K>(message, out)?;
        records.iter().flat_map(EncodedEntries::parts).for_each(|part| out.extend_from_slice(part));
        Ok(())
    }

    /// Like [`push`](Self::push), but returns the records of an append. The caller must send them next, and
    /// need not copy them for that.
    ///
    /// # Errors
    ///
    /// As for [`push`](Self::push).
    pub fn push_head<C: TypeConfig, K: EntryCodec<C>>(
        &mut self,
        message: &Message<C>,
        out: &mut Vec<u8>,
    ) -> Result<Option<EncodedEntries>, CodecError> {
        let Message { recipient: Recipient { cluster, store, group }, route, term, body } = message;
        let has_ids = std::mem::replace(&mut self.previous, (*cluster, *store)) != (*cluster, *store);
        let flags = (u8::from(has_ids) * HAS_IDS) | (u8::from(route.is_some()) * HAS_ROUTE);
        let start = out.len();
        out.extend_from_slice(&[0, 0, 0, 0, body.number(), flags]);
        if has_ids {
            out.extend_from_slice(&cluster.bits().to_le_bytes());
            out.extend_from_slice(&store.bits().to_le_bytes());
        }
        put_u64(*group, out);
        put_u64(*term, out);
        if let Some(route) = route {
            Field::<C, K>::put(route, out)?;
        }
        let records = if let Body::Append { prev, commit, entries } = body {
            Field::<C, K, _>::put(&(*prev, *commit), out)?;
            Some(entries.put_head::<K>(out)?)
        } else {
            body.put_fields::<K>(out)?;
            None
        };
        let length = out.len() - start - LENGTH_BYTES + records.as_ref().map_or(0, EncodedEntries::len_bytes);
        let length = u32::try_from(length).map_err(|_| CodecError::new("a message exceeds 4 GiB"))?;
        out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        Ok(records)
    }
}

/// Splits a batch into its messages. It ends after an error.
#[derive(Clone, Debug)]
pub struct BatchReader {
    bytes: Bytes,
    previous: (ClusterId, StoreId),
}

/// A message of which only the header is decoded, which needs no codec.
#[derive(Clone, Debug)]
pub struct RawMessage {
    /// As in a [`Message`].
    pub recipient: Recipient,
    /// As in a [`Message`].
    pub term: Term,
    number: u8,
    has_route: bool,
    rest: Bytes,
}

impl BatchReader {
    /// Reads what a [`BatchWriter`] has written.
    pub fn new(bytes: Bytes) -> Self {
        Self { bytes, previous: Default::default() }
    }

    fn take_message(&mut self) -> Result<RawMessage, CodecError> {
        let truncated = |_| CodecError::new("a message is truncated");
        let length = self.bytes.try_get_u32_le().map_err(truncated)? as usize;
        if self.bytes.len() < length {
            return Err(CodecError(format!(
                "a message of {length} bytes exceeds the remaining {}",
                self.bytes.len()
            )));
        }
        let mut rest = self.bytes.split_to(length);
        let [number, flags] = rest.try_get_u16().map_err(truncated)?.to_be_bytes();
        if flags & HAS_IDS != 0 {
            let cluster = ClusterId::new(rest.try_get_u128_le().map_err(truncated)?);
            self.previous = (cluster, StoreId::new(rest.try_get_u128_le().map_err(truncated)?));
        }
        let recipient =
            Recipient { cluster: self.previous.0, store: self.previous.1, group: take_u64(&mut rest)? };
        Ok(RawMessage {
            recipient,
            term: take_u64(&mut rest)?,
            number,
            has_route: flags & HAS_ROUTE != 0,
            rest,
        })
    }
}

impl Iterator for BatchReader {
    type Item = Result<RawMessage, CodecError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        (!self.bytes.is_empty()).then(|| self.take_message().inspect_err(|_| self.bytes.clear()))
    }
}

impl RawMessage {
    /// The size of a message with entries, and otherwise 0. Decoded entries share the batch's buffer, and
    /// keep all of it in memory.
    pub fn shared_bytes(&self) -> usize {
        if matches!(self.number, APPEND | WRITE_REQUEST) { self.rest.len() } else { 0 }
    }

    /// Copies the message out of the batch's buffer, and returns the original.
    #[must_use]
    pub fn detach(&mut self) -> Self {
        let copy = Self { rest: Bytes::copy_from_slice(&self.rest), ..*self };
        std::mem::replace(self, copy)
    }

    /// Decodes the rest.
    ///
    /// # Errors
    ///
    /// It is malformed, or the codec rejects a part of it.
    pub fn decode<C: TypeConfig, K: EntryCodec<C>>(mut self) -> Result<Message<C>, CodecError> {
        let route = self.take_route::<C, K>()?;
        let body = Body::take_fields::<K>(self.number, &mut self.rest)?;
        Ok(Message { recipient: self.recipient, route, term: self.term, body })
    }

    /// The [records](EncodedEntries) of a well-formed append.
    pub fn records<C: TypeConfig, K: EntryCodec<C>>(mut self) -> Option<Bytes> {
        self.take_route::<C, K>().ok().filter(|_| self.number == APPEND)?;
        let _prev_commit_and_first: (LogId, (Index, Index)) = Field::<C, K, _>::take(&mut self.rest).ok()?;
        take_bytes(&mut self.rest).ok()
    }

    fn take_route<C: TypeConfig, K: EntryCodec<C>>(&mut self) -> Result<Option<Route<C>>, CodecError> {
        self.has_route.then(|| Field::<C, K>::take(&mut self.rest)).transpose()
    }
}

/// The messages fill the value.
impl<C: TypeConfig, K: EntryCodec<C>> Field<C, K> for Vec<Message<C>> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let mut writer = BatchWriter::default();
        self.iter().try_for_each(|message| writer.push::<C, K>(message, out))
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        BatchReader::new(std::mem::take(bytes)).map(|message| message?.decode::<C, K>()).collect()
    }
}

/// A batch of one.
impl<C: TypeConfig, K: EntryCodec<C>> Field<C, K> for Message<C> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        BatchWriter::default().push::<C, K>(self, out)
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        let mut reader = BatchReader::new(std::mem::take(bytes));
        let message = reader.take_message()?;
        *bytes = reader.bytes;
        message.decode::<C, K>()
    }
}
