//! Files that are compressed with zstd.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use openconsensus_store_common::room::free_bytes;

use super::atomic_file::AtomicFile;
use super::outcome::{Failure, Result};

/// The magic numbers of other compressors and archivers.
const OTHER_FORMATS: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gzip"),
    (b"BZh", "bzip2"),
    (b"\xfd7zX", "xz"),
    (b"\x04\x22\x4d\x18", "lz4"),
    (b"PK\x03\x04", "zip"),
];
const UNAVAILABLE: &str = "compression needs a program that was built with the feature `zstd`";

pub(crate) fn check_available() -> Result<()> {
    if cfg!(feature = "zstd") { Ok(()) } else { Err(Failure::usage(UNAVAILABLE)) }
}

/// Writes the compressed content of `from` to `to`. The tool `zstd` reads it too.
pub(crate) fn compress(from: &Path, to: &mut AtomicFile) -> io::Result<()> {
    codec::compress(File::open(from)?, to)
}

/// If `path` is compressed, expands it into a temporary file, which may take nine tenths of the free space.
/// The outer error is a fault of this machine, and the inner one of the file.
pub(crate) fn expand(path: &Path) -> Result<io::Result<Option<AtomicFile>>> {
    let (start, file) = match open(path) {
        Ok(opened) => opened,
        Err(error) => return Ok(Err(error)),
    };
    if let Some((_, tool)) = OTHER_FORMATS.iter().find(|(magic, _)| start.starts_with(magic)) {
        return Err(Failure::refused(format!(
            "{} is compressed with {tool}: decompress it first",
            path.display()
        )));
    }
    if !is_zstd(&start) {
        return Ok(Ok(None));
    }
    check_available()?;
    let dir = std::env::temp_dir();
    let local = |error: io::Error| {
        Failure::negative(format!(
            "cannot decompress {} into {}, which TMPDIR sets: {error}",
            path.display(),
            dir.display()
        ))
    };
    let mut expanded = AtomicFile::create(&dir.join("openconsensus-expanded")).map_err(local)?;
    match expand_within(file, free_bytes(&dir).map_err(local)? / 10 * 9, &mut expanded) {
        Ok(()) => Ok(Ok(Some(expanded))),
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Err(local(error)),
        Err(error) => Ok(Err(io::Error::new(error.kind(), format!("cannot decompress it: {error}")))),
    }
}

/// The content of `path`, expanded while it is read if it is compressed.
pub(crate) fn read(path: &Path) -> io::Result<Box<dyn Read>> {
    let (start, file) = open(path)?;
    Ok(if is_zstd(&start) { Box::new(codec::decoder(file)?) } else { Box::new(file) })
}

/// The first four bytes of a file, and all of it.
fn open(path: &Path) -> io::Result<(Vec<u8>, impl Read + use<>)> {
    let (file, mut start) = (File::open(path)?, Vec::new());
    (&file).take(4).read_to_end(&mut start)?;
    Ok((start.clone(), io::Cursor::new(start).chain(file)))
}

/// Whether this is the magic number of a frame, or of a skippable frame, with which `pzstd` begins (RFC 8878,
/// section 3.1).
fn is_zstd(start: &[u8]) -> bool {
    matches!(start, [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18])
}

fn expand_within(from: impl Read, bytes_max: u64, to: &mut impl io::Write) -> io::Result<()> {
    if bytes_max < io::copy(&mut codec::decoder(from)?.take(bytes_max + 1), to)? {
        return Err(io::Error::new(
            io::ErrorKind::StorageFull,
            format!("it expands to more than the {bytes_max} bytes that are available"),
        ));
    }
    Ok(())
}

#[cfg(feature = "zstd")]
mod codec {
    use std::io::{Read, Result, Write, copy};

    pub(super) fn compress(mut from: impl Read, to: impl Write) -> Result<()> {
        let mut encoder = zstd::Encoder::new(to, zstd::DEFAULT_COMPRESSION_LEVEL)?;
        encoder.include_checksum(true)?;
        copy(&mut from, &mut encoder)?;
        encoder.finish().map(drop)
    }

    pub(super) fn decoder(from: impl Read) -> Result<impl Read> {
        let mut decoder = zstd::Decoder::new(from)?;
        // The largest window of `zstd --long`. Only as much of it as the content fills takes memory.
        decoder.window_log_max(if cfg!(target_pointer_width = "64") { 31 } else { 30 })?;
        Ok(decoder)
    }
}

#[cfg(not(feature = "zstd"))]
mod codec {
    use std::io::{Empty, Error, Read, Result, Write};

    pub(super) fn compress(_: impl Read, _: impl Write) -> Result<()> {
        Err(Error::other(super::UNAVAILABLE))
    }

    pub(super) fn decoder(_: impl Read) -> Result<Empty> {
        Err(Error::other(super::UNAVAILABLE))
    }
}

#[cfg(all(test, feature = "zstd"))]
mod tests {
    use super::*;

    #[test]
    fn expansion_stops_at_the_limit() {
        let mut frame = Vec::new();
        codec::compress(io::repeat(7).take(1 << 20), &mut frame).unwrap();
        expand_within(&frame[..], 1 << 20, &mut io::sink()).unwrap();
        let mut written = Vec::new();
        let error = expand_within(&frame[..], 1000, &mut written).unwrap_err();
        assert_eq!((error.kind(), written.len()), (io::ErrorKind::StorageFull, 1001));
    }
}
