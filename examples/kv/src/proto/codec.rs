//! The codec of the client protocol. It rejects a request with too many operations before decoding it, because decoding
//! alone would delay other clients.

use std::any::TypeId;
use std::marker::PhantomData;

use prost::Message;
use prost::bytes::Buf as _;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::{ProstDecoder, ProstEncoder};

use super::ApplyRequest;

/// Maximum operations in one request, counting each command of a batch. Applying that many blocks a node's state
/// machine for tens of milliseconds.
pub const OPERATIONS_MAX: usize = 10_000;

/// The codec of the generated client and server.
#[derive(Debug)]
pub(crate) struct LimitedCodec<T, U> {
    types: PhantomData<fn(T) -> U>,
}

impl<T, U> Default for LimitedCodec<T, U> {
    fn default() -> Self {
        Self { types: PhantomData }
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> Codec for LimitedCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = LimitedDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::default())
    }

    fn decoder(&mut self) -> Self::Decoder {
        LimitedDecoder(ProstDecoder::new(BufferSettings::default()))
    }
}

/// Counts the operations of a request before decoding it.
#[derive(Debug)]
pub(crate) struct LimitedDecoder<U>(ProstDecoder<U>);

impl<U: Message + Default + 'static> Decoder for LimitedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        if TypeId::of::<U>() == TypeId::of::<ApplyRequest>() && OPERATIONS_MAX < operations(bytes.chunk()) {
            return Err(Status::out_of_range(format!(
                "the request has more than {OPERATIONS_MAX} operations: send them in several requests"
            )));
        }
        self.0.decode(bytes)
    }
}

/// Counts the operations of an encoded [`ApplyRequest`], up to one more than the limit.
fn operations(request: &[u8]) -> usize {
    const COMMANDS: u32 = 1;
    const BATCH: u32 = 4;
    let in_batches = |command| parts(command, BATCH).flat_map(|batch| parts(batch, COMMANDS));
    let commands = parts(request, COMMANDS);
    commands.flat_map(|command| 0..in_batches(command).count().max(1)).take(OPERATIONS_MAX + 1).count()
}

/// The embedded messages in field `number`. Stops at malformed input, which the decoder then reports.
fn parts(mut message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        while !message.is_empty() {
            let (tag, kind) = decode_key(&mut message).ok()?;
            if kind != WireType::LengthDelimited {
                skip_field(kind, tag, &mut message, DecodeContext::default()).ok()?;
                continue;
            }
            let bytes = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
            let (part, rest) = message.split_at_checked(bytes)?;
            message = rest;
            if tag == number {
                return Some(part);
            }
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use openconsensus_memstore::kv;

    use super::*;
    use crate::proto::Command;

    #[test]
    fn counts_each_command_of_a_batch() {
        let put = || kv::Command::Put { key: "k".into(), value: vec![1; 300] };
        let delete = || kv::Command::Delete { key: "k".into() };
        let count = |commands: Vec<kv::Command>| {
            let commands = commands.into_iter().map(Command::from).collect();
            operations(&ApplyRequest { commands, no_wait: true, ..ApplyRequest::default() }.encode_to_vec())
        };
        assert_eq!(count(vec![]), 0);
        assert_eq!(count(vec![put(), delete()]), 2);
        assert_eq!(count(vec![put(), kv::Command::Batch(vec![delete(), put(), delete()]), delete()]), 5);
        assert_eq!(count(vec![kv::Command::Batch(vec![])]), 1);
        assert_eq!(count((0..OPERATIONS_MAX).map(|_| delete()).collect()), OPERATIONS_MAX);
        assert_eq!(
            count(vec![kv::Command::Batch((0..300_000).map(|_| delete()).collect())]),
            OPERATIONS_MAX + 1
        );
        assert_eq!(operations(&[0xff; 30]), 0, "malformed input");
    }
}
