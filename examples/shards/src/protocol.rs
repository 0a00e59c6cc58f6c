//! Requests that clients and hosts send to hosts, and their responses.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use openconsensus::{BoxFuture, GroupId, Index};
use serde::{Deserialize, Serialize};

use crate::command::{Answer, Command, Refused};
use crate::control::{ControlRequest, ControlResponse, Delivery, DeploymentId, LinkError};
use crate::directory::{Directory, HostInfo, Placed};
use crate::region::{Key, Region};
use crate::scheduler::Condition;
use crate::store::Contents;
use crate::versions::{Locked, Pair, Timestamp, Value};

/// A request to a host.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Reads a key. This host must lead its region.
    Get {
        /// The region.
        region: GroupId,
        /// The key.
        #[serde(with = "serde_bytes")]
        key: Key,
        /// The read timestamp.
        at: Timestamp,
    },
    /// Reads pairs of a region in key order. This host must lead the region.
    Scan {
        /// The region.
        region: GroupId,
        /// The first key.
        #[serde(with = "serde_bytes")]
        from: Key,
        /// The exclusive end of the range; empty for no end.
        #[serde(with = "serde_bytes")]
        to: Key,
        /// The read timestamp.
        at: Timestamp,
        /// The maximum number of pairs.
        limit: u64,
    },
    /// Proposes a command to a region, which this host must lead. The host chooses the commit timestamp of a
    /// [`Write`](Command::Write).
    Change {
        /// The region.
        region: GroupId,
        /// The command.
        command: Command,
    },
    /// Closes a region for a merge, and returns its contents. This host must lead the region.
    Close(GroupId),
    /// Finds the region of a key and its hosts. Only hosts with a replica of the directory serve it.
    Locate(#[serde(with = "serde_bytes")] Key),
    /// Reads the directory's whole state.
    Map,
    /// Gets a new timestamp from the oracle, greater than all that it has issued.
    Time,
    /// A host's periodic report to the directory.
    Report(Report),
    /// Explains the scheduler's decision for a region.
    Why(GroupId),
    /// An operator's request to the scheduler.
    Wish(Wish),
    /// A [`Change`](Self::Change) by a restore, which a region accepts although it is
    /// [restoring](Command::Restoring).
    Restore {
        /// The region.
        region: GroupId,
        /// The command.
        command: Command,
    },
}

/// A host's heartbeat to the directory, with the state of the regions that it leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The host's id.
    pub host: u64,
    /// Its address and zone.
    pub info: HostInfo,
    /// The regions that it leads: all of them, or those that have changed since its last report.
    pub regions: Vec<(Placed, Condition)>,
    /// Whether `regions` is complete.
    pub are_all: bool,
    /// Regions that it no longer leads.
    pub lost: Vec<GroupId>,
    /// Replicas that may have been removed: those without a leader, and those of closed regions. Each has its
    /// id, its view of the region, and the index of its latest membership.
    pub doubtful: Vec<(u64, Region, Index)>,
    /// The timestamp as of which the host has reported all old locks. The host lowers it to hold back GC for
    /// its readers.
    pub time: Timestamp,
}

/// An operator's request to the scheduler.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wish {
    /// Splits the region of this key, which becomes the first key of the new region.
    Split(#[serde(with = "serde_bytes")] Key),
    /// Merges the next region into this one.
    Merge(GroupId),
    /// Transfers the region's leadership to its replica on this host.
    Lead(GroupId, u64),
    /// Moves the region's replica from the first host to the second.
    Move(GroupId, u64, u64),
    /// Drains the host, or with `false` ends its drain.
    Leave(u64, bool),
    /// Spreads data and load over the hosts as evenly as possible, including differences that the scheduler
    /// otherwise tolerates.
    Balance,
}

/// The directory's whole state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Map {
    /// The replicated state.
    pub directory: Directory,
    /// The latest report of each region's leader.
    pub conditions: BTreeMap<GroupId, Condition>,
    /// A description of each region's current order, with its reason.
    pub orders: BTreeMap<GroupId, String>,
}

/// A host's response.
#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The value, if the key has one, and its commit timestamp.
    Value(#[serde(with = "serde_bytes")] Option<Value>, Timestamp),
    /// A page of pairs, and the region that they are from.
    Pairs(Vec<Pair>, Region),
    /// The response to a command.
    Changed(Answer),
    /// The contents of a closed region.
    Closed(Box<Contents>),
    /// A region, and the addresses of its replicas.
    Located(Region, Vec<String>),
    /// The directory's whole state.
    Map(Box<Map>),
    /// A timestamp from the oracle.
    Time(Timestamp),
    /// The response to a [`Report`].
    Orders {
        /// Orders for the regions that the host leads.
        orders: Vec<(GroupId, crate::order::Order)>,
        /// The addresses of the directory's replicas.
        directory: Vec<String>,
        /// Whether the next report must include all regions.
        wants_all: bool,
        /// The [doubtful](Report::doubtful) replicas that the host should delete, as region and replica id.
        over: Vec<(GroupId, u64)>,
        /// The latest timestamp that the oracle has issued.
        time: Timestamp,
        /// The proposed GC safe point.
        collect_before: Timestamp,
    },
    /// A human-readable explanation.
    Reason(String),
    /// The request was executed or accepted.
    Done,
}

/// Why a request to a host failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    /// The host is not the leader. Carries the address to try next, if it knows one. The request had no
    /// effect.
    #[error("the leader was not reached{}", .0.as_ref().map_or_else(String::new, |address| format!("; try {address}")))]
    NotLeader(Option<String>),
    /// The host has no replica of the region. The request had no effect.
    #[error("the host has no replica of the region")]
    NotHere,
    /// The region rejected the command, which had no effect.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// A transaction's lock blocks the read.
    #[error("a key is locked by transaction {}", .0.start)]
    Locked(Locked),
    /// The request may have been applied, or may still be.
    #[error("outcome unknown")]
    Unknown,
    /// The host cannot serve the request, for this reason. The request had no effect.
    #[error("{0}")]
    Unavailable(String),
    /// A retry cannot succeed, or not before an operator has acted. The request had no effect.
    #[error("{}", .0.describe())]
    Invalid(Invalid),
}

/// Why a request is not retried.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Invalid {
    /// The conflicts of the commit may have been garbage-collected.
    #[error("the transaction is too old to commit")]
    TooOldToCommit,
    /// For example a size over its limit, or a timestamp that is too old or was never issued.
    #[error("{0}")]
    Other(String),
    /// The disk of the region's leader is nearly full. Carries the remedy.
    #[error("{0}")]
    DiskFull(String),
    /// The region may have only a part of a backup.
    #[error("a restore has not finished: if it was interrupted, run it again with --overwrite")]
    Restoring,
}

impl Invalid {
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::TooOldToCommit | Self::Other(_) => format!("invalid request: {self}"),
            Self::DiskFull(_) | Self::Restoring => self.to_string(),
        }
    }
}

/// How long a client first waits for a host's response, before it tries another host.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Delivers requests to hosts.
pub trait Transport: Clone + Send + Sync + fmt::Debug + 'static {
    /// Sends a request to the host at `address`. Returns [`Failure::Unknown`] if it may have arrived and no
    /// response came within a few seconds.
    fn ask<'a>(&'a self, address: &'a str, request: Request) -> BoxFuture<'a, Result<Reply, Failure>>;

    /// Like [`ask`](Self::ask), but a host of another deployment rejects the request. The default sends no
    /// id.
    fn ask_in<'a>(
        &'a self,
        _deployment: Option<DeploymentId>,
        address: &'a str,
        request: Request,
    ) -> BoxFuture<'a, Delivery<Reply>> {
        Box::pin(async move { Ok(self.ask(address, request).await) })
    }

    /// Like [`ask_in`](Self::ask_in), but waits for the response for `timeout`. The default keeps the
    /// transport's own timeout.
    fn ask_within<'a>(
        &'a self,
        _timeout: Duration,
        deployment: Option<DeploymentId>,
        address: &'a str,
        request: Request,
    ) -> BoxFuture<'a, Delivery<Reply>> {
        self.ask_in(deployment, address, request)
    }

    /// Sends a control request. The default fails with [`LinkError::Unsupported`], which suits only a client
    /// that reads and writes.
    fn control<'a>(
        &'a self,
        _deployment: Option<DeploymentId>,
        _address: &'a str,
        _request: ControlRequest,
    ) -> BoxFuture<'a, Delivery<ControlResponse>> {
        Box::pin(async { Err(LinkError::Unsupported) })
    }
}
