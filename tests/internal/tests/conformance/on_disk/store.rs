//! A small database on real files, with unusual habits and optional bugs.
//!
//! Its directory has a journal of whole states, an immutable table that snapshots link, and an empty
//! directory. It declines two of three flushes, and a build keeps it locked.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, ByteForm, PostcardCodec, RaftStateMachine, Sessions, Snapshot,
    SnapshotMeta,
};
use openconsensus_memstore::kv::{Kv, Response};
use openconsensus_store_state::{CopySource, CopyTarget, FileSnapshots, sync_and_evict};

use super::Bug;

static TABLE: [u8; 20_000] = [7; 20_000];

#[derive(Clone)]
pub(super) struct Store {
    database: Arc<Database>,
    snapshots: FileSnapshots<Kv>,
    flushes: u32,
}

struct Database {
    bug: Bug,
    dir: PathBuf,
    journal: Mutex<Journal>,
    first_journal: File,
    _lock: File,
}

struct Journal {
    file: File,
    applied: AppliedState<Kv>,
    /// Of all commands so far. It is the whole state.
    checksum: u32,
}

impl Store {
    pub(super) fn open(root: &Path, bug: Bug) -> io::Result<Self> {
        let lock = File::create(root.join("lock"))?;
        lock.try_lock()?;
        let snapshots = FileSnapshots::open::<PostcardCodec>(root.join("snapshots"))?;
        let dir = root.join("state");
        if bug != Bug::TrustsPageCache {
            sync_and_evict(&dir)?;
        }
        if !dir.exists() {
            let new = root.join("new");
            fs::create_dir_all(new.join("empty"))?;
            fs::write(new.join("table"), TABLE)?;
            fs::write(new.join("journal"), record(&AppliedState::default(), 0)?)?;
            ["table", "journal", ""].iter().try_for_each(|name| File::open(new.join(name))?.sync_all())?;
            fs::rename(new, &dir)?;
            File::open(root)?.sync_all()?;
        }
        let journal = Journal::open(&dir)?;
        let first_journal = journal.file.try_clone()?;
        let database = Database { bug, dir, journal: journal.into(), first_journal, _lock: lock };
        Ok(Self { database: database.into(), snapshots, flushes: 0 })
    }

    pub(super) fn contents(&self) -> io::Result<Vec<u8>> {
        self.database.read_table()?;
        Ok(postcard::to_vec(&self.database.journal.lock().unwrap().checksum).unwrap())
    }
}

impl RaftStateMachine<Kv> for Store {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        Ok(self.database.journal.lock().unwrap().applied.clone())
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        let mut journal = self.database.journal.lock().unwrap();
        let mut checksum = journal.checksum;
        let mut responses = Vec::new();
        for (_, command) in batch.commands() {
            match self.database.read_table() {
                Ok(()) => checksum = crc32fast::hash(&postcard::to_vec(&(checksum, command)).unwrap()),
                Err(_) if self.database.bug == Bug::ErrorBecomesResponse => {}
                Err(error) => return Err(error),
            }
            responses.push(Response::Batch(checksum.into()));
        }
        journal.file.write_all(&record(batch.applied_state(), checksum)?)?;
        journal.applied = batch.applied_state().clone();
        journal.checksum = checksum;
        Ok(responses)
    }

    fn make_durable(&mut self) -> Option<BoxFuture<'static, io::Result<()>>> {
        self.flushes += 1;
        let file = &self.database.journal.lock().unwrap().file;
        let result = match self.database.bug {
            _ if !self.flushes.is_multiple_of(3) => Err(io::ErrorKind::WouldBlock.into()),
            Bug::FsyncsOldHandle => self.database.first_journal.sync_all(),
            _ => file.sync_all(),
        };
        Some(Box::pin(async { result }))
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        let database = self.database.clone();
        if database.bug == Bug::NoneButSlowBuilds {
            let lingering = database.clone();
            std::thread::spawn(move || {
                std::thread::sleep(Duration::from_millis(50)); // paces
                drop(lingering);
            });
        }
        self.snapshots.build(move |target| database.copy_to(target))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Kv>) -> io::Result<()> {
        let database = self.database.clone();
        self.snapshots.install(snapshot, move |copy| database.take(copy)).await
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        self.snapshots.current().await
    }

    async fn remove_snapshot(&mut self) -> io::Result<()> {
        self.snapshots.remove().await
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        Ok(None)
    }
}

impl Database {
    fn read_table(&self) -> io::Result<()> {
        let is_intact = fs::read(self.dir.join("table"))? == TABLE;
        is_intact.ok_or_else(|| io::Error::other("the table is corrupt"))
    }

    fn copy_to(&self, target: &CopyTarget<'_>) -> io::Result<AppliedState<Kv>> {
        fs::create_dir(target.path())?;
        fs::create_dir(target.path().join("empty"))?;
        fs::hard_link(self.dir.join("table"), target.path().join("table"))?;
        let journal = self.journal.lock().unwrap();
        let applied = journal.applied.clone();
        let record = record(&applied, journal.checksum)?;
        drop(journal);
        if self.bug == Bug::SnapshotCopiesLiveFile {
            fs::copy(self.dir.join("journal"), target.path().join("journal"))?;
        } else {
            fs::write(target.path().join("journal"), record)?;
        }
        Ok(applied)
    }

    fn take(&self, copy: CopySource) -> io::Result<()> {
        let mut journal = self.journal.lock().unwrap();
        if self.bug == Bug::InstallCopiesOverLiveFile {
            fs::copy(copy.path().join("journal"), self.dir.join("journal"))?;
            journal.file.sync_all()?;
        } else {
            copy.move_to(&self.dir)?;
        }
        Journal::open(&self.dir).map(|installed| *journal = installed)
    }
}

impl Journal {
    /// Cuts off a torn record.
    fn open(dir: &Path) -> io::Result<Self> {
        fs::read_dir(dir.join("empty"))?;
        let bytes = fs::read(dir.join("journal"))?;
        let mut rest = &bytes[..];
        let mut last = None;
        while let Ok(((body, checksum), after)) = postcard::take_from_bytes::<(&[u8], u32)>(rest)
            && checksum == !crc32fast::hash(body)
        {
            last = Some(body);
            rest = after;
        }
        let last = last.ok_or_else(|| io::Error::other("the journal is corrupt"))?;
        let (applied, checksum): (Vec<u8>, u32) = postcard::from_bytes(last).unwrap();
        let file = File::options().append(true).open(dir.join("journal"))?;
        file.set_len((bytes.len() - rest.len()) as u64)?;
        Ok(Self { file, applied: AppliedState::from_bytes::<PostcardCodec>(applied)?, checksum })
    }
}

fn record(applied: &AppliedState<Kv>, checksum: u32) -> io::Result<Vec<u8>> {
    let body = postcard::to_vec(&(applied.to_bytes::<PostcardCodec>()?, checksum)).unwrap();
    Ok(postcard::to_vec(&(&body, !crc32fast::hash(&body))).unwrap())
}
