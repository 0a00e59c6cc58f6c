//! The backup format for a state machine whose snapshots have a format of their own.
//!
//! A snapshot of a supplied store has its metadata and checksums, so it is a backup as it is. Any other gets
//! this envelope. Numbers are little-endian.
//!
//! | bytes | content |
//! | --- | --- |
//! | 8 | `OCBACKUP` |
//! | 4 | the version, 1 |
//! | 4 | the length of the header |
//! | any | the header, as JSON: the program, the cluster name and the snapshot's metadata |
//! | any | the snapshot |
//! | 4 | the CRC-32 of all bytes before it |

use std::fs::File;
use std::future::ready;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use openconsensus::unstable::Retype;
use openconsensus::{Snapshot, SnapshotMeta, SnapshotStream, snapshot_stream};
use openconsensus_store_common::invalid_data;
use openconsensus_store_state::{Codec, snapshot, unsupported};
use serde::{Deserialize, Serialize};

use super::Untyped;
use crate::{NodeTypes, Profile, Store};

const MAGIC: &[u8; 8] = b"OCBACKUP";
const VERSION: u32 = 1;
const PREFIX_BYTES: u64 = 16;
const CHECKSUM_BYTES: u64 = 4;
/// Well below the size limit of a gRPC message.
const PART_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
struct Header {
    program: String,
    cluster: String,
    meta: SnapshotMeta<Untyped>,
}

/// The bytes of a [`BackupFile`](crate::repair::BackupFile), for a snapshot from
/// [`Raft::open_snapshot`](openconsensus::Raft::open_snapshot).
///
/// # Errors
///
/// The snapshot is unreadable.
pub async fn backup_stream<C: NodeTypes>(
    program: &Profile,
    cluster: &str,
    Snapshot { meta, mut data }: Snapshot<C>,
) -> io::Result<SnapshotStream> {
    let first = data.try_next().await?.unwrap_or_default();
    let is_supplied = first.starts_with(&snapshot::MAGIC);
    let data = snapshot_stream(stream::once(ready(Ok(first))).chain(data));
    if is_supplied {
        return Ok(data);
    }
    let header = serde_json::to_vec(&Header {
        program: program.name().into(),
        cluster: cluster.into(),
        meta: meta.retype(),
    })?;
    let header_bytes = u32::try_from(header.len()).map_err(io::Error::other)?;
    let start = [&MAGIC[..], &VERSION.to_le_bytes(), &header_bytes.to_le_bytes(), &header].concat();
    Ok(with_checksum(start.into(), data))
}

/// `start`, `data` and their checksum. An error ends it without a checksum.
fn with_checksum(start: Bytes, data: SnapshotStream) -> SnapshotStream {
    let state = Some((start, data, crc32fast::Hasher::new()));
    snapshot_stream(stream::try_unfold(state, |state| async move {
        let Some((mut pending, mut data, mut hasher)) = state else { return io::Result::Ok(None) };
        while pending.is_empty() {
            match data.try_next().await? {
                Some(next) => pending = next,
                None => return Ok(Some((Bytes::copy_from_slice(&hasher.finalize().to_le_bytes()), None))),
            }
        }
        let part = pending.split_to(pending.len().min(PART_BYTES_MAX));
        hasher.update(&part);
        Ok(Some((part, Some((pending, data, hasher)))))
    }))
}

/// A verified file in this format.
#[derive(Debug)]
pub(crate) struct Envelope {
    path: PathBuf,
    header: Header,
    /// The position of the snapshot.
    data: Range<u64>,
}

impl Envelope {
    /// `None` if the file has another format.
    pub(crate) fn open(path: &Path, program: &Profile) -> io::Result<Option<Self>> {
        let Some((header, data)) = verify(&mut File::open(path)?)? else { return Ok(None) };
        let header: Header = serde_json::from_slice(&header)?;
        // Its state machine may not notice that the bytes are another's.
        if header.program != program.name() {
            return Err(unsupported(format!("it is a backup of the program {:?}", header.program)));
        }
        Ok(Some(Self { path: path.into(), header, data }))
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.header.cluster
    }

    pub(crate) fn meta<C: NodeTypes>(&self) -> SnapshotMeta<C> {
        self.header.meta.retype()
    }

    pub(crate) fn snapshot<C: NodeTypes>(&self) -> io::Result<Snapshot<C>> {
        let mut file = File::open(&self.path)?;
        file.seek(SeekFrom::Start(self.data.start))?;
        let parts = parts(file, self.data.end - self.data.start);
        Ok(Snapshot { meta: self.meta(), data: snapshot_stream(stream::iter(parts)) })
    }
}

/// The cluster name and the metadata at the start of a backup in either format. The rest is not verified.
pub(crate) fn read_header<S: Store>(mut input: impl Read) -> io::Result<(String, SnapshotMeta<S::Types>)> {
    let magic = read_array::<8>(&mut input)?;
    if magic != *MAGIC {
        let (header, ..) = snapshot::FrameReader::begin(magic.chain(input), Codec::of::<S::Codec>())?;
        return Ok((header.cluster, SnapshotMeta::of(&header.applied, None)));
    }
    let header = read_after_magic(&mut input)?;
    Ok((header.cluster, header.meta.retype()))
}

fn read_after_magic(mut input: &mut dyn Read) -> io::Result<Header> {
    read_version(&mut input)?;
    let header_bytes = u32::from_le_bytes(read_array(&mut input)?);
    Ok(serde_json::from_reader(input.take(header_bytes.into()))?)
}

fn read_version(input: &mut impl Read) -> io::Result<()> {
    match u32::from_le_bytes(read_array(input)?) {
        VERSION => Ok(()),
        version => {
            Err(unsupported(format!("it has format version {version}, but this program knows {VERSION}")))
        }
    }
}

/// Returns the header and the position of the snapshot.
fn verify(file: &mut File) -> io::Result<Option<(Vec<u8>, Range<u64>)>> {
    let size = file.metadata()?.len();
    if size < PREFIX_BYTES + CHECKSUM_BYTES || read_array::<8>(file)? != *MAGIC {
        return Ok(None);
    }
    read_version(file)?;
    let header_bytes = u32::from_le_bytes(read_array(file)?);
    let data = PREFIX_BYTES + u64::from(header_bytes)..size - CHECKSUM_BYTES;
    file.rewind()?;
    let mut hasher = crc32fast::Hasher::new();
    for part in parts(&*file, data.end) {
        hasher.update(&part?);
    }
    if hasher.finalize() != u32::from_le_bytes(read_array(file)?) || data.end < data.start {
        return Err(invalid_data("its checksum is wrong, so it is corrupt or truncated"));
    }
    let mut header = vec![0; header_bytes as usize];
    file.seek(SeekFrom::Start(PREFIX_BYTES))?;
    file.read_exact(&mut header)?;
    Ok(Some((header, data)))
}

/// The next `bytes` of `file`.
fn parts(mut file: impl Read, bytes: u64) -> impl Iterator<Item = io::Result<Bytes>> {
    (0..bytes).step_by(PART_BYTES_MAX).map(move |offset| {
        let mut part = vec![0; (bytes - offset).min(PART_BYTES_MAX as u64) as usize];
        file.read_exact(&mut part).map(|()| part.into())
    })
}

fn read_array<const N: usize>(file: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes).map(|()| bytes)
}
