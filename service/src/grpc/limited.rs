//! A protobuf codec that checks a request before decoding it: a list of tiny messages decodes to many times
//! its size.

use std::any::TypeId;
use std::marker::PhantomData;

use bytes::Buf as _;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// A request that has a limit on its contents.
pub trait Limit: 'static {
    /// Checks the encoded request.
    ///
    /// # Errors
    ///
    /// The status that rejects it.
    fn check(encoded: &[u8]) -> Result<(), Status>;
}

/// A codec for generated code. It encodes `T` and decodes `U`, which it first checks if that is the request
/// `L`.
#[derive(Debug)]
pub struct LimitedCodec<T, U, L>(PhantomData<fn(T, L) -> U>);

impl<T, U, L> Default for LimitedCodec<T, U, L> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + 'static, U: Message + Default + 'static, L: Limit> Codec for LimitedCodec<T, U, L> {
    type Encode = T;
    type Decode = U;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self::default()
    }

    fn decoder(&mut self) -> Self {
        Self::default()
    }
}

impl<T: Message, U, L> Encoder for LimitedCodec<T, U, L> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.reserve(item.encoded_len());
        item.encode_raw(out);
        Ok(())
    }
}

impl<T, U: Message + Default + 'static, L: Limit> Decoder for LimitedCodec<T, U, L> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, bytes: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        if TypeId::of::<U>() == TypeId::of::<L>() {
            L::check(bytes.chunk())?;
        }
        U::decode(bytes).map(Some).map_err(|error| Status::internal(error.to_string()))
    }
}

/// The embedded messages in field `number`. Stops at malformed input, which the decoder then reports.
pub fn embedded_messages(mut message: &[u8], number: u32) -> impl Iterator<Item = &[u8]> {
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
