//! The faults that apply to every target, and how each is injected.

use std::fmt;
use std::time::Duration;

use openconsensus_harness::ProxyState;

use crate::Error;
use crate::target::Target;

/// A fault. One or two are active at a time, and they are healed before the next ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// SIGKILL for the leader.
    KillLeader,
    /// SIGKILL for a follower.
    KillOne,
    /// SIGKILL for the leader and a follower.
    KillTwo,
    /// SIGKILL for every node.
    KillAll,
    /// SIGTERM for one node, which must shut down cleanly.
    StopOne,
    /// SIGSTOP for the leader, which later resumes with stale state.
    PauseLeader,
    /// SIGSTOP for two followers.
    PauseTwo,
    /// The leader is partitioned from all other nodes.
    IsolateLeader,
    /// The leader and one follower are partitioned from the majority.
    PartitionMinority,
    /// Two pairs of nodes are partitioned from each other, and the fifth node reaches both.
    PartitionBridge,
    /// The leader can receive, but not send.
    MuteLeader,
    /// The leader can send, but not receive.
    DeafenLeader,
    /// A follower can receive, but not send.
    MuteOne,
    /// One direction between two nodes is cut.
    CutOneWay,
    /// All connections are closed. The nodes can reconnect at once.
    ResetAll,
    /// All traffic between nodes is delayed.
    SlowAll,
    /// The leader's outgoing connections are delayed.
    SlowLeader,
    /// Leadership is transferred.
    Transfer,
    /// A follower is demoted to learner.
    DemoteOne,
    /// The leader and a follower are demoted together, which needs joint consensus.
    DemoteTwo,
    /// One node's disk is full. The node may exit, and must recover when it restarts with free space.
    FillDisk,
}

impl Fault {
    /// Every fault.
    pub const ALL: [Self; 21] = [
        Self::KillLeader,
        Self::KillOne,
        Self::KillTwo,
        Self::KillAll,
        Self::StopOne,
        Self::PauseLeader,
        Self::PauseTwo,
        Self::IsolateLeader,
        Self::PartitionMinority,
        Self::PartitionBridge,
        Self::MuteLeader,
        Self::DeafenLeader,
        Self::MuteOne,
        Self::CutOneWay,
        Self::ResetAll,
        Self::SlowAll,
        Self::SlowLeader,
        Self::Transfer,
        Self::DemoteOne,
        Self::DemoteTwo,
        Self::FillDisk,
    ];

    /// Injects the fault. If there is no leader, a random node takes that role. Fails if a signal cannot be
    /// sent, or a node does not shut down cleanly.
    pub(crate) async fn inject(self, target: &mut impl Target, rng: &mut fastrand::Rng) -> Result<(), Error> {
        let leader = target.leader().await;
        let processes = target.processes();
        let all = processes.ids();
        let mut others = all.clone();
        rng.shuffle(&mut others);
        if let Some(leader) = leader {
            // The leader comes first, then the others in random order.
            others.retain(|id| *id != leader);
            others.insert(0, leader);
        }
        let leader = others.remove(0);
        // Half of the partitions close connections, which the nodes notice. The others silently stall them.
        let cut = if rng.bool() { ProxyState::Cut } else { ProxyState::Stalled };
        let both_ways = |one: &[u64], other: &[u64]| {
            processes.set_links(one, other, cut);
            processes.set_links(other, one, cut);
        };
        match self {
            Self::KillLeader => processes.kill(leader).await?,
            Self::KillOne => processes.kill(others[0]).await?,
            Self::KillTwo => {
                processes.kill(leader).await?;
                processes.kill(others[0]).await?;
            }
            Self::KillAll => {
                for id in all {
                    processes.kill(id).await?;
                }
            }
            Self::StopOne => processes.stop(if rng.bool() { leader } else { others[0] }).await?,
            Self::PauseLeader => processes.pause(leader)?,
            Self::PauseTwo => {
                processes.pause(others[0])?;
                processes.pause(others[1])?;
            }
            Self::IsolateLeader => both_ways(&[leader], &others),
            Self::PartitionMinority => both_ways(&[leader, others[0]], &others[1..]),
            Self::PartitionBridge => both_ways(&[leader, others[0]], &others[2..]),
            Self::MuteLeader => processes.set_links(&[leader], &all, cut),
            Self::DeafenLeader => processes.set_links(&all, &[leader], cut),
            Self::MuteOne => processes.set_links(&others[..1], &all, cut),
            Self::CutOneWay => {
                let (from, to) = (others[0], if rng.bool() { leader } else { others[1] });
                processes.set_links(&[from], &[to], cut);
            }
            Self::ResetAll => processes.reset_links(),
            Self::SlowAll => processes.set_links(&all, &all, ProxyState::Slow(random_delay(rng))),
            Self::SlowLeader => processes.set_links(&[leader], &all, ProxyState::Slow(random_delay(rng))),
            Self::Transfer => target.transfer().await,
            Self::DemoteOne => target.demote(&others[..1]).await,
            Self::DemoteTwo => target.demote(&[leader, others[0]]).await,
            Self::FillDisk => processes.fill_disk()?,
        }
        Ok(())
    }

    /// Whether the fault removes the leader but leaves a connected quorum, which must elect a new one before
    /// the fault is healed.
    pub fn takes_the_leader(self) -> bool {
        match self {
            Self::KillLeader
            | Self::KillTwo
            | Self::PauseLeader
            | Self::IsolateLeader
            | Self::PartitionMinority
            | Self::MuteLeader => true,
            Self::KillOne
            | Self::KillAll
            | Self::StopOne
            | Self::PauseTwo
            | Self::PartitionBridge
            | Self::DeafenLeader
            | Self::MuteOne
            | Self::CutOneWay
            | Self::ResetAll
            | Self::SlowAll
            | Self::SlowLeader
            | Self::Transfer
            | Self::DemoteOne
            | Self::DemoteTwo
            | Self::FillDisk => false,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::KillLeader => "kill the leader",
            Self::KillOne => "kill one node",
            Self::KillTwo => "kill two nodes",
            Self::KillAll => "kill all nodes",
            Self::StopOne => "stop one node",
            Self::PauseLeader => "pause the leader",
            Self::PauseTwo => "pause two nodes",
            Self::IsolateLeader => "isolate the leader",
            Self::PartitionMinority => "partition off the leader and another",
            Self::PartitionBridge => "partition with a bridge",
            Self::MuteLeader => "mute the leader",
            Self::DeafenLeader => "deafen the leader",
            Self::MuteOne => "mute one node",
            Self::CutOneWay => "cut one link one way",
            Self::ResetAll => "reset all connections",
            Self::SlowAll => "slow all links",
            Self::SlowLeader => "slow the leader",
            Self::Transfer => "transfer leadership",
            Self::DemoteOne => "demote one node",
            Self::DemoteTwo => "demote the leader and another node",
            Self::FillDisk => "fill a disk",
        })
    }
}

/// From negligible to about one heartbeat interval.
fn random_delay(rng: &mut fastrand::Rng) -> Duration {
    Duration::from_millis(rng.u64(2..40))
}
