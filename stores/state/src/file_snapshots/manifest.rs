//! The list of a snapshot's files, and the record that holds it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{invalid_data, misuse, unsupported};

pub(super) const MAGIC: [u8; 8] = *b"OCFILE\r\n";
const VERSION: u32 = 1;
/// The magic, the version and the length of the body.
const PREFIX_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 4;
/// Bounds the memory that a corrupt length can take. It suffices for half a million files with short names.
const BODY_BYTES_MAX: usize = 16 << 20;
const NAME_BYTES_MAX: usize = 512;
const COMPONENT_BYTES_MAX: usize = 255;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The index of the last applied entry.
    pub(super) index: u64,
    /// The byte form of the applied state.
    pub(super) applied: Vec<u8>,
    /// The root comes first, and each directory before what it contains.
    pub(super) entries: Vec<Entry>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    /// The path below the root, with slashes. Empty for the root.
    pub(super) name: String,
    /// `None` for a directory.
    pub(super) content: Option<Content>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Content {
    pub(super) bytes: u64,
    pub(super) checksum: u32,
}

impl Manifest {
    pub(super) fn content_bytes(&self) -> u64 {
        self.entries.iter().filter_map(|entry| Some(entry.content?.bytes)).fold(0, u64::saturating_add)
    }

    /// Checks that the entries form one tree, which no name leaves.
    pub(super) fn check(&self) -> io::Result<()> {
        let Some((root, below)) = self.entries.split_first().filter(|(root, _)| root.name.is_empty()) else {
            return Err(invalid_data("the snapshot's list of files has no root"));
        };
        let mut is_directory = BTreeMap::from([("", root.content.is_none())]);
        for Entry { name, content } in below {
            check_name(name).map_err(invalid_data)?;
            let parent = name.rsplit_once('/').map_or("", |(parent, _)| parent);
            if is_directory.get(parent) != Some(&true)
                || is_directory.insert(name, content.is_none()).is_some()
            {
                return Err(invalid_data(format!(
                    "the snapshot lists {name:?} twice, or without its directory"
                )));
            }
        }
        Ok(())
    }
}

impl Entry {
    pub(super) fn path(&self, root: &Path) -> PathBuf {
        // Joining an empty name would append a slash, which the path of a file must not have.
        if self.name.is_empty() { root.into() } else { root.join(&self.name) }
    }
}

impl Content {
    pub(super) fn add(&mut self, bytes: &[u8]) {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.checksum);
        hasher.update(bytes);
        *self = Self { bytes: self.bytes + bytes.len() as u64, checksum: hasher.finalize() };
    }
}

/// The rule is the same on all platforms, so that a build fails where a peer would reject its result.
pub(super) fn check_name(name: &str) -> Result<(), String> {
    let is_safe = |component: &str| {
        (1..=COMPONENT_BYTES_MAX).contains(&component.len())
            && !component.ends_with(['.', ' '])
            && !component.contains(['\\', ':', '\0'])
    };
    if name.len() <= NAME_BYTES_MAX && name.split('/').all(is_safe) {
        return Ok(());
    }
    Err(format!(
        "the snapshot has the unsafe file name {:?}: a name is a relative path of up to {NAME_BYTES_MAX} bytes, whose \
         components have 1 to {COMPONENT_BYTES_MAX} bytes, no backslash, colon or NUL, and no dot or space at the end",
        &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
    ))
}

pub(super) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let body = postcard::to_vec(value).map_err(io::Error::other)?;
    if BODY_BYTES_MAX < body.len() {
        return Err(misuse(format!(
            "the list of files takes {} bytes; the limit is {BODY_BYTES_MAX}",
            body.len()
        )));
    }
    let mut record = [&MAGIC[..], &VERSION.to_le_bytes(), &(body.len() as u32).to_le_bytes(), &body].concat();
    record.extend(crc32fast::hash(&record).to_le_bytes());
    Ok(record)
}

/// Returns the record at the start of `bytes` and what follows it, or `None` if it is incomplete.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<Option<(T, &[u8])>> {
    if bytes.iter().zip(MAGIC).any(|(found, expected)| *found != expected) {
        return Err(invalid_data(
            "the snapshot is corrupt, or was not built by `FileSnapshots`: if its sender runs an older program, upgrade that",
        ));
    }
    let number = |at: usize| Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?));
    let (Some(version), Some(length)) = (number(8), number(12)) else { return Ok(None) };
    let corrupt = || invalid_data("the snapshot's list of files is corrupt");
    if BODY_BYTES_MAX < length as usize {
        return Err(corrupt());
    }
    let end = PREFIX_BYTES + length as usize;
    let Some(checksum) = number(end) else { return Ok(None) };
    if crc32fast::hash(&bytes[..end]) != checksum {
        return Err(corrupt());
    }
    if version != VERSION {
        return Err(unsupported(format!(
            "the snapshot has format {version}, and this program knows format {VERSION}: upgrade it"
        )));
    }
    match postcard::take_from_bytes(&bytes[PREFIX_BYTES..end]) {
        Ok((value, [])) => Ok(Some((value, &bytes[end + CHECKSUM_BYTES..]))),
        Ok(_) | Err(_) => Err(corrupt()),
    }
}
