//! The stores of a witness. They are in a subdirectory, where no full replica and no recovery can mistake
//! them for its own.

use std::path::{Path, PathBuf};
use std::{fs, io};

use futures::channel::oneshot;
use futures::future::{BoxFuture, pending};
use openconsensus::Witness;
use openconsensus_store_common::About;
use openconsensus_wal::{WalLog, WalOptions, WitnessFiles, inspect};

use crate::Store;
use crate::process::outcome::{Failure, Result};
use crate::store::{Identity, StoreOptions};

pub(crate) const DIRECTORY: &str = "witness";
/// What the directory has besides the log.
pub(super) const FILES: &[&str] = &[RECORD, "witness.new", EMPTY_STORE];
pub(crate) const RECORD: &str = "0.witness";
const EMPTY_STORE: &str = "empty";

/// Smaller than the default, because a witness should need little disk.
const SEGMENT_BYTES: u64 = 4 << 20;

/// The log and the state machine of a witness.
pub(super) struct Stores<S: Store> {
    pub(super) log: WalLog<S::Types, S::Codec>,
    pub(super) state: Witness<S::Types>,
    files: WitnessFiles,
}

impl<S: Store> Stores<S> {
    /// Fails when a segment or the record is lost.
    pub(super) fn watch(&self) -> BoxFuture<'static, Result<()>> {
        let (report, of_log) = oneshot::channel();
        self.log.on_lost_files(|error| drop(report.send(error)));
        let of_record = self.files.failed();
        Box::pin(async move {
            let error = tokio::select! {
                Ok(error) = of_log => error,
                error = of_record => error,
            };
            // Any other error says that the stores are closed, and Raft reports why.
            if error.kind() != io::ErrorKind::NotFound {
                return pending().await;
            }
            Err(Failure::fatal(format!("the node has stopped: {error}")))
        })
    }
}

/// The directory of the write-ahead log in `dir`, for either kind of node.
pub(crate) fn wal_dir(dir: &Path) -> PathBuf {
    if exists(dir).unwrap_or(false) { log(dir) } else { dir.join("log") }
}

fn log(dir: &Path) -> PathBuf {
    dir.join(DIRECTORY).join("log")
}

/// Whether `dir` belongs to a witness.
pub(crate) fn exists(dir: &Path) -> Result<bool> {
    let log = log(dir);
    inspect::exists(&log).map_err(|error| Failure::refused(format!("cannot read {}: {error}", log.display())))
}

/// Whether `dir` has the stores of this node. Fails if it has those of the other kind.
pub(super) fn has_stores(store: &impl Store, is_witness: bool, dir: &Path) -> Result<bool> {
    let (kind, remedy) = match (is_witness, store.exists(dir)?, exists(dir)?) {
        (true, true, _) => ("a full replica", "without"),
        (false, _, true) => ("a witness", "with"),
        (_, false, false) if dir.join(DIRECTORY).join(RECORD).exists() => {
            return Err(Failure::refused(About(&log(dir)).damaged("the log is missing")));
        }
        (_, has_full, has_witness) => return Ok(has_full || has_witness),
    };
    Err(Failure::refused(format!(
        "{} belongs to {kind}: start it {remedy} --witness; to change its kind, replace it with a new node",
        dir.display()
    )))
}

pub(crate) fn wal_options(options: &StoreOptions) -> WalOptions {
    options.wal(WalOptions { segment_bytes: SEGMENT_BYTES, ..WalOptions::default() })
}

/// Opens or creates the stores. The services of a node need a reader, so it also takes one from an empty
/// `store`, which it deletes.
pub(super) fn open<S: Store>(
    store: &S,
    dir: &Path,
    identity: &Identity,
    options: &StoreOptions,
) -> Result<(Stores<S>, S::Reader)> {
    let options =
        StoreOptions { segment_bytes: options.segment_bytes.or(Some(SEGMENT_BYTES)), ..options.clone() };
    let log = WalLog::open(log(dir), identity, &wal_options(&options)).map_err(Failure::refused)?;
    let files = WitnessFiles::open(dir.join(DIRECTORY)).map_err(Failure::refused)?;

    let empty = dir.join(DIRECTORY).join(EMPTY_STORE);
    // A failure leaves only an empty store, which the next start removes or opens.
    let _ = fs::remove_dir_all(&empty);
    fs::create_dir_all(&empty)?;
    let (unused_log, unused_state, reader) = store.open(&empty, identity, &options)?;
    drop((unused_log, unused_state));
    let _ = fs::remove_dir_all(&empty);
    Ok((Stores { log, state: files.witness::<_, S::Codec>(0), files }, reader))
}
