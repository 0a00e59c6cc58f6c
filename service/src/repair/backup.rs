//! `BackupFile`: saves, verifies and reads a backup.

use std::fmt;
use std::io::{self, Write as _};
use std::path::Path;

use futures::TryStreamExt as _;
use openconsensus::{ClusterId, LogId, Snapshot, SnapshotMeta, snapshot_stream};
use openconsensus_network_grpc::cluster::format_id;
use openconsensus_store_state::Backup;

use crate::client::BackupParts;
use crate::process::atomic_file::AtomicFile;
use crate::process::compressed;
use crate::process::outcome::{Failure, Result};
use crate::process::progress::Progress;
use crate::store::envelope::{Envelope, read_header};
use crate::{NodeTypes, Profile, Store};

/// A verified backup of a cluster on the store `S`.
#[derive(Debug)]
pub struct BackupFile<S: Store> {
    info: BackupInfo,
    content: Content<S::Types>,
    /// The file that `content` reads, if the backup is compressed.
    expanded: Option<AtomicFile>,
}

#[derive(Debug)]
enum Content<C: NodeTypes> {
    Supplied(Backup<C>),
    Custom(Envelope),
}

/// The cluster that a backup was taken from.
#[derive(PartialEq, Eq)]
struct Owner {
    name: String,
    id: ClusterId,
}

/// What a backup contains.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupInfo {
    /// The name of its cluster.
    pub cluster: String,
    /// The id of its cluster.
    pub cluster_id: ClusterId,
    /// The last entry in its state.
    pub last: LogId,
    /// The size of the file.
    pub size_bytes: u64,
    /// The members at that entry.
    pub members: Vec<u64>,
}

impl<S: Store> BackupFile<S> {
    /// Opens a backup of `program`, and verifies all its checksums. A compressed backup is expanded into the
    /// temporary directory.
    ///
    /// # Errors
    ///
    /// The file is unreadable, corrupt or truncated, or has another format or codec.
    pub fn open(path: &Path, program: &Profile) -> Result<Self> {
        let name = path.display();
        let found =
            path.metadata().map_err(|error| Failure::refused(format!("cannot read {name}: {error}")))?;
        let invalid = |error| Failure::refused(format!("{name} is not a valid backup: {error}"));
        let expanded = compressed::expand(path)?.map_err(invalid)?;
        if expanded.is_none() && !found.is_file() {
            return Err(Failure::refused(format!("{name} is not a regular file: save the backup as one")));
        }
        let path = expanded.as_ref().map_or(path, AtomicFile::path);
        let content = match Envelope::open(path, program).map_err(invalid)? {
            Some(envelope) => Content::Custom(envelope),
            None => Content::Supplied(Backup::open_with_codec(path, S::Codec::default()).map_err(invalid)?),
        };
        let (cluster, meta): (&str, SnapshotMeta<S::Types>) = match &content {
            Content::Supplied(backup) => (backup.cluster(), backup.meta()),
            Content::Custom(envelope) => (envelope.cluster(), envelope.meta()),
        };
        if cluster.is_empty() {
            return Err(Failure::refused(format!("{name} is not a valid backup: it names no cluster")));
        }
        let members = meta.membership.membership.nodes().keys().copied().collect();
        let cluster_id = meta.membership.membership.cluster();
        let info = BackupInfo {
            cluster: cluster.into(),
            cluster_id,
            last: meta.last,
            size_bytes: found.len(),
            members,
        };
        Ok(Self { info, content, expanded })
    }

    /// Saves the result of [`Admin::backup`](crate::Admin::backup) as `path`. It replaces only an empty file
    /// or a backup of the same cluster, and only once it is complete, verified and durable.
    ///
    /// # Errors
    ///
    /// The transfer breaks, the backup is not one of `program`, or the file cannot be written or must not be
    /// replaced.
    pub async fn download(
        parts: BackupParts,
        path: &Path,
        program: &Profile,
        progress: &Progress,
    ) -> Result<BackupInfo> {
        Self::save(parts, path, program, progress, false).await
    }

    /// As [`download`](Self::download), but compresses the verified backup with zstd. It needs space for both
    /// forms meanwhile.
    ///
    /// # Errors
    ///
    /// As for `download`, or the feature `zstd` is off.
    pub async fn download_compressed(
        parts: BackupParts,
        path: &Path,
        program: &Profile,
        progress: &Progress,
    ) -> Result<BackupInfo> {
        compressed::check_available()?;
        Self::save(parts, path, program, progress, true).await
    }

    async fn save(
        mut parts: BackupParts,
        path: &Path,
        program: &Profile,
        progress: &Progress,
        compresses: bool,
    ) -> Result<BackupInfo> {
        let unwritable = |error| Failure::negative(format!("cannot write {}: {error}", path.display()));
        let (mut output, mut bytes) = (AtomicFile::create(path).map_err(unwritable)?, 0);
        // Fails before a long download.
        Self::owner(path)?;
        while let Some(part) = parts.next().await? {
            output.write_all(&part).map_err(unwritable)?;
            bytes += part.len() as u64;
            progress.describe(format_args!("downloaded {} MiB", bytes >> 20));
        }
        progress.describe(format_args!("verifying {} MiB", bytes >> 20));
        let mut info = Self::open(output.path(), program)?.info;
        let owner = Self::owner(output.path())?;
        if compresses {
            progress.describe(format_args!("compressing {} MiB", bytes >> 20));
            let plain = std::mem::replace(&mut output, AtomicFile::create(path).map_err(unwritable)?);
            compressed::compress(plain.path(), &mut output).map_err(unwritable)?;
            info.size_bytes = output.path().metadata().map_err(unwritable)?.len();
        }
        let conflict = match Self::owner(path)?.zip(owner) {
            Some(((found, _), (own, _))) if found != own => {
                format!("is a backup of {found}, but the endpoints belong to {own}")
            }
            Some(((_, found), (_, own))) if own.index < found.index => {
                format!(
                    "is a backup up to entry {found}, but this one comes from a node that lags at entry {own}"
                )
            }
            Some(_) | None => return output.commit().map(|()| info).map_err(unwritable),
        };
        Err(Failure::refused(format!(
            "{} {conflict}. It stays unchanged: check the endpoints, then name another file or move this one",
            path.display()
        )))
    }

    /// The cluster of the backup at `path`, or `None` if the file is missing or empty.
    fn owner(path: &Path) -> Result<Option<(Owner, LogId)>> {
        let header = match path.metadata() {
            Ok(found) if found.len() == 0 => return Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            _ => compressed::read(path).and_then(|input| read_header::<S>(io::BufReader::new(input))),
        };
        let (name, meta) = header.map_err(|error| {
            Failure::refused(format!(
                "{} exists, and cannot be read as a backup ({error}). It stays unchanged: name another file, or move this one",
                path.display()
            ))
        })?;
        Ok(Some((Owner { name, id: meta.membership.membership.cluster() }, meta.last)))
    }

    /// What it contains.
    pub fn info(&self) -> &BackupInfo {
        &self.info
    }

    pub(super) fn snapshot(&self, progress: Progress) -> io::Result<Snapshot<S::Types>> {
        let Snapshot { meta, data } = match &self.content {
            Content::Supplied(backup) => backup.snapshot()?,
            Content::Custom(envelope) => envelope.snapshot()?,
        };
        let expanded_bytes =
            self.expanded.as_ref().map(|file| file.path().metadata().map(|found| found.len()));
        let (mut bytes, total) = (0, expanded_bytes.unwrap_or(Ok(self.info.size_bytes))?);
        let data = data.inspect_ok(move |part| {
            bytes += part.len() as u64;
            progress.describe(format_args!("restored {} of {} MiB", bytes >> 20, total >> 20));
        });
        Ok(Snapshot { meta, data: snapshot_stream(data) })
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {:?} with the id {}", self.name, format_id(self.id))
    }
}

impl fmt::Display for BackupInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, cluster_id, last, size_bytes, members } = self;
        let id = format_id(*cluster_id);
        let members = members.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
        write!(
            f,
            "cluster {cluster:?} up to entry {last}, {size_bytes} bytes, all checksums valid; its members were {members}, \
             and its id was {id}"
        )
    }
}
