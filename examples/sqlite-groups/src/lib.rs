//! The stores of a host: one SQLite database for each group, in the directory of the group's tenant.

pub mod import;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use openconsensus::GroupId;
use openconsensus_store_common::files;
use openconsensus_wal::{HostedNode, Identity, StateMachines, WalGroups};
use sqlite_cluster::{App, Codec, state::State};
use tokio::task::spawn_blocking;

/// The name that all hosts share.
pub const CLUSTER: &str = "tenants";

/// All that a host stores.
pub type Stores = WalGroups<App, Codec, Databases>;

/// Opens or creates the stores of `host` in `dir`.
pub fn open(dir: &Path, host: u64) -> io::Result<Stores> {
    Ok(WalGroups::open(dir, &Identity::new(CLUSTER, host), Databases::new(dir), Codec)?)
}

/// The databases of all groups. A group's application data is the name of its tenant.
pub struct Databases {
    dir: PathBuf,
    open: Mutex<BTreeMap<GroupId, State>>,
}

impl StateMachines<App> for Databases {
    type StateMachine = State;

    async fn open(&self, node: &HostedNode<App>) -> io::Result<State> {
        // After a restart of the node, the reader still locks the directory.
        let (dir, reader) =
            (self.dir_of(node.group, node.id, &node.data)?, self.states().remove(&node.group));
        let state = spawn_blocking(move || {
            drop(reader);
            State::open(&dir)
        });
        let state = state.await??;
        self.states().insert(node.group, state.clone());
        Ok(state)
    }

    async fn delete(&self, node: &HostedNode<App>) -> io::Result<()> {
        let (dir, reader) =
            (self.dir_of(node.group, node.id, &node.data)?, self.states().remove(&node.group));
        let deleted = spawn_blocking(move || {
            drop(reader);
            files::remove(&dir)
        });
        deleted.await?
    }

    fn check(&self, node: &HostedNode<App>) -> io::Result<()> {
        self.dir_of(node.group, node.id, &node.data).map(drop)
    }
}

impl Databases {
    /// The databases below the data directory `dir`.
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.join("tenants"), open: Mutex::default() }
    }

    /// A reader of `group`, if it has a node here. Keep it only for one request.
    pub fn reader(&self, group: GroupId) -> Option<State> {
        self.states().get(&group).cloned()
    }

    /// The name has the node's id, so that a connection that is still closing cannot touch the files of the next node.
    fn dir_of(&self, group: GroupId, id: u64, tenant: &[u8]) -> io::Result<PathBuf> {
        let name = String::from_utf8_lossy(tenant);
        if !(1..=64).contains(&tenant.len()) || !tenant.iter().all(u8::is_ascii_alphanumeric) {
            return Err(io::Error::other(format!("the tenant {name:?} must have 1 to 64 letters or digits")));
        }
        Ok(self.dir.join(&*name).join(format!("{group}-{id}")))
    }

    fn states(&self) -> MutexGuard<'_, BTreeMap<GroupId, State>> {
        self.open.lock().expect("no panic")
    }
}
