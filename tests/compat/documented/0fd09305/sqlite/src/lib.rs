//! The types of a key-value store, and their protobuf codec. The library encodes its own types with [`openconsensus::ByteForm`].

mod database;
#[path = "../../http/src/lib.rs"]
pub mod http;
pub mod log;
pub mod state;
mod view;

use bytes::Bytes;
use openconsensus::{CodecError, EntryCodec, TypeConfig};
use prost::Message;

/// Sets a key.
#[derive(Clone, PartialEq, Message)]
pub struct Put {
    /// The key.
    #[prost(string, tag = "1")]
    pub key: String,
    /// Its new value.
    #[prost(string, tag = "2")]
    pub value: String,
}

/// The application's types.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct App;

impl TypeConfig for App {
    type Command = Put;
    /// The key's version: how often it has been set.
    type Response = u64;
    type NodeId = u64;
    type Node = String;

    fn command_bytes(put: &Put) -> u64 {
        (size_of::<Put>() + put.encoded_len()) as u64
    }
}

/// Encodes the four types with prost.
pub struct Codec;

macro_rules! with_prost {
    ($encode:ident, $decode:ident, $type:ty) => {
        fn $encode(value: &$type, out: &mut Vec<u8>) -> Result<(), CodecError> {
            value.encode(out).map_err(CodecError::new)
        }

        fn $decode(bytes: Bytes) -> Result<$type, CodecError> {
            Message::decode(bytes).map_err(CodecError::new)
        }
    };
}

impl EntryCodec<App> for Codec {
    const NAME: &'static str = "sqlite-example/1";

    with_prost!(encode_command, decode_command, Put);
    with_prost!(encode_response, decode_response, u64);
    with_prost!(encode_node_id, decode_node_id, u64);
    with_prost!(encode_node, decode_node, String);

    /// Rejects a write that the encoding would alter.
    fn read_back_command(original: &Put, bytes: Bytes) -> Result<Put, CodecError> {
        let put = Self::decode_command(bytes)?;
        if put == *original {
            Ok(put)
        } else {
            Err(CodecError::new("the command changes when it is decoded"))
        }
    }
}
