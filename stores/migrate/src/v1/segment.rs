//! One segment of a write-ahead log.
//!
//! ```text
//! header  magic (8), version (4), checksum (4), log id (8), segment number (8), minimum file length (8),
//!         lengths of cluster, node and codec name (4 each), these names, zeros up to 4096
//! frame   checksum (4), body length (4), sequence number (8), last synced frame (8), group (8), kind (1),
//!         frame version 1 (1), zeros (6), body, zeros up to a multiple of 8
//! ```
//!
//! A frame's checksum also covers the log id and the segment number, so stale frames of a recycled segment
//! fail it.

use std::io;
use std::path::Path;

use openconsensus_store_common::{About, Identity, OpenError, invalid_data};

use super::{Fields, checksum};
use crate::error::{At, ensure};

pub(super) const HEADER_BYTES: usize = 4096;
const FRAME_HEADER_BYTES: usize = 40;
const ALIGN: usize = 8;

/// What all segments of a log have in common.
#[derive(Clone, PartialEq)]
pub(crate) struct Owner {
    log: u64,
    pub(crate) identity: Identity,
    pub(crate) codec: String,
}

pub(super) struct Segment {
    pub(super) owner: Owner,
    pub(super) configured_bytes: u64,
    bytes: Vec<u8>,
}

pub(super) struct Frame<'a> {
    pub(super) sequence: u64,
    synced: u64,
    pub(super) kind: u8,
    pub(super) body: &'a [u8],
    /// The offset of the next frame.
    pub(super) end: usize,
}

impl Segment {
    pub(super) fn read(path: &Path, number: u64) -> Result<Self, OpenError> {
        let bytes = std::fs::read(path).at(path)?;
        let header = Fields(&bytes).bytes(HEADER_BYTES).at(path)?;
        let is_intact = header[12..16] == checksum(&header[..12], &header[16..]).to_le_bytes();
        ensure(is_intact, "the checksum of its header is wrong").at(path)?;
        if !header.starts_with(b"OCWAL\r\n\0\x01\0\0\0") {
            return Err(About(path).foreign("it is not a log segment of format 1"));
        }
        let (owner, configured_bytes) = parse_header(Fields(&header[16..]), number).at(path)?;
        ensure(configured_bytes <= bytes.len() as u64, "the file is truncated").at(path)?;
        Ok(Self { owner, configured_bytes, bytes })
    }

    /// The frame at `offset`, if its checksum is valid.
    pub(super) fn frame(&self, offset: usize) -> Option<Frame<'_>> {
        self.unverified(offset).filter(|frame| self.is_intact(offset, frame))
    }

    /// Whether a frame at or after `offset` proves that frame `sequence` was fsynced.
    pub(super) fn proves_synced(&self, offset: usize, sequence: u64) -> bool {
        (offset..self.bytes.len()).step_by(ALIGN).any(|offset| {
            self.unverified(offset)
                .is_some_and(|frame| sequence <= frame.synced && self.is_intact(offset, &frame))
        })
    }

    fn unverified(&self, offset: usize) -> Option<Frame<'_>> {
        let (header, rest) = self.bytes.get(offset..)?.split_first_chunk::<FRAME_HEADER_BYTES>()?;
        let [.., kind, 1, 0, 0, 0, 0, 0, 0] = *header else { return None };
        let mut fields = Fields(&header[4..]);
        let body = rest.get(..fields.u32().ok()? as usize)?;
        let (sequence, synced) = (fields.u64().ok()?, fields.u64().ok()?);
        let end = (offset + FRAME_HEADER_BYTES + body.len()).next_multiple_of(ALIGN);
        (synced < sequence).then_some(Frame { sequence, synced, kind, body, end })
    }

    fn is_intact(&self, offset: usize, frame: &Frame<'_>) -> bool {
        let (sum, summed) = self.bytes[offset..][..FRAME_HEADER_BYTES + frame.body.len()].split_at(4);
        sum == checksum(&self.bytes[16..32], summed).to_le_bytes()
    }
}

fn parse_header(mut fields: Fields<'_>, number: u64) -> io::Result<(Owner, u64)> {
    let log = fields.u64()?;
    ensure(fields.u64()? == number, "its header has another segment number")?;
    let configured_bytes = fields.u64()?;
    let [cluster, node, codec] = [fields.u32()?, fields.u32()?, fields.u32()?].map(|length| {
        String::from_utf8(fields.bytes(length as usize)?.to_vec())
            .map_err(|error| invalid_data(error.to_string()))
    });
    Ok((
        Owner { log, identity: Identity { cluster: cluster?, node: node? }, codec: codec? },
        configured_bytes,
    ))
}
