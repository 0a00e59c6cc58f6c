//! Which commands a leader rejects because its disk is nearly full, or its region is restoring.

use std::sync::Arc;

use openconsensus::{AsyncRuntime, Freshness, GroupId, Raft};
use openconsensus_service::unstable::ensure_disk_space;
use openconsensus_store_common::reserve::Reserve;

use super::reads::{read_failure, store_failure};
use super::{Server, as_leader};
use crate::Shard;
use crate::command::Command;
use crate::protocol::{Failure, Invalid, Transport};
use crate::replicas::Logs;

/// Who has sent a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Writer {
    Client,
    Restore,
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    /// Makes the host reject writes that add data while it uses this reserve. Only the first call has an
    /// effect.
    pub fn set_reserve(&self, reserve: Arc<Reserve>) {
        self.inner.data.reserve.get_or_init(|| reserve);
    }

    pub(super) async fn admit(
        &self,
        (region, raft): (GroupId, &Raft<Shard>),
        command: &Command,
        writer: Writer,
    ) -> Result<(), Failure> {
        let check = || self.check_space(command).and_then(|()| self.check_restore(region, command, writer));
        if check().is_ok() {
            return Ok(());
        }
        // The client does not retry, so only a leader with the latest state may reject it.
        as_leader(raft).await?;
        raft.read_with(Freshness::LatestByLease).await.map_err(read_failure)?;
        check()
    }

    fn check_space(&self, command: &Command) -> Result<(), Failure> {
        let Some(reserve) = self.inner.data.reserve.get() else { return Ok(()) };
        ensure_disk_space(reserve, || !adds_data(command))
            .map_err(|_| Failure::Invalid(Invalid::DiskFull(format!("host {}: {reserve}", self.id()))))
    }

    fn check_restore(&self, region: GroupId, command: &Command, writer: Writer) -> Result<(), Failure> {
        // The other commands only finish transactions and restores.
        if writer == Writer::Restore || !matches!(command, Command::Write { .. } | Command::Lock { .. }) {
            return Ok(());
        }
        let view = self.inner.replicas.store().read().map_err(store_failure)?;
        let replica = view.replica(region).map_err(store_failure)?.ok_or(Failure::NotHere)?;
        if view.is_restoring(&replica).map_err(store_failure)? {
            return Err(Failure::Invalid(Invalid::Restoring));
        }
        Ok(())
    }
}

/// Commits and rollbacks add none: readers need them to resolve locks.
fn adds_data(command: &Command) -> bool {
    match command {
        Command::Write { writes, .. } | Command::Lock { writes, .. } => {
            writes.iter().any(|write| write.value.is_some())
        }
        // A restore that cannot write would only block the region.
        Command::Restoring { is_restoring, .. } => *is_restoring,
        Command::Commit { .. }
        | Command::GiveUp { .. }
        | Command::LookAt { .. }
        | Command::Collect { .. }
        | Command::Begin(_)
        | Command::Split { .. }
        | Command::Close { .. }
        | Command::Join { .. }
        | Command::Directory(_) => false,
    }
}
