//! Verifies a stream, and writes its files as a snapshot and as the application's copy, which share the
//! immutable ones.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use openconsensus_store_common::files;

use super::cannot;
use super::directory::{Directory, Location, Slot, Stored};
use super::manifest::{self, Content, Entry, Manifest};
use super::replace::copy_tree;
use super::send::Reader;
use super::sparse;
use crate::error::invalid_data;

/// The free space is checked again after this many bytes. A large file is also fsynced then, because one
/// fsync of all of it would delay those of the log.
pub(super) const PART_BYTES: u64 = 8 << 20;

/// Dropping it deletes what it has written.
pub(super) struct Receiver {
    location: Location,
    /// What has arrived while the manifest is incomplete.
    header: Vec<u8>,
    writer: Option<Writer>,
}

impl Receiver {
    pub(super) fn new(location: Location) -> Self {
        Self { location, header: Vec::new(), writer: None }
    }

    pub(super) fn push(&mut self, chunk: &[u8], directory: &Directory) -> io::Result<()> {
        if let Some(writer) = &mut self.writer {
            return writer.write(chunk);
        }
        self.header.extend_from_slice(chunk);
        let Some((manifest, rest)) = manifest::decode(&self.header)? else { return Ok(()) };
        self.writer.insert(Writer::begin(manifest, self.location.clone(), directory)?).write(rest)
    }

    /// Returns the durable snapshot, and the application's copy.
    pub(super) fn finish(self) -> io::Result<(Arc<Stored>, Arc<Slot>)> {
        let Some(Writer { stored, copy, roots, missing_bytes, .. }) = self.writer else {
            return Err(invalid_data("the snapshot is truncated: it ends within its list of files"));
        };
        if 0 < missing_bytes {
            let size = stored.size_bytes();
            return Err(invalid_data(format!(
                "the snapshot is truncated: it lacks {missing_bytes} of {size} bytes"
            )));
        }
        for entry in stored.manifest.entries.iter().filter(|entry| entry.content.is_none()) {
            roots.iter().try_for_each(|root| files::sync_dir(&entry.path(root)))?;
        }
        stored.slot.sync()?;
        Ok((stored, copy))
    }
}

struct Writer {
    /// The files of the entry `at`, one below each of its roots. They close before their slots are deleted.
    open: Vec<File>,
    /// What they contain.
    written: Content,
    at: usize,
    location: Location,
    stored: Arc<Stored>,
    copy: Arc<Slot>,
    /// The application's copy, and then the snapshot, unless the node has it already.
    roots: Vec<PathBuf>,
    missing_bytes: u64,
    /// The disk space that the missing bytes will take.
    needed_bytes: u64,
}

impl Writer {
    fn begin(manifest: Manifest, location: Location, directory: &Directory) -> io::Result<Self> {
        manifest.check()?;
        // A start installs the node's own snapshot, which must not need more space than its first install
        // did.
        let is_same =
            |own: &Arc<Stored>| own.manifest == manifest && Reader::new(own.clone()).verify().is_ok();
        let (copy, missing_bytes) = (location.create_slot()?, manifest.content_bytes());
        let (roots, stored) = match directory.current().ok().flatten().filter(is_same) {
            Some(own) => (vec![copy.data()], own),
            None => {
                let slot = location.create_slot()?;
                (vec![copy.data(), slot.data()], Stored::new(slot, manifest)?)
            }
        };
        let (open, written) = (Vec::new(), Content::default());
        let mut writer =
            Self { open, written, at: 0, location, stored, copy, roots, missing_bytes, needed_bytes: 0 };
        let needed =
            |entry: &Entry| Some(entry.content?.bytes.saturating_mul(writer.roots_of(entry).len() as u64));
        writer.needed_bytes =
            writer.stored.manifest.entries.iter().filter_map(needed).fold(0, u64::saturating_add);
        writer.check_space().map_err(|error| writer.failed(&error))?;
        Ok(writer)
    }

    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let stored = self.stored.clone();
        while let Some(entry) = stored.manifest.entries.get(self.at) {
            if !self.write_entry(entry, &mut bytes).map_err(|error| self.failed(&error))? {
                break;
            }
            self.at += 1;
        }
        bytes.is_empty().ok_or_else(|| invalid_data("the snapshot continues after its last file"))
    }

    /// Consumes the entry's share of `bytes`, and returns whether the entry is complete.
    fn write_entry(&mut self, entry: &Entry, bytes: &mut &[u8]) -> io::Result<bool> {
        let mut paths = self.roots_of(entry).iter().map(|root| entry.path(root));
        let Some(expected) = entry.content else { return paths.try_for_each(fs::create_dir).map(|()| true) };
        if self.open.is_empty() {
            self.open =
                paths.map(|path| files::private().create_new(true).open(path)).collect::<Result<_, _>>()?;
        }
        let (own, rest) =
            bytes.split_at((expected.bytes - self.written.bytes).min(bytes.len() as u64) as usize);
        *bytes = rest;
        self.open.iter_mut().try_for_each(|file| sparse::append(file, own))?;
        self.written.add(own);
        let missing_parts = self.missing_bytes / PART_BYTES;
        self.missing_bytes -= own.len() as u64;
        self.needed_bytes -= (own.len() * self.open.len()) as u64;
        if self.missing_bytes / PART_BYTES < missing_parts {
            self.open.iter().try_for_each(File::sync_data)?;
            self.check_space()?;
        }
        if self.written.bytes < expected.bytes {
            return Ok(false);
        }
        if std::mem::take(&mut self.written) != expected {
            return Err(invalid_data("the file is corrupt: its checksum does not match"));
        }
        self.open.drain(..).try_for_each(|file| file.sync_all())?;
        if self.is_linked(entry) {
            self.link(entry)?;
        }
        Ok(true)
    }

    fn is_linked(&self, entry: &Entry) -> bool {
        entry.content.is_some() && (self.location.is_immutable)(&entry.name)
    }

    /// The roots below which the entry is written.
    fn roots_of(&self, entry: &Entry) -> &[PathBuf] {
        &self.roots[usize::from(self.is_linked(entry))..]
    }

    fn link(&self, entry: &Entry) -> io::Result<()> {
        let [from, to] = [&self.stored.slot, &self.copy].map(|slot| entry.path(&slot.data()));
        // Some file systems have no hard links.
        fs::hard_link(&from, &to).or_else(|_| copy_tree(&from, &to, self.location.free_bytes_min))
    }

    fn check_space(&self) -> io::Result<()> {
        self.location.check_space(self.needed_bytes)
    }

    fn failed(&self, error: &io::Error) -> io::Error {
        let Stored { manifest, slot, .. } = &*self.stored;
        let action = format!("receive a snapshot of {} bytes, at", manifest.content_bytes());
        let error = cannot(&action, &manifest.entries[self.at].path(&slot.data()), error);
        match error.kind() {
            // This file system rejects the name, or does not tell it from another.
            ErrorKind::AlreadyExists | ErrorKind::InvalidFilename => invalid_data(error.to_string()),
            _ => error,
        }
    }
}
