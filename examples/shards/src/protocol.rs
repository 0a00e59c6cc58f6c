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
    /// The value of a key. Its region must be led by this host.
    Get {
        /// The region.
        region: GroupId,
        /// The key.
        key: Key,
        /// As it was at this time.
        at: Timestamp,
    },
    /// Pairs of a region, in order. It must be led by this host.
    Scan {
        /// The region.
        region: GroupId,
        /// The first key.
        from: Key,
        /// The exclusive end of the range; empty for no end.
        to: Key,
        /// As they were at this time.
        at: Timestamp,
        /// At most so many.
        limit: u64,
    },
    /// Something for the log of a region, which must be led by this host. The host says when a [`Write`](Command::Write) takes effect.
    Change {
        /// The region.
        region: GroupId,
        /// What to do.
        command: Command,
    },
    /// The region gives up its keys for good, and the answer has all of them. Its leader must be on this host.
    Close(GroupId),
    /// To which region a key belongs, and who keeps it. Only hosts that keep the directory know.
    Locate(Key),
    /// All that the directory knows.
    Map,
    /// A time that is later than all that were given before.
    Time,
    /// What a host does, from time to time.
    Report(Report),
    /// Why a region does what it does, or nothing.
    Why(GroupId),
    /// An operator wants something.
    Wish(Wish),
}

/// What a host says of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The host.
    pub host: u64,
    /// How it is reached, and where it stands.
    pub info: HostInfo,
    /// The regions that it leads and that have changed since its last report, or all.
    pub regions: Vec<(Placed, Condition)>,
    /// Whether these are all.
    pub are_all: bool,
    /// Regions that it has led, and does not lead any more.
    pub lost: Vec<GroupId>,
    /// Replicas without a leader, and those of regions that have given up their keys: perhaps they are over. For each, what it knows of its region, and which
    /// entry has the latest members that it knows.
    pub doubtful: Vec<(u64, Region, Index)>,
    /// The latest time that it has heard of. What it says of old locks was true then.
    pub time: Timestamp,
}

/// What an operator wants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wish {
    /// The region of this key is to be split before it.
    Split(Key),
    /// The region is to get the keys of the next region.
    Merge(GroupId),
    /// The region is to be led by this host, which has a replica.
    Lead(GroupId, u64),
    /// The replica of a region on the first host is to go to the second.
    Move(GroupId, u64, u64),
    /// The host is to lose all that it has, or may have something again.
    Leave(u64, bool),
    /// Data and requests are to be spread over the hosts as evenly as can be, although small differences do no harm.
    Balance,
}

/// All that the directory knows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Map {
    /// What it remembers.
    pub directory: Directory,
    /// What the leaders of regions have reported.
    pub conditions: BTreeMap<GroupId, Condition>,
    /// What regions are doing, and why.
    pub orders: BTreeMap<GroupId, String>,
}

/// What a host answers.
#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The value, if the key has one, and when it was written.
    Value(#[serde(with = "serde_bytes")] Option<Value>, Timestamp),
    /// Pairs, and the region that they are from.
    Pairs(Vec<Pair>, Region),
    /// What has come of a command.
    Changed(Answer),
    /// All that a region had when it gave up its keys.
    Closed(Box<Contents>),
    /// A region, and where its replicas are reached.
    Located(Region, Vec<String>),
    /// All that the directory knows.
    Map(Box<Map>),
    /// A time.
    Time(Timestamp),
    /// What regions that the host leads are to do, and where the directory is.
    Orders {
        /// By region.
        orders: Vec<(GroupId, crate::order::Order)>,
        /// Hosts that keep the directory.
        directory: Vec<String>,
        /// The next report is to have all regions.
        wants_all: bool,
        /// Of the doubtful replicas, those that are over, by their regions.
        over: Vec<(GroupId, u64)>,
        /// The latest time that was given to anybody.
        time: Timestamp,
        /// What keys were before this time may be forgotten.
        collect_before: Timestamp,
    },
    /// For people.
    Reason(String),
    /// It is done, or will be.
    Done,
}

/// Why a host has not done what it was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    /// Another host leads, perhaps this one. Nothing has happened.
    #[error("the leader was not reached{}", .0.as_ref().map_or_else(String::new, |address| format!("; try {address}")))]
    NotLeader(Option<String>),
    /// The region has no replica here. Nothing has happened.
    #[error("the host has no replica of the region")]
    NotHere,
    /// The command was refused. Nothing has happened.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// A key cannot be read yet.
    #[error("the key {} is locked", .0.key.escape_ascii())]
    Locked(Locked),
    /// It may have happened, or may happen still.
    #[error("outcome unknown")]
    Unknown,
    /// It cannot be done now, for this reason. Nothing has happened.
    #[error("{0}")]
    Unavailable(String),
}

/// How long a client first waits for a host's response, before it tries another host.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Delivers requests to hosts.
pub trait Transport: Clone + Send + Sync + fmt::Debug + 'static {
    /// Sends a request to the host at `address`. Returns [`Failure::Unknown`] if it may have arrived and no response came within a few seconds.
    fn ask<'a>(&'a self, address: &'a str, request: Request) -> BoxFuture<'a, Result<Reply, Failure>>;

    /// Like [`ask`](Self::ask), but a host of another deployment rejects the request. The default sends no id.
    fn ask_in<'a>(
        &'a self,
        _deployment: Option<DeploymentId>,
        address: &'a str,
        request: Request,
    ) -> BoxFuture<'a, Delivery<Reply>> {
        Box::pin(async move { Ok(self.ask(address, request).await) })
    }

    /// Like [`ask_in`](Self::ask_in), but waits for the response for `timeout`. The default keeps the transport's own timeout.
    fn ask_within<'a>(
        &'a self,
        _timeout: Duration,
        deployment: Option<DeploymentId>,
        address: &'a str,
        request: Request,
    ) -> BoxFuture<'a, Delivery<Reply>> {
        self.ask_in(deployment, address, request)
    }

    /// Sends a control request. The default fails with [`LinkError::Unsupported`].
    fn control<'a>(
        &'a self,
        _deployment: Option<DeploymentId>,
        _address: &'a str,
        _request: ControlRequest,
    ) -> BoxFuture<'a, Delivery<ControlResponse>> {
        Box::pin(async { Err(LinkError::Unsupported) })
    }
}
