use std::{collections::BTreeMap, io, path::Path, path::PathBuf, sync::Mutex};

use openconsensus_store_common::files;
use openconsensus_wal::{HostedNode, Identity, StateMachines, WalGroups, WalOptions};
use sqlite_cluster::{App, Codec, state::State};
use tokio::task::spawn_blocking;

/// All that a host stores.
pub type Stores = WalGroups<App, Codec, Databases>;

/// Opens or creates the stores of `host` in `dir`.
pub fn open(dir: &Path, host: u64, options: &WalOptions) -> io::Result<Stores> {
    let databases = Databases { dir: dir.join("tenants"), readers: Mutex::default() };
    Ok(WalGroups::open_with(dir, &Identity::new("tenants", host), databases, Codec, options)?)
}

/// The databases of all groups. A group's application data is the name of its tenant.
pub struct Databases {
    dir: PathBuf,
    /// A clone of each open state. It locks its directory, so keep a further clone only for one request.
    pub readers: Mutex<BTreeMap<u64, State>>,
}

impl StateMachines<App> for Databases {
    type StateMachine = State;

    async fn open(&self, node: &HostedNode<App>) -> io::Result<State> {
        let dir = self.dir_of(node.group, node.id, &node.data)?;
        self.readers.lock().expect("no panic").remove(&node.group);
        let state = spawn_blocking(move || State::open(&dir)).await??;
        self.readers.lock().expect("no panic").insert(node.group, state.clone());
        Ok(state)
    }

    async fn delete(&self, node: &HostedNode<App>) -> io::Result<()> {
        let dir = self.dir_of(node.group, node.id, &node.data)?;
        self.readers.lock().expect("no panic").remove(&node.group);
        spawn_blocking(move || files::remove(&dir)).await?
    }

    fn check(&self, node: &HostedNode<App>) -> io::Result<()> {
        self.dir_of(node.group, node.id, &node.data).map(drop)
    }
}

impl Databases {
    /// With the id in the name, a connection that is still closing cannot touch the next node's files.
    pub(crate) fn dir_of(&self, group: u64, id: u64, tenant: &[u8]) -> io::Result<PathBuf> {
        let name = String::from_utf8_lossy(tenant);
        if !(1..=64).contains(&tenant.len()) || !tenant.iter().all(u8::is_ascii_alphanumeric) {
            return Err(io::Error::other(format!("the tenant {name:?} must have 1 to 64 letters or digits")));
        }
        Ok(self.dir.join(&*name).join(format!("{group}-{id}")))
    }
}
