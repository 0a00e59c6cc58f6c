//! The wire protocol: the handshake, version negotiation, and the conversion of messages to and from protobuf.

pub(crate) mod codec;
pub(crate) mod compression;
pub(crate) mod handshake;
pub(crate) mod message;
pub(crate) mod versions;
