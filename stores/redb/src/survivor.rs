//! `Survivor`: read-only inspection of a stopped node's data directory.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use openconsensus::{ClusterId, Entries, EntryCodec, HardState, LatestLog, LogState};
use openconsensus_store_common::{Identity, files};
use openconsensus_store_state::survivors::{self, Candidate};
use openconsensus_store_state::{Codec, SendConfig};
use openconsensus_wal::disk::ReadOnly;
use openconsensus_wal::inspect::{self, Content, Frame, Item, verify_decodable, verify_owned, walk};

use crate::database::Location;
use crate::error::{About, OpenError};
use crate::log::CheckedLog;
use crate::state_machine::inspect_state;

/// The page cache of a log that is only inspected.
const CACHE_BYTES: usize = 32 << 20;

/// The data directory of a stopped node, inspected without changing it. After permanent quorum loss,
/// [`latest`](Self::latest) picks the survivor to pass to
/// [`recover_cluster`](openconsensus::recover_cluster).
#[derive(Debug)]
#[non_exhaustive]
#[doc(alias = "disaster recovery", alias = "quorum loss")]
pub struct Survivor<C: SendConfig> {
    /// The data directory.
    #[doc(alias = "directory")]
    pub folder: PathBuf,
    /// The owner of the directory.
    pub identity: Identity,
    /// The cluster id, which tells apart clusters of one name. [`ClusterId::NONE`] if the node was never a
    /// member.
    pub cluster: ClusterId,
    /// The state of the log. If the log is lost or ends before the applied entry: an empty log, purged up to
    /// that entry.
    pub log: LogState<C>,
    /// Why the log is lost, if it is. The state is intact, but lacks the entries that only the log had. To
    /// recover a cluster from it, open a copy of `state.redb` and `snapshots/` with
    /// [`RedbStateMachine`](crate::RedbStateMachine), and an empty log with
    /// [`WalLog`](openconsensus_wal::WalLog). If only its newest segments are lost,
    /// [`accept_lost_segments`](openconsensus_wal::accept_lost_segments) makes the rest of a copy usable.
    pub log_lost: Option<OpenError>,
}

impl<C: SendConfig> Survivor<C> {
    /// Verifies the log and state of a node that uses the given codec. Blocks, and changes nothing.
    ///
    /// # Errors
    ///
    /// The node is running, its state is corrupt or missing, or a file is unreadable or unsupported. See
    /// [`OpenError`].
    #[doc(alias = "inspect")]
    pub fn look_with_codec<K: EntryCodec<C>>(
        folder: impl Into<PathBuf>,
        _codec: K,
    ) -> Result<Self, OpenError> {
        let (folder, codec) = (folder.into(), Codec::of::<K>());
        let [state, wal, redb] = ["state.redb", "log", "log.redb"].map(|name| folder.join(name));
        let (identity, opened) = inspect_state(&state, codec)?;
        let applied = opened.applied.last_applied;
        let has_wal = inspect::exists(&wal).map_err(|error| About(&wal).io(error))?;
        let (path, found) = match (has_wal, files::len(&redb)?.is_some()) {
            (true, true) => {
                return Err(About(&redb).foreign("a node has one log, and there is another one in `log/`"));
            }
            (false, true) => (&redb, inspect_redb_log(&redb, &identity, codec)),
            (true, false) => (&wal, inspect_wal::<C, K>(&wal, &identity)),
            (false, false) => (&wal, Err(About(&wal).damaged("the log is missing"))),
        };
        let found = found.and_then(|found| opened.check_log(&state, path, Some(&found.0)).map(|()| found));
        let (log, cluster, log_lost) = match found {
            Ok((log, cluster)) => (log, cluster, None),
            // The log is not lost: another program version, or a later attempt, can read it.
            Err(
                error @ (OpenError::Io { .. }
                | OpenError::Locked { .. }
                | OpenError::NeedsMigration { .. }
                | OpenError::UnsupportedFormat { .. }),
            ) => {
                return Err(error);
            }
            Err(error) => (LogState::default(), None, Some(error)),
        };
        let log = survivors::covering(log, applied);
        let cluster = cluster.unwrap_or_else(|| opened.applied.membership.membership.cluster());
        Ok(Self { folder, identity, cluster, log, log_lost })
    }

    /// The most up-to-date survivor; see [`latest_log`](openconsensus::latest_log). In a tie, it prefers one
    /// whose log is intact. `None` if all are empty.
    ///
    /// # Errors
    ///
    /// [`OpenError::Foreign`] if the survivors belong to different clusters.
    pub fn latest(survivors: &[Self]) -> Result<Option<LatestLog>, OpenError> {
        survivors::latest(&survivors.iter().map(Self::candidate).collect::<Vec<_>>())
    }

    fn candidate(&self) -> Candidate<'_, C> {
        Candidate::new(
            &self.folder,
            (&self.identity.cluster, self.cluster),
            &self.log,
            self.log_lost.is_some(),
        )
    }
}

/// The state of a log, and the cluster id in its last membership.
type InspectedLog<C> = (LogState<C>, Option<ClusterId>);

fn inspect_wal<C: SendConfig, K: EntryCodec<C>>(
    path: &Path,
    identity: &Identity,
) -> Result<InspectedLog<C>, OpenError> {
    let disk = ReadOnly::new(path);
    verify_owned(&disk, identity, K::NAME)?;
    let found = verify_decodable::<C, K>(&disk)?;
    let groups = found.map_or_default(|found| found.groups);
    let log = groups.first().map_or_else(LogState::default, |group| LogState {
        hard_state: HardState {
            term: group.term,
            voted_for: None,
            commit: group.commit,
            store: group.store,
            diverged_at: group.diverged_at,
            disputed_at: group.disputed_at,
            ..HardState::default()
        },
        purged: group.purged,
        last: group.last,
    });
    let mut cluster = None;
    let visit = |item: Item<'_>| {
        if let Item::Frame(Frame {
            content: Some(Content::Entries { first, memberships, records, .. }), ..
        }) = item
            && !memberships.is_empty()
        {
            // All live entries decode, so an undecodable frame holds truncated or purged ones.
            let entries = Entries::<C>::decode::<K>(first.index, Bytes::copy_from_slice(records));
            cluster = entries.ok().and_then(|entries| last_cluster(&entries)).or(cluster);
        }
        ControlFlow::Continue(())
    };
    walk(&disk, visit).map_err(|error| About(path).io(error))?;
    Ok((log, cluster))
}

/// The cluster id in the last membership among `entries`.
fn last_cluster<C: SendConfig>(entries: &Entries<C>) -> Option<ClusterId> {
    entries.iter().rev().find_map(|entry| Some(entry.payload.membership()?.cluster()))
}

fn inspect_redb_log<C: SendConfig>(
    path: &Path,
    identity: &Identity,
    codec: &'static Codec<C>,
) -> Result<InspectedLog<C>, OpenError> {
    let log = CheckedLog::open(Location::File(path.into()), identity, codec, CACHE_BYTES)?;
    Ok((log.state(), log.last_cluster().map_err(|error| About(path).io(error))?))
}
