//! The file of both fsynced logs. A thread commits all queued records with one write and one fsync.
//!
//! It has the cost of a write-ahead log, but no recovery: both logs serve reads from memory.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

/// The file is filled in advance, so that an fsync writes no metadata. Writes wrap around at its end.
const FILE_BYTES: usize = 8 << 20;
const PAGE_BYTES: usize = 4 << 10;
const CLOUD_FSYNC: Duration = Duration::from_millis(2);

static FSYNCS: AtomicU64 = AtomicU64::new(0);

/// The number of group commits in this process.
pub(crate) fn fsyncs() -> u64 {
    FSYNCS.load(Ordering::Relaxed)
}

pub(crate) struct Journal {
    records: Sender<Record>,
}

struct Record {
    parts: Vec<Bytes>,
    done: Box<dyn FnOnce(io::Result<()>) + Send>,
}

impl Journal {
    pub(crate) fn create(path: &Path, is_cloud: bool) -> io::Result<Self> {
        let mut file = File::create_new(path)?;
        for _ in 0..FILE_BYTES / PAGE_BYTES {
            file.write_all(&[0; PAGE_BYTES])?;
        }
        file.sync_all()?;
        let (records, queue) = channel();
        std::thread::Builder::new().name("journal".into()).spawn(move || commit(&file, &queue, is_cloud))?;
        Ok(Self { records })
    }

    /// Queues a record. The thread calls `done` after the fsync, in the order of submission.
    pub(crate) fn submit(
        &self,
        bytes: Vec<u8>,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> io::Result<()> {
        self.queue(Record { parts: vec![bytes.into()], done: Box::new(done) })
    }

    fn queue(&self, record: Record) -> io::Result<()> {
        self.records.send(record).map_err(|_| io::Error::other("the journal's thread has stopped"))
    }

    /// Queues a record, and waits for its fsync.
    pub(crate) async fn write(&self, bytes: Vec<u8>) -> io::Result<()> {
        self.write_parts(vec![bytes.into()]).await
    }

    /// The same for a record in parts.
    pub(crate) async fn write_parts(&self, parts: Vec<Bytes>) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel::<io::Result<()>>();
        self.queue(Record { parts, done: Box::new(move |result| drop(sender.send(result))) })?;
        receiver.await.map_err(io::Error::other)?
    }
}

fn commit(file: &File, queue: &Receiver<Record>, is_cloud: bool) {
    let fsync = || {
        if !is_cloud {
            return file.sync_data();
        }
        std::thread::sleep(CLOUD_FSYNC);
        Ok(())
    };
    let (mut offset, mut frame) = (0_usize, Vec::<u8>::new());
    while let Ok(first) = queue.recv() {
        let group: Vec<Record> = std::iter::once(first).chain(queue.try_iter()).collect();
        frame.clear();
        for part in group.iter().flat_map(|record| &record.parts) {
            frame.extend_from_slice(part);
        }
        if FILE_BYTES < offset + frame.len() {
            offset = 0;
        }
        let result = file.write_all_at(&frame, offset as u64).and_then(|()| fsync());
        let result = result.map_err(|error| error.to_string());
        offset += frame.len();
        FSYNCS.fetch_add(1, Ordering::Relaxed);
        for record in group {
            (record.done)(result.clone().map_err(io::Error::other));
        }
    }
}
