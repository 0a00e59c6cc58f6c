//! Verifies and reads a stream that was saved to a file.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use bytes::Bytes;

use super::manifest::{self, Content, MAGIC, Manifest};
use super::send::CHUNK_BYTES;
use crate::error::invalid_data;

/// Whether the file begins as a stream of `FileSnapshots`.
pub(crate) fn is_backup(path: &Path) -> io::Result<bool> {
    Ok(read_up_to(File::open(path)?, MAGIC.len())? == MAGIC)
}

/// Verifies all checksums, and returns the byte form of the applied state.
pub(crate) fn verify_backup(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let mut header = Vec::new();
    while let Some(chunk) = read_backup(&mut file)? {
        header.extend_from_slice(&chunk);
        if let Some((manifest, rest)) = manifest::decode::<Manifest>(&header)? {
            return verify_files(&manifest, rest.chain(file)).map(|()| manifest.applied);
        }
    }
    Err(invalid_data("the backup is truncated: it ends within its list of files"))
}

/// The next chunk, or `None` at the end.
pub(crate) fn read_backup(input: impl Read) -> io::Result<Option<Bytes>> {
    read_up_to(input, CHUNK_BYTES).map(|chunk| (!chunk.is_empty()).then(|| chunk.into()))
}

fn verify_files(manifest: &Manifest, mut input: impl Read) -> io::Result<()> {
    manifest.check()?;
    for entry in &manifest.entries {
        let Some(expected) = entry.content else { continue };
        let mut file = input.by_ref().take(expected.bytes);
        let mut found = Content::default();
        while let Some(chunk) = read_backup(&mut file)? {
            found.add(&chunk);
        }
        if found != expected {
            let fault = if found.bytes < expected.bytes { "truncated" } else { "corrupt" };
            let name = entry.path(Path::new("data"));
            return Err(invalid_data(format!("the backup is {fault}, within its file {name:?}")));
        }
    }
    match read_backup(input)? {
        Some(_) => Err(invalid_data("the backup continues after its last file")),
        None => Ok(()),
    }
}

fn read_up_to(input: impl Read, bytes: usize) -> io::Result<Vec<u8>> {
    let mut chunk = Vec::with_capacity(bytes);
    input.take(bytes as u64).read_to_end(&mut chunk)?;
    Ok(chunk)
}
