//! Creates a deployment. Every step can be repeated after a crash.

use std::error::Error;
use std::io;
use std::sync::PoisonError;
use std::time::Duration;

use openconsensus::{AsyncRuntime, InitializeError, RoleName};

use super::{FIRST_REGION, Inner, Server, lock};
use crate::command::Command;
use crate::directory::{DIRECTORY, HOSTS_MAX, replica_id};
use crate::protocol::{Failure, Transport};
use crate::region::Region;
use crate::replicas::Logs;

/// How long the only member of a group may take to elect itself.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// Bootstraps a deployment on this host: the directory, and one region with all keys. Completes an
    /// interrupted bootstrap. Does nothing if the host belongs to a deployment.
    ///
    /// # Errors
    ///
    /// The storage failed, or the host is empty and an existing deployment has contacted it. Or it was given
    /// no host to join, although its deployment has others.
    #[doc(alias("bootstrap"))]
    pub async fn begin(&self) -> Result<(), String> {
        self.bootstrap().await.map_err(|error| error.to_string())
    }

    /// Whether the data directory has never been part of a deployment.
    pub(crate) fn is_empty(&self) -> io::Result<bool> {
        let view = self.inner.replicas.store().read()?;
        Ok(self.deployment().is_none() && view.replicas()?.is_empty() && view.hosts()?.is_empty())
    }

    /// Rejects any other host while this one would bootstrap after losing its disk. If it then started before
    /// the others, nothing would show it that the deployment exists.
    pub(super) fn check_may_admit(&self, host: u64) -> Result<(), Failure> {
        if self.inner.founds_alone && host != self.id() {
            return Err(Failure::Unavailable(format!(
                "the deployment cannot grow yet: {}",
                self.needs_join()
            )));
        }
        Ok(())
    }

    fn needs_join(&self) -> String {
        format!(
            "host {} runs without --join, so it would bootstrap a second deployment after losing its disk. Restart it on its data \
             directory with the addresses of all hosts in --join",
            self.id()
        )
    }

    /// Whether the data of this host, which is not empty, shows that its deployment has had another.
    fn has_other_hosts(&self) -> io::Result<bool> {
        let Inner { host, replicas, .. } = &*self.inner;
        let is_shared = host.nodes().into_iter().any(|(_, raft)| {
            raft.metrics().latest().membership.membership.nodes().keys().any(|id| id % HOSTS_MAX != self.id())
        });
        let has_directory = replicas.store().read()?.replica(DIRECTORY)?.is_some();
        let directory = replicas.directory();
        let directory = directory.read().unwrap_or_else(PoisonError::into_inner);
        Ok(is_shared || !has_directory || directory.hosts.keys().any(|id| *id != self.id()))
    }

    async fn bootstrap(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let Inner { control, founds_alone, host, info, replicas, .. } = &*self.inner;
        let (id, store) = (replica_id(2, self.id()), replicas.store());
        if self.is_empty()? {
            if let Some((deployment, peer)) = &lock(&control.contact).claimed_by {
                return Err(format!(
                    "the data directory is empty, but deployment {deployment} has a host at {}: \
                     check --data-dir, or pass --join {peer} to rebuild this host from the others",
                    info.address
                )
                .into());
            }
        } else if *founds_alone && self.has_other_hosts()? {
            return Err(format!("the deployment has other hosts, but {}", self.needs_join()).into());
        } else if store.read()?.replica(DIRECTORY)?.is_none_or(|replica| replica.id != id) {
            return Ok(());
        }
        for group in [DIRECTORY, FIRST_REGION] {
            if store.read()?.was_removed(group, id)? {
                continue;
            }
            let raft = host.open(group, id).await?;
            match raft.initialize([(id, info.address.clone())].into()).await {
                Ok(()) | Err(InitializeError::AlreadyInitialized { .. }) => {}
                Err(error) => return Err(error.into()),
            }
            let is_alone = raft.metrics().latest().membership.membership.nodes().len() == 1;
            if group == FIRST_REGION && is_alone && self.lacks_first_range()? {
                raft.wait(ELECTION_TIMEOUT)
                    .until("an election", |metrics| metrics.role == RoleName::Leader)
                    .await?;
                raft.write(Command::Begin(Region::of_all_keys(group))).await??;
            }
        }
        Ok(self.adopt_local().await?)
    }

    fn lacks_first_range(&self) -> io::Result<bool> {
        let replica = self.inner.replicas.store().read()?.replica(FIRST_REGION)?;
        Ok(replica.is_some_and(|replica| replica.region.version == 0))
    }

    /// Gives the first region its keys if other hosts joined an interrupted bootstrap.
    pub(super) fn complete_bootstrap(&self) {
        let Some(raft) = self.inner.host.get(FIRST_REGION) else { return };
        if self.lacks_first_range().unwrap_or(false) && raft.metrics().latest().role == RoleName::Leader {
            // The next call retries a failure.
            let begin = Command::Begin(Region::of_all_keys(FIRST_REGION));
            self.inner.runtime.spawn(async move { drop(raft.write(begin).await) });
        }
    }
}
