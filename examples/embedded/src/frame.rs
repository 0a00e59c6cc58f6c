//! The framing of the store and the transport: a length and a CRC-32 of four bytes each, then a value in
//! postcard.
//!
//! The library's types lie in those values as their [`ByteForm`], which later releases can read.

use std::io::{self, Read};

use openconsensus::{ByteForm, PostcardCodec};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::state::Kv;

pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let payload = postcard::to_vec(value).map_err(io::Error::other)?;
    let length = u32::try_from(payload.len()).map_err(|_| io::Error::other("a frame exceeds 4 GiB"))?;
    Ok([&length.to_le_bytes()[..], &crc32fast::hash(&payload).to_le_bytes(), &payload].concat())
}

/// Returns the payload of the first frame and the bytes after it, if that frame is intact.
pub(crate) fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (crc, rest) = rest.split_first_chunk()?;
    let (payload, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    // A crash can leave zeros, which would pass for an empty payload.
    (!payload.is_empty() && crc32fast::hash(payload) == u32::from_le_bytes(*crc)).then_some((payload, rest))
}

pub(crate) fn decode<T: DeserializeOwned>(payload: &[u8]) -> io::Result<T> {
    postcard::from_bytes(payload).map_err(io::Error::other)
}

pub(crate) fn read<T: DeserializeOwned>(mut stream: impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    // The buffer grows with the bytes that arrive, whatever the length claims.
    let mut frame = length.to_vec();
    stream.take(4 + u64::from(u32::from_le_bytes(length))).read_to_end(&mut frame)?;
    let corrupt = || io::Error::new(io::ErrorKind::InvalidData, "a frame is truncated or corrupt");
    decode(split(&frame).ok_or_else(corrupt)?.0)
}

pub(crate) fn pack(value: &impl ByteForm<Kv>) -> io::Result<Vec<u8>> {
    value.to_bytes::<PostcardCodec>()
}

pub(crate) fn unpack<T: ByteForm<Kv>>(bytes: Vec<u8>) -> io::Result<T> {
    T::from_bytes::<PostcardCodec>(bytes)
}
