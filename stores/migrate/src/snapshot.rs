//! Converts a snapshot file to format 3. Only the header differs, and with it the checksum that ends the
//! file.

use std::fs::File;
use std::io::{self, Read, Write};

use bytes::Buf;
use crc32fast::Hasher;
use openconsensus::{ClusterId, CodecError, PostcardCodec};
use openconsensus_redb::StoredConfig;

use crate::error::ensure;
use crate::v1::{AppliedStateV1, checksum, decode};

const HEADER_BYTES_MAX: usize = 16 << 20;
const BLOCK_BYTES: u64 = 1 << 20;

pub(crate) fn convert<C: StoredConfig>(mut old: File, mut new: File, cluster: ClusterId) -> io::Result<()> {
    let start = read(&mut old, 16)?;
    let length = (&start[12..]).get_u32_le() as usize;
    ensure(
        start.starts_with(b"OCSNAP\r\n\x01\0\0\0") && length <= HEADER_BYTES_MAX,
        "its header is invalid",
    )?;
    let (body, sum) = (read(&mut old, length)?, read(&mut old, 4)?);
    ensure(sum == checksum(&start, &body).to_le_bytes(), "the checksum of its header is wrong")?;
    let new_header = header::<C>(&body, cluster)?;
    let old_header = [start, body, sum].concat();
    new.write_all(&new_header)?;

    let (mut old_sum, mut new_sum) = (Hasher::new(), Hasher::new());
    old_sum.update(&old_header);
    new_sum.update(&new_header);
    let mut left = old.metadata()?.len().saturating_sub(old_header.len() as u64 + 4);
    while 0 < left {
        let block = read(&mut old, left.min(BLOCK_BYTES) as usize)?;
        old_sum.update(&block);
        new_sum.update(&block);
        new.write_all(&block)?;
        left -= block.len() as u64;
    }
    ensure(read(&mut old, 4)? == old_sum.finalize().to_le_bytes(), "its checksum is wrong")?;
    new.write_all(&new_sum.finalize().to_le_bytes())?;
    new.sync_all()
}

fn header<C: StoredConfig>(old_body: &[u8], cluster: ClusterId) -> io::Result<Vec<u8>> {
    let (name, applied): (String, AppliedStateV1<C>) = decode(old_body)?;
    let applied = applied.upgrade(cluster).map_err(CodecError::into_unsupported)?;
    let mut body = Vec::new();
    PostcardCodec::encode(&(name, applied), &mut body).map_err(io::Error::other)?;
    let mut header = [&b"OCSNAP\r\n\x03\0\0\0"[..], &(body.len() as u32).to_le_bytes(), &body].concat();
    header.extend(crc32fast::hash(&header).to_le_bytes());
    Ok(header)
}

fn read(file: &mut File, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    file.read_exact(&mut bytes)?;
    Ok(bytes)
}
