//! A protobuf codec that reserves the exact size of each request before encoding it.

use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::ProstDecoder;

/// The codec of the generated client and server.
#[derive(Debug)]
pub(crate) struct RequestCodec<T, U> {
    types: PhantomData<fn(T) -> U>,
}

impl<T, U> Default for RequestCodec<T, U> {
    fn default() -> Self {
        Self { types: PhantomData }
    }
}

impl<T: Encode + Send + 'static, U: Message + Default + 'static> Codec for RequestCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = RequestEncoder<T>;
    type Decoder = ProstDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        RequestEncoder { types: PhantomData }
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::default())
    }
}

/// The encoder of [`RequestCodec`].
#[derive(Debug)]
pub(crate) struct RequestEncoder<T> {
    types: PhantomData<fn(T)>,
}

impl<T: Encode> Encoder for RequestEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, item: T, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.encode_into(out);
        Ok(())
    }
}

/// A value that can be encoded as protobuf.
pub(crate) trait Encode {
    fn encode_into(&self, out: &mut EncodeBuf<'_>);
}

impl<T: Message> Encode for T {
    fn encode_into(&self, out: &mut EncodeBuf<'_>) {
        // Growing the buffer during encoding would copy its contents repeatedly.
        out.reserve(self.encoded_len());
        self.encode_raw(out);
    }
}
