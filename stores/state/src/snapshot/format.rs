//! The format of a snapshot, on disk and on the wire: a header, chunks and a trailer, each with a checksum.
//!
//! `FORMAT.md` of `openconsensus-redb` specifies the layout.

use std::io::{self, Read, Write};

use bytes::{BufMut, Bytes, BytesMut};
use crc32fast::Hasher;
use openconsensus::AppliedState;

use crate::codec::{Codec, POSTCARD, VERSION_NAMED_CODEC, VERSION_POSTCARD};
use crate::config::SendConfig;
use crate::error::{invalid_data, unsupported};
use crate::record::{encode, take};

/// The first bytes of every snapshot.
pub const MAGIC: [u8; 8] = *b"OCSNAP\r\n";

/// The content size of a full chunk.
const CHUNK_BYTES: usize = 128 << 10;
/// The longest chunk and header that a reader accepts, so that a corrupt length cannot exhaust memory.
const CHUNK_BYTES_MAX: u32 = 1 << 20;
const HEADER_BYTES_MAX: u32 = 16 << 20;

/// The header of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header<C: SendConfig> {
    /// The name of the cluster.
    pub cluster: String,
    /// The applied state at which the snapshot was taken.
    pub applied: AppliedState<C>,
}

impl<C: SendConfig> Header<C> {
    /// Returns the format version and the body.
    fn encode(&self, codec: &Codec<C>) -> io::Result<(u32, Vec<u8>)> {
        let (mut version, mut body) = (VERSION_POSTCARD, Vec::new());
        if codec.name != POSTCARD {
            version = VERSION_NAMED_CODEC;
            encode(&mut body, &codec.name)?;
        }
        encode(&mut body, &self.cluster)?;
        codec.encode_applied(&mut body, &self.applied)?;
        Ok((version, body))
    }

    fn decode(version: u32, mut body: &[u8], codec: &Codec<C>) -> io::Result<Self> {
        let found = match version {
            VERSION_POSTCARD => POSTCARD,
            VERSION_NAMED_CODEC => take(&mut body).map_err(other_version)?,
            _ => {
                return Err(other_version(format!(
                    "it has version {version} of the format, but this program knows versions {VERSION_POSTCARD} and \
                     {VERSION_NAMED_CODEC}"
                )));
            }
        };
        if found != codec.name {
            return Err(unsupported(format!(
                "the snapshot uses the codec {found:?}, not {:?}; open it with the codec that wrote it",
                codec.name
            )));
        }
        let cluster = take(&mut body).map_err(other_version)?;
        Ok(Self { cluster, applied: codec.decode_applied(body).map_err(other_version)? })
    }
}

fn other_version(cause: impl std::fmt::Display) -> io::Error {
    unsupported(format!("cannot decode the snapshot: {cause}; use the program version that wrote it"))
}

/// Writes a snapshot file. Bytes written to it become the content.
pub struct ChunkWriter<W> {
    output: W,
    chunk: Vec<u8>,
    /// The checksum of all bytes written to `output`.
    sum: Hasher,
    file_bytes: u64,
    content_bytes: u64,
}

impl<W: Write> ChunkWriter<W> {
    /// Writes the header.
    pub fn begin<C: SendConfig>(output: W, header: &Header<C>, codec: &Codec<C>) -> io::Result<Self> {
        let (version, body) = header.encode(codec)?;
        let mut bytes = MAGIC.to_vec();
        bytes.extend_from_slice(&version.to_le_bytes());
        bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&body);
        let sum = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&sum.to_le_bytes());
        let chunk = Vec::with_capacity(CHUNK_BYTES);
        let mut writer = Self { output, chunk, sum: Hasher::new(), file_bytes: 0, content_bytes: 0 };
        writer.put(&bytes)?;
        Ok(writer)
    }

    /// Writes the trailer, and returns the output and the size of the file.
    pub fn finish(mut self) -> io::Result<(W, u64)> {
        self.put_chunk()?;
        self.put(&0_u32.to_le_bytes())?;
        self.put(&self.content_bytes.to_le_bytes())?;
        let sum = self.sum.clone().finalize();
        self.put(&sum.to_le_bytes())?;
        self.output.flush()?;
        Ok((self.output, self.file_bytes))
    }

    fn put_chunk(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::take(&mut self.chunk);
        self.put(&(chunk.len() as u32).to_le_bytes())?;
        self.put(&crc32fast::hash(&chunk).to_le_bytes())?;
        self.put(&chunk)?;
        self.content_bytes += chunk.len() as u64;
        self.chunk = chunk;
        self.chunk.clear();
        Ok(())
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.sum.update(bytes);
        self.file_bytes += bytes.len() as u64;
        self.output.write_all(bytes)
    }
}

impl<W: Write> Write for ChunkWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK_BYTES {
            self.put_chunk()?;
        }
        let len = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A verified chunk or trailer.
#[derive(Debug)]
pub struct Frame {
    /// Its bytes as stored, with length and checksum.
    pub raw: Bytes,
    /// The range of the content in `raw`.
    content: std::ops::Range<usize>,
}

/// Reads a snapshot file frame by frame, and verifies each before returning it. Only the trailer proves that
/// the frames are complete and in order.
#[derive(Debug)]
pub struct FrameReader<R> {
    input: R,
    sum: Hasher,
    content_bytes: u64,
    is_at_end: bool,
}

impl<R: Read> FrameReader<R> {
    /// Reads the header, and returns it both decoded and raw.
    pub fn begin<C: SendConfig>(input: R, codec: &Codec<C>) -> io::Result<(Header<C>, Bytes, Self)> {
        let mut reader = Self { input, sum: Hasher::new(), content_bytes: 0, is_at_end: false };
        let mut raw = BytesMut::new();
        reader.take(&mut raw, 16)?;
        if raw[..8] != MAGIC {
            return Err(invalid_data("this is not a snapshot"));
        }
        let len = u32_at(&raw, 12);
        if len > HEADER_BYTES_MAX {
            return Err(invalid_data(format!("a header of {len} bytes is too long")));
        }
        reader.take(&mut raw, len as usize + 4)?;
        let (body, sum) = raw.split_at(raw.len() - 4);
        if crc32fast::hash(body) != u32_at(sum, 0) {
            return Err(invalid_data("the checksum of the header is wrong"));
        }
        // All versions frame the header alike, so its checksum tells a newer version from a flipped bit.
        let header = Header::decode(u32_at(body, 8), &body[16..], codec)?;
        Ok((header, raw.freeze(), reader))
    }

    /// The next frame, or `None` after the trailer.
    pub fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        if self.is_at_end {
            return Ok(None);
        }
        let mut raw = BytesMut::new();
        self.take(&mut raw, 4)?;
        match u32_at(&raw, 0) {
            0 => self.end(raw).map(Some),
            len if len > CHUNK_BYTES_MAX => Err(invalid_data(format!("a chunk of {len} bytes is too long"))),
            len => {
                self.take(&mut raw, 4 + len as usize)?;
                if crc32fast::hash(&raw[8..]) != u32_at(&raw, 4) {
                    let offset = self.content_bytes;
                    return Err(invalid_data(format!("the checksum of the chunk at byte {offset} is wrong")));
                }
                self.content_bytes += u64::from(len);
                let content = 8..raw.len();
                Ok(Some(Frame { raw: raw.freeze(), content }))
            }
        }
    }

    fn end(&mut self, mut raw: BytesMut) -> io::Result<Frame> {
        self.take(&mut raw, 8)?;
        let content_bytes = raw[4..].iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let sum = self.sum.clone().finalize();
        self.take(&mut raw, 4)?;
        if content_bytes != self.content_bytes {
            return Err(invalid_data(format!("{} of {content_bytes} bytes are present", self.content_bytes)));
        }
        if u32_at(&raw, 12) != sum {
            return Err(invalid_data("the checksum of the snapshot is wrong"));
        }
        if self.input.read(&mut [0])? != 0 {
            return Err(invalid_data("there are bytes after the end of the snapshot"));
        }
        self.is_at_end = true;
        Ok(Frame { raw: raw.freeze(), content: 0..0 })
    }

    /// Appends the next `len` bytes to `raw`.
    fn take(&mut self, raw: &mut BytesMut, len: usize) -> io::Result<()> {
        let start = raw.len();
        raw.put_bytes(0, len);
        self.input.read_exact(&mut raw[start..]).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => invalid_data("the snapshot is truncated"),
            _ => error,
        })?;
        self.sum.update(&raw[start..]);
        Ok(())
    }
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    bytes[offset..offset + 4].iter().rev().fold(0, |number, byte| number << 8 | u32::from(*byte))
}

/// Reads the content of a snapshot file, without its framing.
pub struct ContentReader<R> {
    frames: FrameReader<R>,
    /// The unread part of the current chunk.
    unread: Bytes,
}

impl<R: Read> ContentReader<R> {
    /// Reads the content of the remaining `frames`.
    pub fn new(frames: FrameReader<R>) -> Self {
        Self { frames, unread: Bytes::new() }
    }
}

impl<R: Read> Read for ContentReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            match self.frames.next_frame()? {
                Some(frame) => self.unread = frame.raw.slice(frame.content),
                None => return Ok(0),
            }
        }
        let len = buffer.len().min(self.unread.len());
        buffer[..len].copy_from_slice(&self.unread.split_to(len));
        Ok(len)
    }
}

#[cfg(test)]
mod tests;
