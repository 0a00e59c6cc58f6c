//! Encodes small messages straight into the bytes of a `Batch`.
//!
//! The generated types would allocate both node ids of each message, and compute its length once for each level of nesting.

use bytes::BufMut;
use openconsensus::{Between, EntryCodec, Message, TypeConfig};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::{MESSAGE_OVERHEAD_BYTES, REQUEST_OVERHEAD_BYTES};
use crate::proto::RaftMessage;

/// A message of this size gets a request of its own, so that its entries are copied only once.
const LARGE_BYTES: usize = 32 << 10;

// Field numbers in raft.proto.
const REQUEST_BATCH: u32 = 2;
const BATCH_MESSAGES: u32 = 2;
const MESSAGE_FROM: u32 = 23;
const MESSAGE_TO: u32 = 24;

/// An encoded `Batch`.
#[derive(Debug)]
pub(crate) struct EncodedBatch(Vec<u8>);

impl EncodedBatch {
    /// An upper bound on what `put_request` writes.
    pub(super) fn request_bytes(&self) -> usize {
        REQUEST_OVERHEAD_BYTES + self.0.len()
    }

    /// Writes the `MessagesRequest` that holds this batch.
    pub(super) fn put_request(&self, out: &mut impl BufMut) {
        put_header(REQUEST_BATCH, self.0.len(), out);
        out.put_slice(&self.0);
    }
}

/// Why a message was not added to a batch.
pub(super) enum Rejected {
    /// The batch is full. The message would fit into an empty one.
    Full,
    /// The message needs its own request, or cannot be encoded.
    Unsuitable,
}

/// Builds successive batches.
#[derive(Default)]
pub(super) struct BatchEncoder {
    batch: Vec<u8>,
    /// The size of the previous batch, as an estimate for the next.
    previous_bytes: usize,
    // Scratch space for one node id, and for the fields that hold both.
    id: Vec<u8>,
    ids: Vec<u8>,
}

impl BatchEncoder {
    /// Adds a message, if the request then has at most `limit` bytes.
    pub(super) fn push<C: TypeConfig, K: EntryCodec<C>>(
        &mut self,
        message: &Message<C>,
        limit: usize,
    ) -> Result<(), Rejected> {
        let Ok(fields) = &RaftMessage::without_ids::<C, K>(message) else { return Err(Rejected::Unsuitable) };
        self.ids.clear();
        if let Some(Between { from, to }) = &message.between {
            self.push_id::<C, K>(MESSAGE_FROM, from)?;
            self.push_id::<C, K>(MESSAGE_TO, to)?;
        }
        let bytes = fields.encoded_len() + self.ids.len();
        let alone = REQUEST_OVERHEAD_BYTES + MESSAGE_OVERHEAD_BYTES + bytes;
        if LARGE_BYTES <= bytes || limit < alone {
            return Err(Rejected::Unsuitable);
        }
        if limit < self.batch.len() + alone {
            return Err(Rejected::Full);
        }
        self.batch.reserve(alone.max(std::mem::take(&mut self.previous_bytes)));
        put_header(BATCH_MESSAGES, bytes, &mut self.batch);
        fields.encode_raw(&mut self.batch);
        self.batch.extend_from_slice(&self.ids);
        Ok(())
    }

    /// Ends the batch, if it has any messages.
    pub(super) fn finish(&mut self) -> Option<EncodedBatch> {
        self.previous_bytes = self.batch.len();
        (!self.batch.is_empty()).then(|| EncodedBatch(std::mem::take(&mut self.batch)))
    }

    fn push_id<C: TypeConfig, K: EntryCodec<C>>(
        &mut self,
        field: u32,
        id: &C::NodeId,
    ) -> Result<(), Rejected> {
        self.id.clear();
        K::encode_node_id(id, &mut self.id).map_err(|_| Rejected::Unsuitable)?;
        if !self.id.is_empty() {
            put_header(field, self.id.len(), &mut self.ids);
            self.ids.extend_from_slice(&self.id);
        }
        Ok(())
    }
}

fn put_header(field: u32, bytes: usize, out: &mut impl BufMut) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(bytes as u64, out);
}

#[cfg(test)]
mod tests {
    use openconsensus::{ClusterId, PostcardCodec, Recipient, StoreId};

    use super::*;
    use crate::send::frames::request;
    use crate::wire::message::tests::bodies;

    #[test]
    fn output_matches_generated_encoder() {
        let mut encoder = BatchEncoder::default();
        let recipient = Recipient { cluster: ClusterId::new(1 << 70), store: StoreId::new(9), group: 300 };
        for (recipient, between) in
            [(Recipient::default(), None), (recipient, Some(Between { from: 0, to: u64::MAX }))]
        {
            let (mut expected, mut bytes) = (Vec::new(), Vec::new());
            for body in bodies() {
                let message = Message { recipient, between, term: 7, body };
                assert!(encoder.push::<_, PostcardCodec>(&message, usize::MAX).is_ok());
                expected.push(RaftMessage::new::<_, PostcardCodec>(&message).unwrap());
            }
            encoder.finish().unwrap().put_request(&mut bytes);
            assert_eq!(bytes, request(expected).encode_to_vec());
        }
    }
}
