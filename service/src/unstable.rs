//! The parts from which `kv` and `shards` build servers of their own. Any release may change or remove them.

use std::sync::Arc;

use openconsensus::Index;
use tonic::{Response, Status, Streaming};

use crate::client::{ClientError, Connection, Parts};
use crate::node::{NodeHandle, Service, Types};
use crate::proto::Fallible;

pub use crate::client::call::{Plan, Safety, Target};
pub use crate::client::feed::{Feed, Page};
pub use crate::client::lease::{Metadata, Stub};
pub use crate::client::merge::{Merger, Responses, WriteProtocol};
pub use crate::server::admin_service::AdminService;
pub use crate::server::concurrency::ConcurrencyLimit;
pub use crate::server::disk_space::ensure_disk_space;
pub use crate::server::intake::{Guarded, Intake};
pub use crate::server::node_info::NodeInfo;
pub use crate::server::outcomes::Outcomes;
pub use crate::server::status::DiskBytes;
pub use crate::store::envelope::backup_stream;

/// Exports the public items of each private module, under its name.
macro_rules! export {
    ($($name:ident from $($parent:ident)::+;)+) => {
        $(pub mod $name {
            pub use $($parent)::+::$name::*;
        })+
    };
}

export! {
    address from crate;
    alerts from crate;
    grpc from crate;
    http from crate;
    metrics from crate;
    atomic_file from crate::process;
    data_dir from crate::process;
    lease_promise from crate::process;
    logging from crate::process;
    new_directory from crate::process;
    open_files from crate::process;
    program from crate::process;
    signals from crate::process;
    stderr from crate::process;
    failures from crate::server;
    history from crate::server;
}
#[cfg(feature = "dashboard")]
export! { dashboard from crate; }

/// The single commands, and their flags.
#[cfg(feature = "cli")]
pub mod cli {
    pub use crate::cli::autopilot::AutopilotArgs;
    pub use crate::cli::backup::{BackupArgs, RestoreArgs, backup, restore};
    #[cfg(feature = "certs")]
    pub use crate::cli::certs::{CertsArgs, certs};
    pub use crate::cli::compare::{CompareArgs, compare};
    pub use crate::cli::control::{
        CampaignArgs, ClearDivergenceArgs, ConfigArgs, ForgetLeaderArgs, NodeArgs, PauseArgs, PurgeArgs,
        SnapshotArgs, campaign, clear_divergence, config, elections, forget_leader, heartbeats, purge,
        snapshot,
    };
    pub use crate::cli::data::{Position, QueryArgs, SubscribeArgs, WriteArgs, query, subscribe, write};
    pub use crate::cli::log::{LogArgs, log};
    pub use crate::cli::member::{MemberArgs, TransferArgs, member, transfer};
    pub use crate::cli::recover::{RecoverArgs, recover};
    pub use crate::cli::status::{StatusArgs, status};
    pub use crate::cli::zones::{ZonesArgs, zones};
}

/// Calls of a protocol of the program's own.
pub trait ConnectionExt {
    /// The plan for a call with the client's timeout.
    fn plan<'a>(&self, target: Target<'a>, safety: Safety) -> Plan<'a>;

    /// Calls `send` on one node after another, until a response ends the call or the plan's timeout expires.
    fn call<R, F, Fut>(&self, plan: Plan<'_>, send: F) -> impl Future<Output = Result<R, ClientError>>
    where
        R: Fallible,
        F: Fn(Stub) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>;

    /// A connection to the node at `address`, for a call that is not retried.
    fn stub(&self, address: &str, target: Target<'_>) -> impl Future<Output = Result<Stub, Status>>;

    /// The `cluster_id` of a request with `index`: empty, unless the index is known to be from this client's
    /// cluster.
    fn cluster_of(&self, index: Option<Index>) -> String;

    /// The client with a counter of its own for attempts whose outcome was unknown.
    #[must_use]
    fn with_own_count(self) -> Self;
}

impl ConnectionExt for Connection {
    fn plan<'a>(&self, target: Target<'a>, safety: Safety) -> Plan<'a> {
        self.plan(target, safety)
    }

    fn call<R, F, Fut>(&self, plan: Plan<'_>, send: F) -> impl Future<Output = Result<R, ClientError>>
    where
        R: Fallible,
        F: Fn(Stub) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        self.call(plan, send)
    }

    fn stub(&self, address: &str, target: Target<'_>) -> impl Future<Output = Result<Stub, Status>> {
        self.stub(address, target)
    }

    fn cluster_of(&self, index: Option<Index>) -> String {
        self.cluster_of(index)
    }

    fn with_own_count(self) -> Self {
        self.with_own_count()
    }
}

/// Waits for the first response. Call it within [`ConnectionExt::call`], which then retries a stream that
/// starts with a failure.
///
/// # Errors
///
/// The status with which the stream ended.
pub async fn begin_parts<P: Fallible + Default + Send + 'static>(
    stream: Response<Streaming<P>>,
) -> Result<Response<Parts<P>>, Status> {
    Parts::begin(stream).await
}

/// What a node shares with a protocol of the program's own.
pub trait NodeHandleExt<P: Service> {
    /// The administration service.
    fn admin(&self) -> &Arc<AdminService<Types<P>>>;
}

impl<P: Service> NodeHandleExt<P> for NodeHandle<P> {
    fn admin(&self) -> &Arc<AdminService<Types<P>>> {
        self.admin()
    }
}
