//! Opens the log and the state machine of a node in one directory.

use std::any::TypeId;
use std::io;
use std::path::Path;

use openconsensus::unstable::SharedSessions;
use openconsensus::{AppliedState, EntryCodec, LogState, MessagePackCodec, Schema};
use openconsensus_store_common::{About, Identity, OpenError, files};
use openconsensus_store_state::protocol::SnapshotDir;
use openconsensus_store_state::snapshot::{Current, Folder, SnapshotFrames};
use openconsensus_store_state::{Codec, SendConfig, StoreKind, misuse};
use openconsensus_wal::{WalLog, inspect};

use crate::contents::Contents;
use crate::encoding::check_plain;
use crate::format_file::FormatFile;
use crate::machine::SnapshotStateMachine;
use crate::options::Options;
use crate::state::{State, Types};
use crate::store::{Recovered, Store};

const FORMAT_FILE: &str = StoreKind::Snapshot.marker();
const LOG: &str = "log";
const SNAPSHOTS: &str = "snapshots";

/// The log and the state machine of a node.
pub type Stores<S, C = Types<S>, K = MessagePackCodec> = (WalLog<C, K>, SnapshotStateMachine<S, C>);

/// Opens or creates the stores of a node in `dir`. Blocks while it verifies the log and loads the latest
/// snapshot; the node then replays the later entries. Commands use [`MessagePackCodec`], which the network
/// must use too.
///
/// # Errors
///
/// See [`OpenError`]. Rejected stores stay unchanged. Besides another identity, codec or version, these are
/// errors:
///
/// * The log is missing or corrupt.
/// * The snapshot is missing or corrupt, and the log has been purged.
/// * `S` cannot decode the snapshot, or the stored initial state if there is none, or would drop a field of
///   it.
/// * `S::default()` does not survive a [round trip](crate::check_round_trip), or differs between calls.
pub fn open<S: State>(dir: impl AsRef<Path>, identity: &Identity) -> Result<Stores<S>, OpenError> {
    open_with(dir, identity, MessagePackCodec, &Options::default())
}

/// As [`open`], with options, any `TypeConfig`, and any codec for commands, responses and nodes. The state
/// itself is always encoded in MessagePack.
///
/// A `TypeConfig` other than [`Types`] supplies the schema, command versions, command sizes and priorities in
/// place of `S`.
///
/// # Errors
///
/// As for [`open`]. It is also an error if `S` declares a schema, and `C` is not [`Types`].
pub fn open_with<S, C, K>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    _codec: K,
    options: &Options,
) -> Result<Stores<S, C, K>, OpenError>
where
    S: State,
    C: SendConfig<Command = S::Command, Response = S::Response>,
    K: EntryCodec<C>,
{
    let (dir, codec) = (dir.as_ref(), Codec::of::<K>());
    let (format_path, snapshots) = (dir.join(FORMAT_FILE), dir.join(SNAPSHOTS));
    let folder = Folder::new(&snapshots, options.free_bytes_min);
    check_types::<S, C>().map_err(|error| About(dir).io(error))?;
    check_layout(dir, &folder)?;
    let mut checked = None;
    // The log is locked during this check, and nothing is written before it passes.
    let log = WalLog::open_checked(dir.join(LOG), identity, &options.wal, |log| {
        let format = match files::len(&format_path)? {
            Some(_) => Some(FormatFile::open(&format_path)?),
            // The format file is created after the log, and before a node uses it.
            None if *log == LogState::default() => None,
            None => return Err(not_a_snapshot_store(dir)),
        };
        let mut recovered = recover(&snapshots, &folder, identity, codec, log)?;
        let initial = initial_state(&mut recovered, format.as_ref(), codec, log);
        checked = Some((format, recovered, initial.map_err(|error| About(&format_path).io(error))?));
        Ok(())
    })?;
    let (format, recovered, initial) = checked.expect("the log was checked before it opened");
    let format = format.filter(|format| initial.is_empty() || format.initial == initial);
    let format = format.map_or_else(|| FormatFile::create(&format_path, &initial), Ok)?;
    // The node's first write makes the format file mandatory.
    let synced = files::sync_tree(&format_path).and_then(|()| files::sync_path(&format_path));
    synced.map_err(|error| About(&format_path).io(error))?;
    folder.prepare(Some(recovered.number), 1)?;
    let snapshots = SnapshotDir::new(folder, identity.cluster.clone(), codec, 1);
    let store = Store::new(recovered, snapshots, codec, format, SharedSessions::new::<K>());
    let owner = openconsensus::Owner::new(&identity.cluster, &identity.node).with_codec(K::NAME);
    let state = SnapshotStateMachine::start(dir, store, owner).map_err(|error| About(dir).io(error))?;
    log.on_lost_files(state.stopper());
    Ok((log, state))
}

fn check_types<S: State, C: SendConfig>() -> io::Result<()> {
    // The node would ignore `S::command_version`, and send new commands to old nodes.
    if S::SCHEMA != Schema::UNDECLARED && TypeId::of::<C>() != TypeId::of::<Types<S>>() {
        return Err(misuse(format!(
            "the state declares the schema {}: move `SCHEMA` and `command_version` to your `TypeConfig`",
            S::SCHEMA
        )));
    }
    if C::SCHEMA.newest() < S::FIELDS_REMOVED_IN {
        return Err(misuse(format!("`FIELDS_REMOVED_IN` is above the versions of the schema {}", C::SCHEMA)));
    }
    let initial = S::default();
    check_plain(&initial)?;
    if initial != S::default() {
        return Err(misuse("`Default` returns different states, but all nodes must start from the same one"));
    }
    Ok(())
}

/// Rejects a directory in which a new log would replace a lost one, or that of another store.
fn check_layout(dir: &Path, folder: &Folder) -> Result<(), OpenError> {
    StoreKind::Snapshot.check_directory(dir)?;
    let log = dir.join(LOG);
    if files::len(&dir.join(FORMAT_FILE))?.is_some() {
        let exists = inspect::exists(&log).map_err(|error| About(&log).io(error))?;
        return exists.ok_or_else(|| About(&log).damaged("the log is missing"));
    }
    let has_snapshot = folder.has_snapshot().map_err(|error| About(dir).io(error))?;
    if has_snapshot {
        return Err(not_a_snapshot_store(dir));
    }
    Ok(())
}

fn not_a_snapshot_store(dir: &Path) -> OpenError {
    About(dir).foreign(format!(
        "it has data but no file `{FORMAT_FILE}`, so another kind of state machine wrote it or that file was removed"
    ))
}

/// Loads the latest snapshot. Without an intact one the node needs the whole log.
fn recover<S: State, C: SendConfig>(
    snapshots: &Path,
    folder: &Folder,
    identity: &Identity,
    codec: &Codec<C>,
    log: &LogState<C>,
) -> Result<Recovered<S, C>, OpenError> {
    let mut recovered = Recovered {
        contents: Contents::default(),
        applied: AppliedState::default(),
        number: 0,
        current: None,
    };
    let purged = log.purged;
    if let Some((number, path)) = folder.latest().map_err(|error| About(snapshots).io(error))? {
        recovered.number = number;
        match load(&mut recovered, &path, identity, codec) {
            Err(OpenError::Damaged { file, what }) if purged.index == 0 => {
                tracing::error!(file = %file.display(), what, "the snapshot is corrupt; the node replays the whole log");
            }
            loaded => loaded?,
        }
    }
    let covered = recovered.applied.last_applied.index;
    if covered < purged.index {
        let what =
            format!("a snapshot is missing: the log lacks entries {} to {}", covered + 1, purged.index);
        return Err(About(snapshots).damaged(what));
    }
    Ok(recovered)
}

/// Without a snapshot, entries are replayed on the state on which they were first applied. A node without
/// entries starts from this program's default, and returns that for the format file. Other nodes return no
/// bytes.
fn initial_state<S: State, C: SendConfig>(
    recovered: &mut Recovered<S, C>,
    format: Option<&FormatFile>,
    codec: &Codec<C>,
    log: &LogState<C>,
) -> io::Result<Vec<u8>> {
    let (mut initial, has_snapshot) = (Vec::new(), 0 < recovered.applied.last_applied.index);
    match format.filter(|_| has_snapshot || 0 < log.last.index) {
        None => Contents::<S>::default().write::<C>(&mut initial, &|| true, None)?,
        Some(format) if has_snapshot || format.initial.is_empty() => {}
        Some(format) => recovered.contents = Contents::read(&format.initial[..], codec)?,
    }
    Ok(initial)
}

/// Sets `current` once the header is verified, and the state once the whole file is.
fn load<S: State, C: SendConfig>(
    recovered: &mut Recovered<S, C>,
    path: &Path,
    identity: &Identity,
    codec: &Codec<C>,
) -> Result<(), OpenError> {
    let about = About(path);
    let (header, frames) = SnapshotFrames::open(path, codec).map_err(|error| about.io(error))?;
    if header.cluster != identity.cluster {
        return Err(about.foreign(format!("it is a snapshot of cluster {:?}", header.cluster)));
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let size_bytes = path.metadata().map_err(|error| about.io(error))?.len();
    recovered.current =
        Some(Current { number: recovered.number, name, applied: header.applied.clone(), size_bytes });
    recovered.contents = Contents::read(frames.into_content(), codec).map_err(|error| about.io(error))?;
    recovered.applied = header.applied;
    Ok(())
}
