//! The wire protocol: the handshake, version negotiation, and compression.

pub(crate) mod codec;
pub(crate) mod compression;
pub(crate) mod handshake;
pub(crate) mod versions;
