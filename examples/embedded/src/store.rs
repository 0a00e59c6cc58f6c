//! The store: a file for the log and one for the snapshot. Both are also kept in memory.
//!
//! Each fsync of the log covers one [frame], so a crash can tear only the last. A purge rewrites the file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use anyhow::{Context, ensure};
use openconsensus::engine::LogWrite;
use openconsensus::{Entries, HardState, Index, LogId, LogState};
use serde::{Deserialize, Serialize};

use crate::frame::{self, pack, unpack};
use crate::state::{Kv, Snapshot};

/// The part of the store that the event loop uses.
pub(crate) struct Store {
    dir: PathBuf,
    /// The durable entries.
    entries: Arc<Mutex<Entries<Kv>>>,
    snapshot: Option<Arc<Snapshot>>,
    /// Two processes on one log could vote twice.
    _lock: File,
}

/// The part that the log writer uses.
pub(crate) struct Log {
    dir: PathBuf,
    file: File,
    content: Content,
    durable: Arc<Mutex<Entries<Kv>>>,
}

#[derive(Default)]
struct Content {
    hard_state: HardState<Kv>,
    purged: LogId,
    entries: Entries<Kv>,
}

/// A frame of the log: the hard state and the purged entry, and the entries that replace all from the index
/// `from` on.
#[derive(Serialize, Deserialize)]
struct Record {
    hard_state: Vec<u8>,
    purged: Vec<u8>,
    from: Index,
    entries: Vec<u8>,
}

impl Store {
    pub(crate) fn open(dir: &Path) -> anyhow::Result<(Self, Log)> {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let dir = dir.canonicalize()?;
        File::open(dir.parent().unwrap_or(&dir))?.sync_all()?;
        let lock = File::create(dir.join("lock"))?;
        lock.try_lock().with_context(|| format!("cannot lock {}", dir.display()))?;
        let (log, snapshot) = (dir.join("log"), dir.join("snapshot"));
        let content = load_log(&log).with_context(|| format!("cannot load {}", log.display()))?;
        let snapshot =
            load_snapshot(&snapshot).with_context(|| format!("cannot load {}", snapshot.display()))?;
        // This drops a torn frame, and makes durable what a killed process has left in the page cache.
        let file = replace(&dir, "log", &content.record(0)?)?;
        let entries = Arc::new(Mutex::new(content.entries.clone()));
        let log = Log { dir: dir.clone(), file, content, durable: entries.clone() };
        Ok((Self { dir, entries, snapshot, _lock: lock }, log))
    }

    pub(crate) fn read(&self, range: Range<Index>) -> Entries<Kv> {
        self.entries.lock().expect("no holder panics").slice(range)
    }

    pub(crate) fn snapshot(&self) -> Option<Arc<Snapshot>> {
        self.snapshot.clone()
    }

    pub(crate) fn save_snapshot(&mut self, snapshot: &Arc<Snapshot>) -> anyhow::Result<()> {
        let bytes = frame::encode(&(pack(&snapshot.meta)?, &snapshot.data))?;
        replace(&self.dir, "snapshot", &bytes).context("cannot save the snapshot")?;
        self.snapshot = Some(snapshot.clone());
        Ok(())
    }
}

impl Log {
    pub(crate) fn state(&self) -> LogState<Kv> {
        let Content { hard_state, purged, ref entries } = self.content;
        LogState { hard_state, purged, last: entries.last().unwrap_or(purged) }
    }

    /// Makes the writes durable, all or none.
    pub(crate) fn write<'a>(&mut self, writes: impl IntoIterator<Item = &'a LogWrite<Kv>>) -> io::Result<()> {
        let before = self.state();
        let (content, mut from) = (&mut self.content, before.last.index + 1);
        for write in writes {
            content.hard_state = write.hard_state.unwrap_or(content.hard_state);
            content.hard_state.commit = content.hard_state.commit.max(write.commit);
            content.purged = write.purge.unwrap_or(content.purged);
            let end = write.truncate.unwrap_or(Index::MAX);
            content.splice(end, write.append.clone());
            from = from.min(end);
        }
        if content.purged == before.purged {
            self.file.write_all(&content.record(from)?)?;
            self.file.sync_data()?;
        } else {
            self.file = replace(&self.dir, "log", &content.record(0)?)?;
        }
        *self.durable.lock().expect("no holder panics") = content.entries.clone();
        Ok(())
    }
}

impl Content {
    /// Replaces the entries from the index `from` on, and drops the purged ones.
    fn splice(&mut self, from: Index, entries: Entries<Kv>) {
        self.entries = Entries::concat([self.entries.slice(self.purged.index + 1..from), entries]);
    }

    fn record(&self, from: Index) -> io::Result<Vec<u8>> {
        let (hard_state, purged) = (pack(&self.hard_state)?, pack(&self.purged)?);
        frame::encode(&Record {
            hard_state,
            purged,
            from,
            entries: pack(&self.entries.slice(from..Index::MAX))?,
        })
    }
}

fn load_log(path: &Path) -> anyhow::Result<Content> {
    let mut content = Content::default();
    if !path.try_exists()? {
        return Ok(content);
    }
    let bytes = fs::read(path)?;
    let mut rest = &bytes[..];
    while let Some((payload, after)) = frame::split(rest) {
        let Record { hard_state, purged, from, entries } = frame::decode(payload)?;
        (content.hard_state, content.purged, rest) = (unpack(hard_state)?, unpack(purged)?, after);
        content.splice(from, unpack(entries)?);
    }
    // The first frame is durable before the file has its name, and any other before the next is written.
    let offset = bytes.len() - rest.len();
    let may_be_torn = 0 < offset && (1..rest.len()).all(|at| frame::split(&rest[at..]).is_none());
    ensure!(may_be_torn, "the frame at byte {offset} is corrupt");
    Ok(content)
}

fn load_snapshot(path: &Path) -> io::Result<Option<Arc<Snapshot>>> {
    if !path.try_exists()? {
        return Ok(None);
    }
    let (meta, data) = frame::read(File::open(path)?)?;
    Ok(Some(Arc::new(Snapshot { meta: unpack(meta)?, data })))
}

/// Replaces a file atomically and durably, and returns it for appending.
fn replace(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<File> {
    let temporary = dir.join(name).with_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(temporary, dir.join(name))?;
    File::open(dir)?.sync_all()?;
    Ok(file)
}
