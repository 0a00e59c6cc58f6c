//! Compresses requests with zstd.
//!
//! A node that can decompress announces it in its response to a `Messages` call. A sender that compresses a
//! snapshot announces it in the request, and every chunk is then one zstd frame.

use bytes::Bytes;
use tonic::metadata::MetadataMap;

const KEY: &str = "openconsensus-compression";
const NAME: &str = "zstd";

/// The limit on the original size of a frame. Frames are processed on executor threads, so this also bounds
/// the delay of other tasks.
pub(crate) const BYTES_MAX: usize = 4 << 20;

pub(crate) fn announce(metadata: &mut MetadataMap) {
    if cfg!(feature = "zstd") {
        metadata.insert(KEY, NAME.try_into().expect("the name is ASCII"));
    }
}

pub(crate) fn is_announced(metadata: &MetadataMap) -> bool {
    metadata.get(KEY).is_some_and(|value| value == NAME)
}

/// Returns one frame, which states its original size.
pub(crate) fn compress(bytes: &[u8]) -> Result<Bytes, String> {
    codec::compress(bytes).map(Bytes::from).map_err(|error| format!("cannot compress: {error}"))
}

/// Decompresses one frame, if its original has at most `limit` and [`BYTES_MAX`] bytes.
pub(crate) fn decompress(frame: &[u8], limit: usize) -> Result<Bytes, String> {
    codec::decompress(frame, limit.min(BYTES_MAX))
        .map(Bytes::from)
        .map_err(|error| format!("cannot decompress: {error}"))
}

#[cfg(feature = "zstd")]
mod codec {
    use std::io::{Error, Result};

    const LEVEL: i32 = 1;

    pub(super) fn compress(bytes: &[u8]) -> Result<Vec<u8>> {
        let mut compressor = zstd::bulk::Compressor::new(LEVEL)?;
        compressor.include_checksum(true)?;
        compressor.compress(bytes)
    }

    pub(super) fn decompress(frame: &[u8], limit: usize) -> Result<Vec<u8>> {
        match zstd::zstd_safe::get_frame_content_size(frame) {
            // The buffer never grows, so a frame that understates its size fails.
            Ok(Some(size)) if size <= limit as u64 => zstd::bulk::decompress(frame, size as usize),
            Ok(Some(size)) => {
                Err(Error::other(format!("the data has {size} bytes, and the limit is {limit}")))
            }
            Ok(None) | Err(_) => Err(Error::other("the data is not a zstd frame that states its size")),
        }
    }
}

#[cfg(not(feature = "zstd"))]
mod codec {
    use std::io::{Error, Result};

    pub(super) fn compress(_: &[u8]) -> Result<Vec<u8>> {
        Err(Error::other("this program was built without the feature `zstd`"))
    }

    pub(super) fn decompress(frame: &[u8], _: usize) -> Result<Vec<u8>> {
        compress(frame)
    }
}

#[cfg(all(test, feature = "zstd"))]
mod tests {
    use super::*;

    #[test]
    fn the_size_limit_is_exact() {
        let frame = compress(&[7; 1000]).unwrap();
        assert_eq!(decompress(&frame, 1000).unwrap(), [7; 1000][..]);
        assert!(decompress(&frame, 999).unwrap_err().contains("1000 bytes, and the limit is 999"));
        let bomb = compress(&vec![0; BYTES_MAX + 1]).unwrap();
        assert!(decompress(&bomb, usize::MAX).unwrap_err().contains("the limit is"));
    }

    #[test]
    fn malformed_frames_are_rejected() {
        let frame = compress(&b"abc".repeat(1000)).unwrap();
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        std::io::Write::write_all(&mut encoder, &[7; 1000]).unwrap();
        let unsized_frame = encoder.finish().unwrap();
        let mut flipped = compress(b"too short to shrink").unwrap().to_vec();
        flipped[12] ^= 1;
        let truncated = (0..frame.len()).map(|end| frame[..end].to_vec());
        for bad in truncated.chain([b"not a frame".to_vec(), frame.repeat(2), unsized_frame, flipped]) {
            assert!(decompress(&bad, BYTES_MAX).unwrap_err().starts_with("cannot decompress"), "{bad:?}");
        }
    }
}
