//! The files in which `WalGroups` keeps its records. FORMAT.md specifies them.

use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::{Buf, BufMut};
use openconsensus::{DeploymentId, GroupId, StoreId};
use openconsensus_store_common::worker::{Work, Worker};
use openconsensus_store_common::{About, OpenError, files, invalid_data};

use super::registry::{HostIds, Record};

const MAGIC: &[u8; 8] = b"OCGROUPS";
const VERSION: u32 = 1;
const HOST: &str = "host";
const GROUP_SUFFIX: &str = ".group";
const TEMPORARY: &str = "record.new";

/// What the directory holds.
#[derive(Default)]
pub(super) struct Stored {
    /// `None` in a new directory.
    pub(super) ids: Option<HostIds>,
    pub(super) records: Vec<(GroupId, Record)>,
}

impl Stored {
    /// Reads `dir`, which need not exist, and changes nothing.
    pub(super) fn read(dir: &Path) -> Result<Self, OpenError> {
        let mut stored = Self::default();
        if files::len(dir)?.is_none() {
            return Ok(stored);
        }
        for file in fs::read_dir(dir).map_err(|error| About(dir).io(error))? {
            let name = file.map_err(|error| About(dir).io(error))?.file_name();
            let Some(name) = name.to_str() else { continue };
            let group = name.strip_suffix(GROUP_SUFFIX).and_then(|number| number.parse().ok());
            if let Some(group) = group.filter(|group| name == file_of(*group)) {
                stored.records.push((group, read(dir, name, take_record)?));
            } else if name == HOST {
                stored.ids = Some(read(dir, name, take_ids)?);
            }
        }
        if stored.ids.is_none() && !stored.records.is_empty() {
            return Err(About(&dir.join(HOST)).damaged("the file is missing, though the host has groups"));
        }
        Ok(stored)
    }
}

/// Writes the files on a thread of its own. A write replaces a whole file, so it can be repeated after an
/// error.
pub(super) struct RecordFiles(Worker<Directory>);

struct Directory(PathBuf);

impl Work for Directory {}

impl RecordFiles {
    /// Creates the directory unless it has `ids`, and makes durable what a killed process has left. Returns
    /// the host's ids too.
    pub(super) fn open(dir: &Path, ids: Option<HostIds>) -> Result<(Self, HostIds), OpenError> {
        files::create_dir(dir)?;
        let open = || {
            let (directory, host) = (Directory(dir.into()), ids.unwrap_or_else(HostIds::random));
            match ids {
                Some(_) => files::sync_dir(dir)?,
                None => directory.write(HOST, &ids_body(host))?,
            }
            Ok((Self(Worker::spawn("wal registry", dir.display().to_string(), directory)?), host))
        };
        open().map_err(|error| About(dir).io(error))
    }

    pub(super) async fn save_ids(&self, ids: HostIds) -> io::Result<()> {
        self.0.handle().read(move |directory| directory.write(HOST, &ids_body(ids))).await
    }

    pub(super) async fn save(&self, group: GroupId, record: Record) -> io::Result<()> {
        let name = file_of(group);
        let save = move |directory: &mut Directory| {
            if record == Record::default() {
                files::remove(&directory.0.join(name))
            } else {
                directory.write(&name, &record_body(&record))
            }
        };
        self.0.handle().read(save).await
    }
}

impl Directory {
    fn write(&self, name: &str, body: &[u8]) -> io::Result<()> {
        let mut bytes = [MAGIC, &VERSION.to_le_bytes()[..], body].concat();
        bytes.put_u32_le(checksum(name, &bytes));
        files::replace(&self.0.join(name), &self.0.join(TEMPORARY), &bytes)
    }
}

fn file_of(group: GroupId) -> String {
    format!("{group}{GROUP_SUFFIX}")
}

/// It covers the name, so that a file cannot stand for another group.
fn checksum(name: &str, bytes: &[u8]) -> u32 {
    crc32fast::hash(&[name.as_bytes(), bytes].concat())
}

fn read<T>(dir: &Path, name: &str, take: fn(&mut &[u8]) -> Option<T>) -> Result<T, OpenError> {
    let file = dir.join(name);
    let bytes = fs::read(&file).map_err(|error| About(&file).io(error))?;
    let verified = bytes.split_last_chunk().filter(|(rest, sum)| checksum(name, rest).to_le_bytes() == **sum);
    let parts = verified.and_then(|(rest, _)| rest.strip_prefix(MAGIC)?.split_first_chunk());
    let Some((version, mut body)) = parts else { return Err(About(&file).damaged("its checksum is wrong")) };
    let version = u32::from_le_bytes(*version);
    if version != VERSION {
        let (found, supported) = (format!("version {version} of the registry"), format!("version {VERSION}"));
        return Err(About(&file).unsupported(found, supported));
    }
    let value = take(&mut body).filter(|_| body.is_empty());
    value.ok_or_else(|| About(&file).io(invalid_data("its record is malformed")))
}

fn ids_body(ids: HostIds) -> Vec<u8> {
    [ids.store.bits().to_le_bytes(), ids.deployment.bits().to_le_bytes()].concat()
}

fn take_ids(body: &mut &[u8]) -> Option<HostIds> {
    let store = StoreId::new(body.try_get_u128_le().ok()?);
    Some(HostIds { store, deployment: DeploymentId::new(body.try_get_u128_le().ok()?) })
}

fn record_body(Record { node, is_removing, removed, data }: &Record) -> Vec<u8> {
    let mut body = vec![u8::from(node.is_some()), u8::from(*is_removing)];
    for part in [data].into_iter().chain(node).chain(removed) {
        body.put_u32_le(u32::try_from(part.len()).expect("a node id is shorter than 4 GiB"));
        body.put_slice(part);
    }
    body
}

fn take_record(body: &mut &[u8]) -> Option<Record> {
    let [has_node, is_removing] = body.try_get_u16().ok()?.to_be_bytes().map(|flag| flag != 0);
    let data = take_part(body)?;
    let node = if has_node { Some(take_part(body)?) } else { None };
    let mut removed = Vec::new();
    while !body.is_empty() {
        removed.push(take_part(body)?);
    }
    Some(Record { node, is_removing, removed, data })
}

fn take_part(body: &mut &[u8]) -> Option<Vec<u8>> {
    let length = body.try_get_u32_le().ok()? as usize;
    body.split_off(..length).map(<[u8]>::to_vec)
}
