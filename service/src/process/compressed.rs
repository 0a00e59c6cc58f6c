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
/// The outer error is a fault of this machine, and the inner one of the file.
pub(crate) fn expand(path: &Path) -> Result<io::Result<Option<AtomicFile>>> {
    let mut start = Vec::new();
    let opened = File::open(path)
        .and_then(|file| (&file).take(MAGIC.len() as u64).read_to_end(&mut start).map(|_| file));
    let file = match opened {
        Ok(file) if start == MAGIC => MAGIC.chain(file),
        other => return Ok(other.map(|_| None)),
    };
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
