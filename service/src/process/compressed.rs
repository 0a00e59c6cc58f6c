//! Files that are compressed with zstd.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use openconsensus_store_common::room::free_bytes;

use super::atomic_file::AtomicFile;
use super::outcome::{Failure, Result};

const MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const UNAVAILABLE: &str = "compression needs a program that was built with the feature `zstd`";

pub(crate) fn check_available() -> Result<()> {
    if cfg!(feature = "zstd") { Ok(()) } else { Err(Failure::usage(UNAVAILABLE)) }
}

/// Writes the compressed content of `from` to `to`. The tool `zstd` reads it too.
pub(crate) fn compress(from: &Path, to: &mut AtomicFile) -> io::Result<()> {
    codec::compress(File::open(from)?, to)
}

/// If `path` is compressed, expands it into a temporary file, which may take nine tenths of the free space.
pub(crate) fn expand(path: &Path) -> io::Result<Option<AtomicFile>> {
    let mut start = Vec::new();
    File::open(path)?.take(MAGIC.len() as u64).read_to_end(&mut start)?;
    if start != MAGIC {
        return Ok(None);
    }
    let dir = std::env::temp_dir();
    let advise = |error: io::Error| {
        io::Error::other(format!("cannot decompress it into {}, which TMPDIR sets: {error}", dir.display()))
    };
    let mut expanded = AtomicFile::create(&dir.join("openconsensus-expanded")).map_err(advise)?;
    let bytes_max = free_bytes(&dir).map_err(advise)? / 10 * 9;
    expand_within(File::open(path)?, bytes_max, &mut expanded).map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => advise(error),
        _ => io::Error::new(error.kind(), format!("cannot decompress it: {error}")),
    })?;
    Ok(Some(expanded))
}

fn expand_within(from: impl io::Read, bytes_max: u64, to: &mut impl io::Write) -> io::Result<()> {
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
        zstd::Decoder::new(from)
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
