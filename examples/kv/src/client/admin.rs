//! Keeps paths such as `Client::status` valid, which `Deref` alone would not.

use std::collections::BTreeMap;
use std::time::Duration;

use openconsensus::ClusterId;

use super::{BackupParts, Client, ClientError, MemberChange, Membership, NodeStatus, SnapshotTaken};

macro_rules! forward {
    ($($name:ident($($argument:ident: $kind:ty),*) -> $output:ty;)+) => {
        $(
            #[doc = concat!("See [`openconsensus_service::Admin::", stringify!($name), "`].")]
            pub async fn $name(&self, $($argument: $kind),*) -> Result<$output, ClientError> {
                self.0.$name($($argument),*).await
            }
        )+
    };
}

impl Client {
    forward! {
        status(endpoint: &str) -> NodeStatus;
        snapshot(endpoint: &str) -> SnapshotTaken;
        purge(endpoint: &str, upto: Option<u64>) -> (u64, u64);
        member_list() -> Membership;
        any_status() -> NodeStatus;
        member_add(id: u64, address: &str, wait: Option<Duration>) -> MemberChange;
        member_replace(old: u64, id: u64, address: &str, wait: Duration) -> MemberChange;
        member_promote(ids: &[u64]) -> MemberChange;
        member_remove(ids: &[u64]) -> MemberChange;
        member_demote(ids: &[u64]) -> MemberChange;
        member_move(id: u64, address: &str) -> MemberChange;
        transfer(target: Option<u64>) -> u64;
        transfer_from(endpoint: &str, target: Option<u64>) -> u64;
        campaign(endpoint: &str) -> u64;
        pause_elections(endpoint: &str, pause: bool) -> ();
        pause_heartbeats(endpoint: &str, pause: bool) -> ();
        forget_leader(endpoint: &str) -> ();
        configure(endpoint: &str, changes: BTreeMap<String, String>) -> BTreeMap<String, String>;
        backup(endpoint: &str) -> BackupParts;
        backup_local(endpoint: &str) -> BackupParts;
    }

    /// How long one call may take.
    pub fn timeout(&self) -> Duration {
        self.0.timeout()
    }

    /// The endpoints that it was made with.
    pub fn endpoints(&self) -> &[String] {
        self.0.endpoints()
    }

    /// The cluster id, once it is known.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.0.cluster_id()
    }
}
