//! The `kv` client: key-value calls on top of the service crate's [`Admin`] and [`Connection`].

mod data;
mod watch;
mod writer;

use std::ops::Deref;
use std::time::Duration;

use openconsensus::ClusterId;
use openconsensus_service::Program;
use openconsensus_service::client::{Admin, Connection};
use openconsensus_service::unstable::{ConnectionExt as _, Plan, Safety, Stub, Target};
use tonic::Status;

use crate::KvProgram;
use crate::proto;
use crate::proto::kv_client::KvClient;

pub use data::ScanPages;
pub use openconsensus::Freshness;
pub use openconsensus_memstore::kv::{Command, Response};
pub use openconsensus_service::client::{
    BackupParts, ClientError, ClientOptions, MemberChange, Parts, SnapshotTaken,
};
pub use openconsensus_service::proto::{Counters, Member, Membership, NodeStatus, PeerStatus};
pub use watch::Watcher;
pub use writer::Writer;

/// A digest of one node's state. Nodes with the same applied index have the same checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checksum {
    /// The index of the last applied entry.
    pub applied_index: u64,
    /// The term of that entry.
    pub applied_term: u64,
    /// The checksum of all keys and values.
    pub checksum: u64,
    /// The number of keys.
    pub keys: u64,
}

/// A client of one cluster. Clones share connections and the leader hint, and calls run concurrently. It
/// dereferences to [`Admin`].
#[derive(Clone, Debug)]
pub struct Client(Admin);

impl From<Connection> for Client {
    fn from(connection: Connection) -> Self {
        Self(connection.into())
    }
}

impl Deref for Client {
    type Target = Admin;

    fn deref(&self) -> &Admin {
        &self.0
    }
}

impl Client {
    /// A client that reaches the cluster through `endpoints`; see [`Connection::new`].
    pub fn new(endpoints: Vec<String>, options: ClientOptions) -> Self {
        Connection::new(KvProgram::PROFILE, endpoints, options).into()
    }

    /// A clone whose calls time out after `timeout`.
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self(self.0.with_timeout(timeout))
    }

    /// A client that uses only the cluster `id`; see [`Connection::with_cluster_id`].
    #[must_use]
    pub fn with_cluster_id(&self, id: ClusterId) -> Self {
        Self(self.0.with_cluster_id(id))
    }

    /// A clone with its own counter of attempts whose outcome was unknown.
    pub(crate) fn with_own_count(self) -> Self {
        Connection::clone(&self).with_own_count().into()
    }

    /// The checksum of the state of the node at `endpoint`. The call is not retried.
    ///
    /// # Errors
    ///
    /// `Unavailable` if the node does not respond.
    pub async fn checksum(&self, endpoint: &str) -> Result<Checksum, ClientError> {
        let response = self
            .call(self.plan(Target::Once(endpoint), Safety::LongRead), |mut node| async move {
                node.checksum(proto::ChecksumRequest {}).await
            })
            .await?;
        Ok(Checksum {
            applied_index: response.applied_index,
            applied_term: response.applied_term,
            checksum: response.checksum,
            keys: response.keys,
        })
    }

    /// [`Connection::call`] with the generated client.
    async fn call<R, F, Fut>(&self, plan: Plan<'_>, send: F) -> Result<R, ClientError>
    where
        R: proto::Answer,
        F: Fn(KvClient<Stub>) -> Fut,
        Fut: Future<Output = Result<tonic::Response<R>, Status>>,
    {
        self.0.call(plan, |node| send(generated(node))).await
    }
}

fn generated(node: Stub) -> KvClient<Stub> {
    KvClient::new(node).max_decoding_message_size(usize::MAX)
}
