//! Segment headers and file names, as specified in `FORMAT.md`.

use openconsensus_store_common::Identity;

use crate::frame::SegmentId;

/// The format version that this crate reads and writes.
pub(crate) const VERSION: u32 = 5;
const MAGIC: [u8; 8] = *b"OCWAL\r\n\0";
/// The size of a segment header, and so the offset of the first frame.
pub(crate) const SEGMENT_HEADER_BYTES: usize = 4096;
const NAMES_OFFSET: usize = 56;
/// The maximum combined length of the cluster, node and codec names in a header.
pub(crate) const NAMES_BYTES_MAX: usize = SEGMENT_HEADER_BYTES - NAMES_OFFSET;

/// The header of a segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    /// The log id, chosen at random when the log is created.
    pub log: u64,
    /// The segment number, counted from 1.
    pub number: u64,
    /// The minimum file length in bytes.
    pub segment_bytes: u64,
    /// Whether the file was zero-filled. If not, it is recycled and contains stale frames.
    pub is_blank: bool,
    /// The cluster and node that own the log.
    pub identity: Identity,
    /// The name of the codec for commands, memberships and node ids.
    pub codec: String,
}

/// Why a segment header cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HeaderError {
    /// The magic number is wrong: the file is not a segment.
    Foreign,
    /// The header is intact, but has another format version.
    Version(u32),
    Corrupt(&'static str),
}

impl SegmentHeader {
    /// Encodes the header. Panics if the names exceed [`NAMES_BYTES_MAX`].
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(SEGMENT_HEADER_BYTES);
        bytes.extend(MAGIC);
        bytes.extend(VERSION.to_le_bytes());
        bytes.extend([0; 4]);
        bytes.extend(self.log.to_le_bytes());
        bytes.extend(self.number.to_le_bytes());
        bytes.extend(self.segment_bytes.to_le_bytes());
        let names = [&self.identity.cluster, &self.identity.node, &self.codec];
        for name in names {
            bytes.extend((name.len() as u32).to_le_bytes());
        }
        bytes.extend(u32::from(self.is_blank).to_le_bytes());
        for name in names {
            bytes.extend(name.as_bytes());
        }
        assert!(bytes.len() <= SEGMENT_HEADER_BYTES, "the segment header would take {} bytes", bytes.len());
        bytes.resize(SEGMENT_HEADER_BYTES, 0);
        let sum = Self::sum(&bytes);
        bytes[12..16].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    fn sum(bytes: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&bytes[..12]);
        hasher.update(&bytes[16..]);
        hasher.finalize()
    }

    /// Decodes `bytes`, which must be exactly the header.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        if bytes.len() < SEGMENT_HEADER_BYTES {
            return Err(HeaderError::Corrupt("it is too short for a header"));
        }
        if bytes[..8] != MAGIC {
            // Zeros indicate a segment whose header the disk lost, rather than a file of another program.
            let is_zeroed = bytes.iter().all(|byte| *byte == 0);
            return Err(if is_zeroed {
                HeaderError::Corrupt("its header is all zeros")
            } else {
                HeaderError::Foreign
            });
        }
        let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
        let is_intact = u32_at(12) == Self::sum(bytes);
        if u32_at(8) != VERSION {
            return Err(if is_intact {
                HeaderError::Version(u32_at(8))
            } else {
                HeaderError::Corrupt("the checksum of its header is wrong")
            });
        }
        if !is_intact {
            return Err(HeaderError::Corrupt("the checksum of its header is wrong"));
        }
        let mut at = NAMES_OFFSET;
        let mut name = |length_at: usize| {
            let end = at.checked_add(u32_at(length_at) as usize).filter(|end| *end <= SEGMENT_HEADER_BYTES);
            let end = end.ok_or(HeaderError::Corrupt("a name in its header is too long"))?;
            let name = std::str::from_utf8(&bytes[at..end]);
            at = end;
            Ok(name.map_err(|_| HeaderError::Corrupt("a name in its header is not UTF-8"))?.to_string())
        };
        let identity = Identity { cluster: name(40)?, node: name(44)? };
        let codec = name(48)?;
        Ok(Self {
            log: u64_at(16),
            number: u64_at(24),
            segment_bytes: u64_at(32),
            is_blank: u32_at(52) == 1,
            identity,
            codec,
        })
    }

    /// The id that seeds the frame checksums of this segment.
    pub(crate) fn id(&self) -> SegmentId {
        SegmentId { log: self.log, number: self.number }
    }
}

const SUFFIX: &str = ".segment";
const TEMPORARY_SUFFIX: &str = ".new";

/// The file name of a segment.
pub(crate) fn segment_name(number: u64) -> String {
    format!("{number:020}{SUFFIX}")
}

/// The temporary file name of a segment that is being allocated or recycled.
pub(crate) fn temporary_name(number: u64) -> String {
    format!("{number:020}{SUFFIX}{TEMPORARY_SUFFIX}")
}

/// Parses a segment's file name.
pub(crate) fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    let number = digits.parse().ok()?;
    (digits.len() == 20 && digits.bytes().all(|digit| digit.is_ascii_digit())).then_some(number)
}

/// Whether `name` is the temporary name of a segment.
pub(crate) fn is_temporary(name: &str) -> bool {
    name.strip_suffix(TEMPORARY_SUFFIX).is_some_and(|name| segment_number(name).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> SegmentHeader {
        let identity = Identity::new("c1", 7);
        let codec = "postcard/2".into();
        SegmentHeader { log: 0x0102, number: 3, segment_bytes: 0x10000, is_blank: true, identity, codec }
    }

    #[test]
    fn header_matches_the_spec_and_round_trips() {
        assert!(include_str!("../FORMAT.md").contains(&format!("version of the format: {VERSION}\n")));
        let bytes = header().encode();
        let mut expected = b"OCWAL\r\n\0".to_vec();
        expected.extend([5, 0, 0, 0]);
        expected.extend(&bytes[12..16]);
        expected.extend([2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0]);
        expected.extend([2, 0, 0, 0, 1, 0, 0, 0, 10, 0, 0, 0, 1, 0, 0, 0]);
        expected.extend(b"c17postcard/2");
        expected.resize(4096, 0);
        assert_eq!(bytes, expected);
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&bytes[..12]);
        hasher.update(&bytes[16..]);
        assert_eq!(bytes[12..16], hasher.finalize().to_le_bytes());
        assert_eq!(SegmentHeader::decode(&bytes), Ok(header()));
    }

    #[test]
    fn distinguishes_corrupt_foreign_and_newer_headers() {
        let good = header().encode();
        for at in 0..SEGMENT_HEADER_BYTES {
            let mut bytes = good.clone();
            bytes[at] ^= 0x40;
            assert!(SegmentHeader::decode(&bytes).is_err(), "byte {at}");
        }
        assert_eq!(SegmentHeader::decode(&[0; 4096]), Err(HeaderError::Corrupt("its header is all zeros")));
        assert_eq!(SegmentHeader::decode(&[b'x'; 4096]), Err(HeaderError::Foreign));
        let mut newer = good;
        newer[8] = 6;
        let sum = SegmentHeader::sum(&newer);
        newer[12..16].copy_from_slice(&sum.to_le_bytes());
        assert_eq!(SegmentHeader::decode(&newer), Err(HeaderError::Version(6)));
    }

    #[test]
    fn parses_only_valid_segment_names() {
        assert_eq!(segment_name(42), "00000000000000000042.segment");
        assert_eq!(segment_number("00000000000000000042.segment"), Some(42));
        assert!(is_temporary(&temporary_name(42)));
        for name in
            ["42.segment", "0000000000000000004x.segment", "+0000000000000000042.segment", "lock", ".segment"]
        {
            assert_eq!(segment_number(name), None, "{name}");
            assert!(!is_temporary(&format!("{name}.new")), "{name}");
        }
        assert_eq!(segment_number(&temporary_name(42)), None);
        assert!(!is_temporary(&segment_name(42)));
    }
}
