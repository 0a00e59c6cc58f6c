//! Verifies the parts of a database that fjall uses before it has checked them.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use openconsensus_store_common::invalid_data;
use xxhash_rust::xxh3::xxh3_128;

/// A table file ends with a magic number, two tags, and the checksum, offset and length of its table of
/// contents.
const TRAILER_BYTES: usize = 6 + 16 + 8 + 8;
/// A table of contents names about seven sections.
const CONTENTS_BYTES_MAX: u64 = 4096;

/// Verifies the current manifest of a keyspace, and the table of contents of each file that it names. Other
/// files may be unfinished.
pub(super) fn keyspace(path: &Path) -> io::Result<()> {
    let ids = table_ids(&manifest(path)?)?;
    ids.iter().try_for_each(|id| table(&path.join("tables").join(id.to_string())))
}

/// The files that [`keyspace`] needs.
pub(super) fn required_files(keyspace: &Path) -> io::Result<Vec<PathBuf>> {
    let manifest = manifest(keyspace)?;
    let tables = table_ids(&manifest)?.into_iter().map(|id| keyspace.join("tables").join(id.to_string()));
    Ok([keyspace.join("current"), manifest].into_iter().chain(tables).collect())
}

pub(super) fn read_required(path: &Path) -> io::Result<Vec<u8>> {
    required(path, fs::read(path))
}

/// fjall stores the checksum of a manifest, but does not verify it. It would delete the files that a corrupt
/// one omits, and begin an empty tree if `current` is missing.
fn manifest(keyspace: &Path) -> io::Result<PathBuf> {
    let path = keyspace.join("current");
    let current = read_required(&path)?;
    let fields = current.split_first_chunk().and_then(|(number, rest)| Some((*number, *rest.first_chunk()?)));
    let (number, checksum) =
        fields.ok_or_else(|| invalid_data(format!("{} is truncated", path.display())))?;
    let path = keyspace.join(format!("v{}", u64::from_le_bytes(number)));
    if xxh3_128(&read_required(&path)?) != u128::from_le_bytes(checksum) {
        return Err(invalid_data(format!("the checksum of {} is wrong", path.display())));
    }
    Ok(path)
}

/// The table files in a verified manifest, which lists levels of runs of tables.
fn table_ids(manifest: &Path) -> io::Result<Vec<u64>> {
    let unreadable = || invalid_data(format!("{} lists no tables", manifest.display()));
    let archive = sfa::Reader::new(manifest).map_err(|error| match error {
        sfa::Error::Io(error) => error,
        _ => unreadable(),
    })?;
    let input = &mut archive.toc().section(b"tables").ok_or_else(unreadable)?.buf_reader(manifest)?;
    let mut ids = Vec::new();
    for _level in 0..u8::from_le_bytes(take(input)?) {
        for _run in 0..u8::from_le_bytes(take(input)?) {
            for _table in 0..u32::from_le_bytes(take(input)?) {
                ids.push(u64::from_le_bytes(take(input)?));
                // The type of the checksum, the checksum, and a sequence number.
                take::<{ 1 + 16 + 8 }>(input)?;
            }
        }
    }
    Ok(ids)
}

/// fjall allocates for the count in a table of contents before it verifies the checksum, and a failed
/// allocation aborts the process. Every other length in the file is under a checksum that fjall verifies
/// first.
fn table(path: &Path) -> io::Result<()> {
    let corrupt = || invalid_data(format!("the table of contents of {} is corrupt", path.display()));
    let file = &mut required(path, File::open(path))?;
    let end = file.metadata()?.len().checked_sub(TRAILER_BYTES as u64).ok_or_else(corrupt)?;
    file.seek(SeekFrom::Start(end))?;
    let trailer = take::<TRAILER_BYTES>(file)?;
    let fields = &mut &trailer[6..];
    let (checksum, start) = (u128::from_le_bytes(take(fields)?), u64::from_le_bytes(take(fields)?));
    let len = end.checked_sub(start).filter(|len| *len <= CONTENTS_BYTES_MAX).ok_or_else(corrupt)?;
    let mut contents = vec![0; len as usize];
    file.seek(SeekFrom::Start(start))?;
    file.read_exact(&mut contents)?;
    if xxh3_128(&contents) == checksum { Ok(()) } else { Err(corrupt()) }
}

fn take<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn required<T>(path: &Path, result: io::Result<T>) -> io::Result<T> {
    result.map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => invalid_data(format!("{} is missing", path.display())),
        _ => error,
    })
}
