//! A `HostLog` with state machines that store nothing, so that all measured memory is the library's.

use std::future::ready;
use std::io;
use std::path::Path;

use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, GroupId, Groups, PostcardCodec, RaftStateMachine, Sessions,
    Snapshot, SnapshotMeta,
};
use openconsensus_memstore::kv::{Kv, Response};
use openconsensus_wal::{HostLog, Identity, OpenError, WalLog, WalOptions};

pub(super) struct Stores(HostLog<Kv, PostcardCodec>);

impl Stores {
    pub(super) fn new(directory: &Path, host: u64) -> Result<Self, OpenError> {
        let options = WalOptions { segment_bytes: 16 << 20, ..WalOptions::default() };
        HostLog::open(directory.join(host.to_string()), &Identity::new("bench", host), &options).map(Self)
    }
}

impl Groups<Kv> for Stores {
    type Log = WalLog<Kv, PostcardCodec>;
    type StateMachine = Sink;

    async fn load(&self) -> io::Result<Vec<(GroupId, u64)>> {
        Ok(Vec::new())
    }

    async fn open(&self, group: GroupId, _id: u64) -> io::Result<(Self::Log, Sink)> {
        Ok((self.0.group(group).await?, Sink))
    }

    async fn remove(&self, group: GroupId) -> io::Result<()> {
        self.0.remove(group).await
    }
}

/// Discards commands.
pub(super) struct Sink;

impl RaftStateMachine<Kv> for Sink {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Kv>> {
        Ok(AppliedState::default())
    }

    async fn apply(&mut self, batch: ApplyBatch<Kv>) -> io::Result<Vec<Response>> {
        Ok(vec![Response::Previous(None); batch.commands().count()])
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Kv>>> {
        Box::pin(ready(Err(io::Error::other("snapshots are turned off"))))
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Kv>>> {
        Ok(None)
    }

    async fn install_snapshot(&mut self, _snapshot: Snapshot<Kv>) -> io::Result<()> {
        Err(io::Error::other("snapshots are turned off"))
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Kv>>> {
        Ok(None)
    }
}
