//! Validates and records the requests of operators.

use std::time::{Duration, Instant};

use openconsensus::{GroupId, Raft};

use super::{Desk, is_being_split};
use crate::directory::{Command, DIRECTORY, HOSTS_MAX, HostInfo};
use crate::faults::check_health;
use crate::protocol::{Failure, Reply, Wish};
use crate::scheduler::{MERGED_BYTES_MAX, Plan};
use crate::server::write;
use crate::{Shard, command};

/// After an operator has asked for it, the scheduler does away with small differences for so long.
const BALANCE_TIME: Duration = Duration::from_secs(60);

fn unknown(region: GroupId) -> String {
    format!("region {region} is not known")
}

impl Desk {
    /// Notes what an operator wants, or answers why it cannot be.
    pub(super) async fn note(&self, raft: &Raft<Shard>, now: Instant, wish: Wish) -> Result<Reply, Failure> {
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
                state.exact_until = Some(now + BALANCE_TIME);
                state.changes += 1;
                return Ok(Reply::Done);
            }
            Wish::Split(key) => {
                let region = self.directory().find(&key).map(|placed| placed.region.clone());
                let region = region.ok_or_else(is_being_split)?;
                if region.start == key {
                    // A region begins there already.
                    return Ok(Reply::Done);
                }
                Ok((region.id, Plan::Split(Some(key))))
            }
            Wish::Merge(DIRECTORY) => Err(format!("region {DIRECTORY} is the directory, which has no keys")),
            Wish::Merge(region) => self.check_merge(region).map(|()| (region, Plan::Merge)),
            Wish::Lead(region, host) => self
                .check_target(host, now)
                .and_then(|()| self.replica(region, host))
                .map(|id| (region, Plan::Lead(id))),
            Wish::Move(_, _, to) if self.state().full_hosts().contains(&to) => {
                Err(format!("the disk of host {to} is full"))
            }
            Wish::Move(region, from, to) => self.replica(region, from).and_then(|id| {
                self.check_target(to, now)?;
                if self.replica(region, to).is_ok() {
                    return Err(format!("region {region} already has a replica on host {to}"));
                }
                Ok((region, Plan::Replace(id, to)))
            }),
        };
        Ok(match planned {
            Ok((region, plan)) => {
                self.state().wishes.insert(region, plan);
                Reply::Done
            }
            Err(reason) => Reply::Reason(reason),
        })
    }

    /// Whether a region can get the keys of the next region; if not, why.
    fn check_merge(&self, region: GroupId) -> Result<(), String> {
        let (state, directory) = self.state_and_directory();
        let placed = directory.regions.get(&region).ok_or_else(|| unknown(region))?;
        let next = placed.region.next.ok_or_else(|| format!("region {region} is the last one"))?;
        // Not known before it is reported. If it is too large, it refuses to close.
        let bytes = state.regions.get(&next).map_or(0, |behind| behind.bytes);
        if bytes < MERGED_BYTES_MAX {
            return Ok(());
        }
        Err(format!(
            "the next region, {next}, has {bytes} bytes; a merge needs fewer than {MERGED_BYTES_MAX}"
        ))
    }

    /// Whether a host may get a replica or a leadership; if not, why.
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
