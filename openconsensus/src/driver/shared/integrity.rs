//! Verifies the bytes of a snapshot transfer.

use std::io;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::try_unfold;

use crate::runtime::{SnapshotStream, snapshot_stream};

/// The checksum by which a transfer resumes: SipHash-1-3 with a zero key. It is part of the wire format.
pub(crate) type Checksum = siphasher::sip::SipHasher13;

/// Wraps `data` so that it also fails if its length differs from `size_bytes`.
pub(crate) fn checked(data: SnapshotStream, size_bytes: Option<u64>) -> SnapshotStream {
    snapshot_stream(try_unfold((data, size_bytes), |(mut data, mut left)| async move {
        let chunk = data.next().await.transpose()?;
        check_size(&mut left, chunk.as_ref())?;
        Ok(chunk.map(|chunk| (chunk, (data, left))))
    }))
}

/// Counts a chunk, or the end, against the bytes that are `left` of the announced size.
fn check_size(left: &mut Option<u64>, chunk: Option<&Bytes>) -> io::Result<()> {
    let Some(bytes) = left else { return Ok(()) };
    let Some(chunk) = chunk else {
        let text = || format!("the snapshot is {bytes} bytes shorter than its declared size");
        return if *bytes == 0 { Ok(()) } else { Err(io::Error::new(io::ErrorKind::UnexpectedEof, text())) };
    };
    let text = "the snapshot is longer than its declared size";
    *bytes = bytes
        .checked_sub(chunk.len() as u64)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, text))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::hash::Hasher;

    use super::*;

    #[test]
    fn checksum_is_stable_and_ignores_chunk_boundaries() {
        for at in 0..20 {
            let (mut checksum, (first, second)) = (Checksum::new(), b"bytes of one snapshot".split_at(at));
            checksum.write(first);
            checksum.write(second);
            assert_eq!(checksum.finish(), 0x4973f972be42c6f);
        }
    }
}
