//! `Order`: a scheduling step that the directory sends to a region's leader, like an operator in TiKV's PD.
//! Orders are idempotent, because the directory repeats them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use openconsensus::{
    AsyncRuntime, ChangeMembershipError, GroupId, Index, Membership, MembershipAt, MembershipChange, Raft,
};
use serde::{Deserialize, Serialize};

use crate::Shard;
use crate::client::Client;
use crate::command::{Answer, Command};
use crate::directory::{HOSTS_MAX, replica_id};
use crate::faults::{check_health, is_stuck};
use crate::merging::merge;
use crate::protocol::Transport;
use crate::region::Key;
use crate::store::Store;

/// How long a new replica may take to catch up.
const COPY_TIMEOUT: Duration = Duration::from_mins(2);

/// How often the wait for a new replica checks whether it is stuck.
const COPY_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// A scheduling step for a region's leader to execute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("operator"))]
pub enum Order {
    /// Add the replica with this id and address.
    Add(u64, String),
    /// Remove this replica.
    Remove(u64),
    /// Replace a replica: the old id, the new id and the new address.
    Replace(u64, u64, String),
    /// Transfer leadership to this replica.
    Lead(u64),
    /// Merge the next region, which has replicas at these addresses, into this one.
    Merge(GroupId, Vec<String>),
    /// Split the region in two.
    Split {
        /// The region's expected version. At any other version the order has no effect.
        version: u64,
        /// The first key of the new region. `None` splits at the middle of the data.
        key: Option<Key>,
        /// The group id of the new region.
        group: GroupId,
        /// An unused number, from which the new replicas' ids are derived.
        number: u64,
    },
}

/// The id of a replica that a split creates on `host`. Its number is odd, and that of every other replica is
/// even.
fn split_replica(number: u64, host: u64) -> u64 {
    replica_id(2 * number + 1, host)
}

/// The id of a replica that a membership change adds on `host`.
pub(crate) fn added_replica(number: u64, host: u64) -> u64 {
    replica_id(2 * number, host)
}

/// Whether only a split may create this replica, because it takes its data from the parent region.
pub(crate) fn comes_from_split(id: u64) -> bool {
    id / HOSTS_MAX % 2 == 1
}

/// Makes all `nodes` voters. That includes a learner that is still catching up as a replacement: this change
/// supersedes the replacement, so nothing else would promote it.
///
/// A voter that shares its host with a newer replica is being rebuilt, and is left out.
fn all_voters(nodes: BTreeMap<u64, String>) -> MembershipChange<Shard> {
    let newest: BTreeMap<u64, (u64, String)> =
        nodes.into_iter().map(|node| (node.0 % HOSTS_MAX, node)).collect();
    let nodes: BTreeMap<u64, String> = newest.into_values().collect();
    MembershipChange::Set { voters: nodes.keys().copied().collect(), nodes }
}

/// Without the key of a split, which is the user's data.
impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let host = |replica: &u64| replica % HOSTS_MAX;
        match self {
            Self::Add(replica, _) => write!(f, "is adding a replica on host {}", host(replica)),
            Self::Remove(replica) => write!(f, "is removing its replica on host {}", host(replica)),
            Self::Replace(old, new, _) if host(old) == host(new) => {
                write!(f, "is rebuilding its replica on host {}", host(new))
            }
            Self::Replace(old, new, _) => {
                write!(f, "is moving a replica from host {} to host {}", host(old), host(new))
            }
            Self::Lead(replica) => write!(f, "is transferring leadership to host {}", host(replica)),
            Self::Merge(region, _) => write!(f, "is merging with region {region}"),
            Self::Split { .. } => write!(f, "is splitting"),
        }
    }
}

impl Order {
    /// The target host, which must be up for the order to complete.
    pub(crate) fn host(&self) -> Option<u64> {
        match self {
            Self::Add(id, _) | Self::Replace(_, id, _) | Self::Lead(id) => Some(id % HOSTS_MAX),
            Self::Remove(_) | Self::Merge(..) | Self::Split { .. } => None,
        }
    }

    /// Updates `replicas` and `leader` to what they will be once the order completes.
    pub(crate) fn project(&self, replicas: &mut BTreeMap<u64, bool>, leader: &mut u64) {
        match self {
            Self::Add(id, _) => drop(replicas.insert(*id, true)),
            Self::Remove(id) => drop(replicas.remove(id)),
            Self::Replace(old, new, _) => {
                replicas.remove(old);
                replicas.insert(*new, true);
            }
            Self::Lead(id) => *leader = *id,
            Self::Merge(..) | Self::Split { .. } => {}
        }
    }

    fn replaces(&self, replica: u64) -> bool {
        matches!(self, Self::Replace(old, ..) if *old == replica)
    }

    /// Rejects a membership change that the directory decided on a stale view.
    fn check_current(&self, members: &Membership<Shard>, are_reported: bool) -> Result<(), String> {
        match self {
            // A replica that was surplus in the membership which the directory knew may be needed in this
            // one.
            Self::Add(..) | Self::Remove(_) | Self::Replace(..) if !are_reported => {
                Err("the membership has changed since the last report".into())
            }
            // A wiped host would accept a second replica, which may only take the place of the first.
            Self::Add(new, _) | Self::Replace(_, new, _)
                if !members.is_member(*new)
                    && members
                        .nodes()
                        .keys()
                        .any(|id| id % HOSTS_MAX == new % HOSTS_MAX && !self.replaces(*id)) =>
            {
                Err(format!("host {} already has a replica", new % HOSTS_MAX))
            }
            _ => Ok(()),
        }
    }

    /// Executes the order. `raft` leads the region, and the directory decided on its membership at index
    /// `members_at`.
    ///
    /// # Errors
    ///
    /// A human-readable reason. The directory repeats the order if it still applies.
    pub(crate) async fn execute<R: AsyncRuntime, T: Transport>(
        &self,
        raft: &Raft<Shard>,
        (region, members_at): (GroupId, Index),
        store: &Store,
        client: &Client<R, T>,
    ) -> Result<(), String> {
        let text = |error: &dyn fmt::Display| error.to_string();
        let MembershipAt { log_id, membership: members } = raft.metrics().latest().membership.clone();
        self.check_current(&members, log_id.index == members_at)?;
        match self {
            Self::Add(id, _) if members.voters().contains(id) => Ok(()),
            Self::Add(id, address) => {
                let mut nodes = members.nodes().clone();
                nodes.insert(*id, address.clone());
                raft.change_membership(all_voters(nodes), Some(log_id))
                    .await
                    .map(drop)
                    .map_err(|error| text(&error))
            }
            Self::Remove(id) if members.is_member(*id) => {
                let mut nodes = members.nodes().clone();
                nodes.remove(id);
                raft.change_membership(all_voters(nodes), Some(log_id))
                    .await
                    .map(drop)
                    .map_err(|error| text(&error))
            }
            Self::Replace(old, new, address) if members.is_member(*old) => {
                replace(raft, *old, *new, address).await.map_err(|error| text(&error))
            }
            Self::Lead(id) => {
                // The directory decided on an older view.
                check_health(id % HOSTS_MAX, raft.metrics().health().peer(*id).and_then(|peer| peer.fault))?;
                raft.transfer_leadership(Some(*id)).await.map(drop).map_err(|error| text(&error))
            }
            Self::Remove(_) | Self::Replace(..) => Ok(()),
            Self::Merge(right, hosts) => merge(client, raft, *right, hosts).await,
            Self::Split { version, key, group, number } => {
                let key = key.clone();
                let border = store.read_in_background(move |view| {
                    let replica = view
                        .replica(region)?
                        .ok_or_else(|| std::io::Error::other("the replica was removed"))?;
                    view.border(&replica, key.as_ref())
                });
                let border = border.await.map_err(|error| text(&error))?;
                let (key, bytes) = border.ok_or("it has a single key")?;
                let replicas: BTreeMap<u64, u64> =
                    members.nodes().keys().map(|id| (*id, split_replica(*number, id % HOSTS_MAX))).collect();
                let split = Command::Split {
                    version: *version,
                    key,
                    bytes,
                    group: *group,
                    replicas,
                    leader: raft.id(),
                };
                match raft.write(split).await.map_err(|error| text(&error))? {
                    Ok(Answer::Split(left, right)) => {
                        tracing::info!("split into {left} and {right}");
                        Ok(())
                    }
                    Ok(_) => Ok(()),
                    Err(rejection) => Err(rejection.to_string()),
                }
            }
        }
    }
}

/// Waits for the replacement unless `new` is stuck. A region executes one order at a time, and the next may
/// be to remove `new`.
async fn replace(
    raft: &Raft<Shard>,
    old: u64,
    new: u64,
    address: &str,
) -> Result<(), ChangeMembershipError<Shard>> {
    let mut left = COPY_TIMEOUT;
    loop {
        left = left.saturating_sub(COPY_CHECK_INTERVAL);
        let replaced = raft.replace(old, new, address.to_owned(), COPY_CHECK_INTERVAL).await;
        // Only a leader knows the health of its peers, so this also ends the wait of a former leader.
        let is_copying =
            raft.metrics().health().peer(new).is_some_and(|peer| !peer.fault.is_some_and(is_stuck));
        match replaced {
            Err(ChangeMembershipError::StillCatchingUp { .. }) if is_copying && !left.is_zero() => {}
            result => return result.map(drop),
        }
    }
}
