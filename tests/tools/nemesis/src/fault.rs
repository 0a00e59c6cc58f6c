//! `Fault`: what can happen to a cluster, and how it is done.

use std::fmt;
use std::time::Duration;

use crate::Error;
use crate::link::LinkState;
use crate::target::Target;

/// What can happen to a store. All of it is undone before the next one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The leader's process is killed.
    KillLeader,
    /// Some process is killed.
    KillOne,
    /// Two processes are killed.
    KillTwo,
    /// All processes are killed.
    KillAll,
    /// Some process is asked to stop, and does.
    StopOne,
    /// The leader's process is paused, and goes on later as if nothing had happened.
    PauseLeader,
    /// Two processes are paused.
    PauseTwo,
    /// The leader is alone: nothing from it arrives, nothing arrives at it.
    IsolateLeader,
    /// The leader and one other node are on one side, the rest on the other.
    PartitionMinority,
    /// The nodes on both sides of a cut through the middle hear one common node.
    PartitionBridge,
    /// Nothing that the leader says arrives; it hears everybody.
    MuteLeader,
    /// The leader hears nobody; what it says arrives.
    DeafenLeader,
    /// Nothing that some node says arrives.
    MuteOne,
    /// Some node does not hear some other one.
    CutOneWay,
    /// All connections between nodes end, and new ones can be made at once.
    ResetAll,
    /// Everything between nodes is late.
    SlowAll,
    /// What the leader says is late.
    SlowLeader,
    /// Leadership is handed over.
    Transfer,
    /// Some node votes no more.
    DemoteOne,
    /// Two nodes vote no more, the leader among them: this takes a joint membership.
    DemoteTwo,
    /// The disk of a node is full. It may give up, and must go on after it was started again with more room.
    FillDisk,
}

impl Fault {
    /// All of them.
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

    /// Makes it happen. The leader is whoever leads now; somebody, when nobody does. An error says that a process could not be sent a
    /// signal, or did not stop as it was asked to.
    pub(crate) async fn inject(self, target: &mut impl Target, rng: &mut fastrand::Rng) -> Result<(), Error> {
        let leader = target.leader().await;
        let processes = target.processes();
        let all = processes.ids();
        let mut others = all.clone();
        rng.shuffle(&mut others);
        if let Some(leader) = leader {
            // The leader first, the others after it in no order.
            others.retain(|id| *id != leader);
            others.insert(0, leader);
        }
        let leader = others.remove(0);
        // Half of the cuts are noticed by those who are cut off, half only lose what is said.
        let cut = if rng.bool() { LinkState::Cut } else { LinkState::Stalled };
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
            Self::SlowAll => processes.set_links(&all, &all, LinkState::Slow(lateness(rng))),
            Self::SlowLeader => processes.set_links(&[leader], &all, LinkState::Slow(lateness(rng))),
            Self::Transfer => target.transfer().await,
            Self::DemoteOne => target.demote(&others[..1]).await,
            Self::DemoteTwo => target.demote(&[leader, others[0]]).await,
            Self::FillDisk => processes.fill_disk()?,
        }
        Ok(())
    }

    /// Whether the cluster must go on without help: a majority runs and can talk, and another leader may be needed.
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
            Self::DemoteOne => "take its votes from one node",
            Self::DemoteTwo => "take theirs from the leader and another node",
            Self::FillDisk => "fill a disk",
        })
    }
}

/// From what is hardly noticed to about a heartbeat.
fn lateness(rng: &mut fastrand::Rng) -> Duration {
    Duration::from_millis(rng.u64(2..40))
}
