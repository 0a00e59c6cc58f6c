//! Replays the logs of a surviving host on a copy of its data directory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use cli_common::new_directory::NewDirectory;
use cli_common::outcome::{Failure, Result};
use openconsensus::{
    AppliedState, ApplyBatch, GroupId, Groups, RaftLogReader, RaftLogStorage, RaftStateMachine,
};
use openconsensus_wal::inspect;

use crate::Shard;
use crate::control::DeploymentId;
use crate::data_dir::{self, DATABASE, LOG};
use crate::directory::{DIRECTORY, HOSTS_MAX};
use crate::replicas::{Logs, Replicas};
use crate::store::{Checked, Replica, Store};
use crate::versions::Timestamp;

/// Small, because the databases of all survivors are open at once.
const CACHE_MIB: u32 = 32;

const REPLAY_BYTES: u64 = 1 << 20;

pub(super) struct Survivor {
    pub(super) dir: PathBuf,
    pub(super) deployment: Option<DeploymentId>,
    /// Without it, its replicas may lack entries that they have acknowledged.
    pub(super) has_log: bool,
    /// The latest timestamp that its directory replica has issued.
    pub(super) issued: Timestamp,
    pub(super) replicas: BTreeMap<GroupId, Candidate>,
}

/// A replica that has applied its whole log, committed or not.
pub(super) struct Candidate {
    pub(super) store: Store,
    pub(super) replica: Replica,
    pub(super) applied: AppliedState<Shard>,
    /// Its parent, if it exists only through the replay of a split, which may not have been committed.
    pub(super) split_from: Option<GroupId>,
}

impl Survivor {
    pub(super) async fn read(dir: &Path, scratch: &Path) -> Result<Self> {
        if !dir.join(DATABASE).is_file() {
            return Err(Failure::refused("not a data directory of shards"));
        }
        // Its lock proves that the host is stopped, and keeps it so during the copy.
        let original = Checked::open(&dir.join(DATABASE), CACHE_MIB).map_err(Failure::refused)?;
        let view = original.view()?;
        let members = view.applied(DIRECTORY)?.membership.membership;
        let derived = (!members.is_empty()).then(|| DeploymentId::new(members.cluster().bits()));
        let deployment = view.identity()?.and_then(|identity| identity.deployment).or(derived);
        let has_log = inspect::exists(&dir.join(LOG))?;
        let mut survivor =
            Self { dir: dir.into(), deployment, has_log, issued: 0, replicas: BTreeMap::new() };
        let Some(host) = view.replicas()?.values().next().map(|replica| replica.id % HOSTS_MAX) else {
            return Ok(survivor);
        };
        let copy = NewDirectory::create(scratch)?;
        copy.copy(dir, if has_log { &[DATABASE, LOG] } else { &[DATABASE] })?;
        copy.finish()?;
        let replayed = async { survivor.replay_all(&data_dir::open_stores(scratch, host, CACHE_MIB)?).await };
        match replayed.await {
            Ok(()) => Ok(survivor),
            // The database has passed its checks.
            Err(error) if has_log && error.kind() == io::ErrorKind::InvalidData => {
                Err(Failure::refused(format!(
                    "{error}\nTo recover from its database alone, move {} elsewhere. Writes that only this log has are then lost.",
                    dir.join(LOG).display()
                )))
            }
            Err(error) => Err(Failure::refused(error)),
        }
    }

    async fn replay_all<L: Logs>(&mut self, replicas: &Replicas<L>) -> io::Result<()> {
        use futures::{FutureExt as _, StreamExt as _};
        let mut pending = if self.has_log { replicas.load().await? } else { Vec::new() };
        let mut born = replicas.born();
        let mut parents = BTreeMap::new();
        while let Some((group, id)) = pending.pop() {
            replay(replicas, group, id).await?;
            while let Some(child) = born.as_mut().and_then(|born| born.next().now_or_never()?) {
                pending.push((child.group, child.id));
                parents.insert(child.group, group);
            }
        }
        // An fsync also stores the applied indexes.
        replicas.store().write(true, |_| Ok(())).await?;
        let (store, view) = (replicas.store(), replicas.store().read()?);
        self.issued = view.directory()?.time;
        for (group, replica) in
            view.replicas()?.into_iter().filter(|(_, replica)| replica.region.version != 0)
        {
            // Entries in its own log prove that the split was committed.
            let split_from = parents.get(&group).copied().filter(|_| replica.is_new);
            let applied = view.applied(group)?;
            self.replicas.insert(group, Candidate { store: store.clone(), replica, applied, split_from });
        }
        Ok(())
    }
}

async fn replay<L: Logs>(replicas: &Replicas<L>, group: GroupId, id: u64) -> io::Result<()> {
    let (mut log, mut machine) = replicas.open(group, id).await?;
    let (last, mut reader) = (log.load().await?.last, log.reader());
    loop {
        let applied = machine.applied_state().await?;
        let from = applied.last_applied;
        // A log of an older term is left over from before a snapshot.
        if last <= from || last.index <= from.index {
            return Ok(());
        }
        let entries = reader.read(from.index + 1..last.index + 1, REPLAY_BYTES).await?;
        if entries.is_empty() {
            let message = format!("the log of region {group} lacks the entry after {from}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        machine.apply(ApplyBatch::new(&applied, entries)).await?;
    }
}
