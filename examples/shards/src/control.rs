//! Control messages: the identity, addresses and health of hosts.
//!
//! A deployment's id is the Raft cluster id of its directory group. Each host stores it once and never
//! changes it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

pub use openconsensus::DeploymentId;
use openconsensus::{GroupId, HealthFault, StoreId};
use serde::{Deserialize, Serialize};

use crate::directory::HOSTS_MAX;
use crate::faults::Faults;
use crate::protocol::{Failure, Map, Reply, Report};
use crate::region::Region;

/// The outcome of a request: the host's response, or why there is none.
pub type Delivery<V> = Result<Result<V, Failure>, LinkError>;

/// Why a request got no response from a host of its deployment.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LinkError {
    /// The request was not sent.
    #[error("cannot connect: {0}")]
    Unreachable(String),
    /// The request may have been applied.
    #[error("no response: {0}")]
    NoResponse(String),
    /// The host rejected the request.
    #[error("the host belongs to deployment {found}, not to {expected}")]
    OtherDeployment {
        /// The sender's deployment.
        expected: DeploymentId,
        /// The host's deployment.
        found: DeploymentId,
    },
    /// The host cannot decode the request.
    #[error("the host does not support the request: use the same release on all hosts and clients")]
    Unsupported,
}

/// The host that sends a control request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sender {
    pub(crate) host: u64,
    /// Identifies its data directory.
    pub(crate) store: StoreId,
    pub(crate) address: String,
}

/// The space on a host's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// Bytes available to the host.
    pub free_bytes: u64,
    /// Whether the host's replicas should move elsewhere.
    pub is_full: bool,
}

/// A replica that runs on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Running {
    pub(crate) id: u64,
    /// Its log or its state machine is stalled.
    pub(crate) is_stalled: bool,
}

/// What a host observes about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Evidence {
    pub(crate) disk: Option<Disk>,
    /// `None` if unchanged since the last report.
    pub(crate) replicas: Option<BTreeMap<GroupId, Running>>,
}

/// The process that sends a report. A host that sends this can also rebuild a replica in place.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Process {
    /// Differs between two starts of a host, and between two copies of it.
    pub(crate) incarnation: u64,
    /// Regions of which it stores a replica that does not run.
    pub(crate) stopped: BTreeSet<GroupId>,
}

/// A host's view of the health of replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    /// The faults of its own replicas, and of the followers of its leaders.
    pub(crate) faults: Faults,
    /// Its log or database has recently been stalled or slow.
    pub(crate) is_recovering: bool,
}

/// What a region's leader has proved by committing an entry after the request arrived.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Confirmation {
    pub(crate) region: Region,
    /// The members, and whether each votes. `None` while the membership is joint or uncommitted.
    pub(crate) replicas: Option<BTreeMap<u64, bool>>,
    /// The voters that have stored the entry.
    pub(crate) working: BTreeSet<u64>,
}

/// A control request. A transport passes it to [`Server::control`](crate::server::Server::control).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ControlRequest(pub(crate) Query);

/// The response to a [`ControlRequest`].
#[derive(Debug, Serialize, Deserialize)]
pub struct ControlResponse(pub(crate) Outcome);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    /// Asks any host for its identity. A host also announces its own address.
    Hello(Option<Sender>),
    /// Asks the directory for the deployment id, in order to adopt it.
    Join(Sender),
    Report(Sender, Process, Evidence, Box<Report>),
    Overview,
    /// Asks any host for its incarnation.
    Incarnation,
    /// Asks any host to confirm the regions that it leads: these, or all.
    Confirm(Option<BTreeSet<GroupId>>),
    /// Tells the directory that a registered host is alive.
    Heartbeat(Sender, Heartbeat),
    /// An `Overview` with the unhealthy replicas and their faults.
    Diagnosis,
    /// Asks any host whether the directory has had several voters.
    Growth,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Outcome {
    Hello {
        deployment: Option<DeploymentId>,
        host: u64,
        address: String,
        peers: BTreeMap<u64, String>,
    },
    Joined(DeploymentId),
    /// The response to a report, and the addresses of all hosts.
    Orders(Box<Reply>, BTreeMap<u64, String>),
    Overview(Box<Overview>),
    /// A live host at this address has the sender's host id and another data directory.
    Duplicate(String),
    /// Another process with the sender's host id has just responded at this address.
    AlreadyRunning(String),
    Incarnation {
        host: u64,
        incarnation: u64,
    },
    Confirmed(Vec<Confirmation>),
    /// The response to a heartbeat.
    Accepted,
    Diagnosis(Box<Overview>, BTreeSet<(GroupId, u64)>, Faults),
    Growth {
        /// Its directory replica has applied a membership with several voters.
        has_grown: bool,
        /// The hosts at which it looks for the directory.
        directory: Vec<String>,
    },
}

/// The directory's view of a deployment.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview {
    /// The id of the deployment.
    pub deployment: Option<DeploymentId>,
    /// The regions. `Condition::silent` lists every replica that is missing, stalled or unreachable.
    pub map: Map,
    /// By host id.
    pub hosts: BTreeMap<u64, HostHealth>,
    /// The replicas that are unhealthy by their own hosts' evidence, which exists also for a region without a
    /// leader.
    #[serde(skip)]
    pub(crate) faulty: BTreeSet<(GroupId, u64)>,
    #[serde(skip)]
    pub(crate) faults: Faults,
}

impl Overview {
    #[cfg(test)]
    pub(crate) fn of(map: Map) -> Self {
        let (hosts, faulty, faults) = Default::default();
        Self { deployment: None, map, hosts, faulty, faults }
    }

    /// The fault that a replica's host or its leader has found. Unlike [`is_unhealthy`](Self::is_unhealthy),
    /// it also covers slow replicas.
    pub fn fault(&self, region: GroupId, replica: u64) -> Option<HealthFault> {
        self.faults.get(region, replica)
    }

    /// Whether a replica is missing, stalled or unreachable.
    pub fn is_unhealthy(&self, region: GroupId, replica: u64) -> bool {
        self.hosts.get(&(replica % HOSTS_MAX)).is_some_and(|host| host.state == HostState::Down)
            || self.faulty.contains(&(region, replica))
            || self.map.conditions.get(&region).is_some_and(|condition| condition.silent.contains(&replica))
    }
}

/// The directory's view of a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HostHealth {
    /// A summary.
    pub state: HostState,
    /// Free disk space at its last report.
    pub free_bytes: Option<u64>,
    /// Replicas that are assigned to it and do not run there.
    pub missing: u64,
}

/// Whether a host can hold replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum HostState {
    /// The directory's leader is new and has no report from it yet.
    #[default]
    Unknown,
    /// It reports.
    Up,
    /// It has stopped reporting.
    Down,
    /// Its disk is almost full.
    Full,
    /// It has lost its data directory, and some of its replicas are not replaced yet.
    Wiped,
}

impl fmt::Display for HostState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "unknown",
            Self::Up => "up",
            Self::Down => "down",
            Self::Full => "full",
            Self::Wiped => "wiped",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Identity;
    use crate::versions::encode;

    #[test]
    fn version_1_keeps_its_bytes() {
        let (store, deployment) = (StoreId::new(8), DeploymentId::new(9));
        let sender = Sender { host: 7, store, address: "a".into() };
        let replicas = Some([(4, Running { id: 5, is_stalled: false })].into());
        let evidence = Evidence { disk: Some(Disk { free_bytes: 3, is_full: true }), replicas };
        let peers = BTreeMap::from([(2, "b".to_owned())]);
        let hello = Outcome::Hello { deployment: Some(deployment), host: 7, address: "a".into(), peers };
        let health = HostHealth { state: HostState::Wiped, free_bytes: Some(3), missing: 2 };
        let process = Process { incarnation: 6, stopped: [4].into() };
        let confirmation = Confirmation {
            region: Region::of_all_keys(4),
            replicas: Some([(5, true)].into()),
            working: [5].into(),
        };
        let faults = Faults::from_iter([((4, 5), HealthFault::DiskSlow)]);
        let heartbeat = Query::Heartbeat(sender.clone(), Heartbeat { faults, is_recovering: true });
        assert_eq!(encode(&heartbeat).unwrap(), b"\x06\x07\x08\x01a\x01\x09disk_slow\x01\x04\x05\x01");
        for (actual, golden) in [
            (encode(&Identity { store, deployment: Some(deployment) }), &[8, 1, 9][..]),
            (encode(&Query::Hello(None)), &[0, 0]),
            (encode(&Query::Join(sender)), &[1, 7, 8, 1, b'a']),
            (encode(&Query::Overview), &[3]),
            (encode(&evidence), &[1, 3, 1, 1, 1, 4, 5, 0]),
            (encode(&hello), &[0, 1, 9, 7, 1, b'a', 1, 2, 1, b'b']),
            (encode(&Outcome::Joined(deployment)), &[1, 9]),
            (encode(&Outcome::Orders(Box::new(Reply::Done), BTreeMap::new())), &[2, 9, 0]),
            (encode(&Outcome::Duplicate("a".into())), &[4, 1, b'a']),
            (encode(&health), &[4, 1, 3, 2]),
            (encode(&process), &[6, 1, 4]),
            (encode(&Query::Incarnation), &[4]),
            (encode(&Query::Diagnosis), &[7]),
            (encode(&Outcome::Accepted), &[8]),
            (encode(&Query::Confirm(Some([4].into()))), &[5, 1, 1, 4]),
            (encode(&Outcome::AlreadyRunning("a".into())), &[5, 1, b'a']),
            (encode(&Outcome::Incarnation { host: 7, incarnation: 6 }), &[6, 7, 6]),
            (encode(&Outcome::Confirmed(vec![confirmation])), &[7, 1, 4, 0, 0, 0, 1, 0, 1, 1, 5, 1, 1, 5]),
        ] {
            assert_eq!(actual.unwrap(), golden);
        }
    }
}
