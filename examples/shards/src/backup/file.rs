//! The format of a backup: a magic string, then frames.
//!
//! A frame is its length, a postcard value, and the CRC-32 of all values so far, which also detects missing
//! and reordered frames. Both numbers are 32-bit little-endian. The first value is the format version. In
//! version 2 the second is the deployment id. The others are [`Frame`]s.

use std::io::{self, ErrorKind, Read, Write};

use crc32fast::Hasher;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::control::DeploymentId;
use crate::region::Key;
use crate::versions::{Timestamp, Value, decode, encode};

const MAGIC: [u8; 8] = *b"SHARDSBK";
/// For hosts that report no deployment id.
const VERSION_WITHOUT_ID: u32 = 1;
const VERSION: u32 = 2;

/// No scan response is larger.
const FRAME_BYTES_MAX: u32 = 64 << 20;

#[derive(Serialize, Deserialize)]
enum Frame {
    Pairs(Vec<(ByteBuf, ByteBuf)>),
    /// The timestamp of the snapshot.
    End(Timestamp),
}

pub(super) struct Writer<W> {
    output: W,
    checksum: Hasher,
}

impl<W: Write> Writer<W> {
    pub(super) fn new(mut output: W, deployment: Option<DeploymentId>) -> io::Result<Self> {
        output.write_all(&MAGIC)?;
        let mut writer = Self { output, checksum: Hasher::new() };
        match deployment {
            Some(id) => writer.frame(&VERSION).and_then(|()| writer.frame(&id.bits()))?,
            None => writer.frame(&VERSION_WITHOUT_ID)?,
        }
        Ok(writer)
    }

    pub(super) fn page(&mut self, pairs: Vec<(Key, Value)>) -> io::Result<()> {
        self.frame(&Frame::Pairs(pairs.into_iter().map(|(key, value)| (key.into(), value.into())).collect()))
    }

    pub(super) fn finish(mut self, timestamp: Timestamp) -> io::Result<W> {
        self.frame(&Frame::End(timestamp)).map(|()| self.output)
    }

    fn frame(&mut self, value: &impl Serialize) -> io::Result<()> {
        let bytes = encode(value)?;
        self.checksum.update(&bytes);
        self.output.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes())?;
        self.output.write_all(&bytes)?;
        self.output.write_all(&self.checksum.clone().finalize().to_le_bytes())
    }
}

pub(super) struct Reader<R> {
    input: R,
    checksum: Hasher,
    /// The deployment that the backup was taken from, if the file records it.
    pub(super) deployment: Option<DeploymentId>,
}

fn corrupt(cause: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("the backup is corrupt: {cause}"))
}

impl<R: Read> Reader<R> {
    pub(super) fn new(mut input: R) -> io::Result<Self> {
        let mut magic = Vec::new();
        input.by_ref().take(MAGIC.len() as u64).read_to_end(&mut magic)?;
        if magic != MAGIC {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "not a backup of shards; decompress a compressed one first, and for an export, use `shards import`",
            ));
        }
        let mut reader = Self { input, checksum: Hasher::new(), deployment: None };
        match reader.frame()? {
            VERSION_WITHOUT_ID => Ok(reader),
            VERSION => Ok(Self { deployment: Some(DeploymentId::new(reader.frame()?)), ..reader }),
            found => {
                let message =
                    format!("the backup has format {found}: run the version of shards that wrote it");
                Err(io::Error::new(ErrorKind::Unsupported, message))
            }
        }
    }

    /// The next pairs, or `None` at the end of a complete file.
    pub(super) fn page(&mut self) -> io::Result<Option<Vec<(Key, Value)>>> {
        match self.frame()? {
            Frame::Pairs(pairs) => {
                Ok(Some(pairs.into_iter().map(|(key, value)| (key.into_vec(), value.into_vec())).collect()))
            }
            Frame::End(_) if self.input.read(&mut [0])? == 0 => Ok(None),
            Frame::End(_) => Err(corrupt("it has data after its end")),
        }
    }

    fn frame<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let length = u32::from_le_bytes(self.fill([0; 4])?);
        if FRAME_BYTES_MAX < length {
            return Err(corrupt("a frame is too long"));
        }
        let bytes = self.fill(vec![0; length as usize])?;
        self.checksum.update(&bytes);
        if u32::from_le_bytes(self.fill([0; 4])?) != self.checksum.clone().finalize() {
            return Err(corrupt("a checksum does not match"));
        }
        decode(&bytes)
    }

    fn fill<B: AsMut<[u8]>>(&mut self, mut buffer: B) -> io::Result<B> {
        match self.input.read_exact(buffer.as_mut()) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Err(corrupt("it is truncated")),
            result => result.map(|()| buffer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &[u8] = include_bytes!("../../tests/golden/backup-1.bin");
    const GOLDEN: &[u8] = include_bytes!("../../tests/golden/backup-2.bin");

    fn read(bytes: &[u8]) -> Result<Vec<Vec<(Key, Value)>>, ErrorKind> {
        let pages = Reader::new(bytes)
            .and_then(|mut reader| std::iter::from_fn(|| reader.page().transpose()).collect());
        pages.map_err(|error| error.kind())
    }

    #[test]
    fn both_formats_are_stable() {
        let pages = vec![vec![(vec![], vec![255])], vec![(vec![7], vec![])]];
        for (golden, deployment) in [(FORMAT_1, None), (GOLDEN, Some(DeploymentId::new(9)))] {
            let mut writer = Writer::new(Vec::new(), deployment).unwrap();
            pages.iter().for_each(|page| writer.page(page.clone()).unwrap());
            assert_eq!(writer.finish(6).unwrap(), golden);
            assert_eq!(read(golden).as_ref(), Ok(&pages));
            assert_eq!(Reader::new(golden).unwrap().deployment, deployment);
        }
    }

    #[test]
    fn every_flipped_bit_and_every_missing_range_is_detected() {
        for offset in 0..GOLDEN.len() {
            for bit in 0..8 {
                let mut bytes = GOLDEN.to_vec();
                bytes[offset] ^= 1 << bit;
                assert_eq!(read(&bytes), Err(ErrorKind::InvalidData), "bit {bit} of byte {offset}");
            }
            for end in offset + 1..=GOLDEN.len() {
                assert!(read(&[&GOLDEN[..offset], &GOLDEN[end..]].concat()).is_err(), "{offset}..{end}");
            }
        }
        assert_eq!(read(&GOLDEN.repeat(2)), Err(ErrorKind::InvalidData));
    }

    #[test]
    fn a_newer_format_is_not_called_corrupt() {
        let mut writer = Writer { output: MAGIC.to_vec(), checksum: Hasher::new() };
        writer.frame(&(VERSION + 1)).unwrap();
        assert_eq!(read(&writer.output), Err(ErrorKind::Unsupported));
    }
}
