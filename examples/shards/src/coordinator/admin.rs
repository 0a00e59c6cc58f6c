//! Validates and records the requests of operators.

use std::time::{Duration, Instant};

use openconsensus::{GroupId, Raft};

use super::requests::Change;
use super::{Coordinator, region_not_reported};
use crate::directory::{Command, DIRECTORY, HOSTS_MAX, HostInfo};
use crate::faults::check_health;
use crate::limits::check_pair;
use crate::protocol::{Failure, Reply, Wish};
use crate::scheduler::MERGED_BYTES_MAX;
use crate::server::write;
use crate::{Shard, command};

/// How long the scheduler evens out small differences after `shards balance`.
const EXACT_BALANCE_PERIOD: Duration = Duration::from_mins(1);

fn unknown(region: GroupId) -> String {
    format!("region {region} is not known")
}

impl Coordinator {
    /// Records an operator's request, or responds with the reason for rejecting it.
    pub(super) async fn handle_admin_request(
        &self,
        raft: &Raft<Shard>,
        now: Instant,
        wish: Wish,
    ) -> Result<Reply, Failure> {
        let planned = match wish {
            Wish::Leave(host, leaves) => {
                let info = self.directory().hosts.get(&host).cloned();
                let Some(info) = info else {
                    return Ok(Reply::Reason(format!("host {host} is not known")));
                };
                write(raft, command::Command::Directory(Command::Host(host, HostInfo { leaves, ..info })))
                    .await?;
                self.state().changes += 1;
                return Ok(Reply::Done);
            }
            Wish::Balance => {
                let mut state = self.state();
                state.exact_until = Some(now + EXACT_BALANCE_PERIOD);
                state.changes += 1;
                return Ok(Reply::Done);
            }
            Wish::Split(key) => {
                let region = self.directory().find(&key).map(|placed| placed.region.clone());
                let region = region.ok_or_else(region_not_reported)?;
                if region.start == key {
                    // The key is already a region boundary.
                    return Ok(Reply::Done);
                }
                check_pair(&key, Some(&[])).map(|()| Change::Split(key))
            }
            Wish::Merge(DIRECTORY) => Err(format!("region {DIRECTORY} is the directory, which has no keys")),
            Wish::Merge(region) => self.check_merge(region).map(|next| Change::Merge { region, next }),
            Wish::Lead(region, host) => self
                .check_target(host, now)
                .and_then(|()| self.replica(region, host))
                .map(|id| Change::Lead { region, id }),
            Wish::Move(_, _, to) if self.state().full_hosts().contains(&to) => {
                Err(format!("the disk of host {to} is full"))
            }
            Wish::Move(region, from, to) => self.replica(region, from).and_then(|id| {
                self.check_target(to, now)?;
                if self.replica(region, to).is_ok() {
                    return Err(format!("region {region} already has a replica on host {to}"));
                }
                Ok(Change::Move { region, id, to })
            }),
        };
        Ok(match planned {
            Ok(change) => {
                self.state().requests.add(change);
                Reply::Done
            }
            Err(reason) => Reply::Reason(reason),
        })
    }

    /// Checks that a region can absorb the next one, and returns that.
    fn check_merge(&self, region: GroupId) -> Result<GroupId, String> {
        let (state, directory) = self.state_and_directory();
        let placed = directory.regions.get(&region).ok_or_else(|| unknown(region))?;
        let next = placed.region.next.ok_or_else(|| format!("region {region} is the last one"))?;
        // An unreported size counts as 0. That is safe, because a region that is too large rejects the close.
        let bytes = state.regions.get(&next).map_or(0, |right| right.bytes);
        if bytes < MERGED_BYTES_MAX {
            return Ok(next);
        }
        Err(format!(
            "the next region, {next}, has {bytes} bytes; a merge needs fewer than {MERGED_BYTES_MAX}"
        ))
    }

    /// Checks that a host may receive a replica or a leadership.
    fn check_target(&self, host: u64, now: Instant) -> Result<(), String> {
        let (state, directory) = self.state_and_directory();
        match directory.hosts.get(&host) {
            None => Err(format!("host {host} is not known")),
            Some(_) if state.is_down(host, now) => Err(format!("host {host} is down")),
            Some(info) if info.leaves => {
                Err(format!("host {host} is drained; run `shards drain --undo {host}` first"))
            }
            Some(_) => check_health(host, state.faults(&directory, now).sick_hosts().get(&host).copied()),
        }
    }

    fn replica(&self, region: GroupId, host: u64) -> Result<u64, String> {
        let directory = self.directory();
        let placed = directory.regions.get(&region).ok_or_else(|| unknown(region))?;
        let replica = placed.replicas.keys().find(|id| **id % HOSTS_MAX == host);
        replica.copied().ok_or_else(|| format!("region {region} has no replica on host {host}"))
    }
}
