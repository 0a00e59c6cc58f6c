//! Autopilot: the leader promotes stable learners and replaces dead voters.
//!
//! [`Autopilot::decide`] is a pure function from a [`View`] to at most one [`Decision`]. [`Autopilot::run`]
//! builds the views from the leader's [health](openconsensus::MetricsWatch::health), and executes the
//! decisions. A program on the library alone can use it too: call `run` at each `LeadershipEvent::Ready`.
//!
//! # Rules
//!
//! A learner is *stable* after [`Autopilot::stable_time`], and a member is *dead* after
//! [`Autopilot::dead_time`]. The first rule that applies gives the next change:
//!
//! 1. While a bootstrap, change or transfer is in flight, or a quorum or the required zones are not up,
//!    change nothing.
//! 2. If a replacement waits for a learner, remove that learner if it is dead, which cancels the replacement.
//! 3. If there are more voters than the target, remove dead voters, down to the target.
//! 4. If there is a dead voter and a suitable stable learner, promote the learner and remove the voter, in
//!    one change.
//! 5. If there are fewer voters than the target, promote stable learners, to an odd number of voters: from 3
//!    to 5, wait for two.
//! 6. Remove dead learners.
//!
//! A change fails if an operator has changed the membership meanwhile, and autopilot decides again after 2 s.
//!
//! No change lowers the number of further failures that the cluster tolerates now. A change can lower the
//! number that it would tolerate once all members are healthy, but only while that number exceeds what the
//! target tolerates. A failure counts against the quorum, which must include a full voter, and against the
//! required zones.
//!
//! # Witnesses and zones
//!
//! * A witness replaces only a dead witness, which a full learner may replace too. A witness fills a free
//!   place only while witnesses stay a minority of the voters, and if no full learner is as suitable.
//! * Among several possible changes, autopilot takes the one that spreads the voters most evenly over the
//!   zones. Learners without a zone come last.
//! * Voters that survive the loss of any one zone keep doing so. With voters in `a`, `b` and `c`, a standby
//!   in `a` does not replace the dead voter in `c`: add one in `c` or a new zone, or use `member replace`.
//! * A dead learner that the required zones rely on stays until another member makes up for it.

mod decision;
mod driver;
mod history;
mod policy;
mod tolerance;
mod view;

use std::sync::Arc;
use std::time::Duration;

use openconsensus::Raft;

use crate::process::outcome::{Failure, Result};
use crate::{NodeBuilder, NodeTypes, Service};

pub use decision::Decision;
pub use view::{Status, View};

const STABLE_TIME: Duration = Duration::from_secs(10);
const DEAD_TIME: Duration = Duration::from_mins(5);
/// Two samples of the members' health.
const STABLE_TIME_MIN: Duration = driver::SAMPLE_INTERVAL.saturating_mul(2);
/// A new member counts as unreachable until its first response, so it needs time to connect.
const DEAD_TIME_MIN: Duration = Duration::from_secs(1);

/// The policy by which a leader keeps a number of voters. Give all nodes the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Autopilot {
    /// Odd, and at least 3.
    voters: usize,
    stable_time: Duration,
    dead_time: Duration,
}

impl Autopilot {
    /// A policy with a target of `voters`.
    ///
    /// # Errors
    ///
    /// `voters` is even, or less than 3.
    pub fn new(voters: usize) -> Result<Self> {
        if voters < 3 || voters.is_multiple_of(2) {
            return Err(Failure::usage(format!(
                "autopilot needs an odd number of voters, at least 3, not {voters}: fewer tolerate no failure, and an even number \
                 tolerates no more than the odd number below it"
            )));
        }
        Ok(Self { voters, stable_time: STABLE_TIME, dead_time: DEAD_TIME })
    }

    /// Sets how long a learner must be healthy without interruption before it may vote. The default is 10 s.
    ///
    /// # Errors
    ///
    /// `time` is less than 0.1 s.
    pub fn stable_time(self, time: Duration) -> Result<Self> {
        Ok(Self { stable_time: at_least("stable", time, STABLE_TIME_MIN)?, ..self })
    }

    /// Sets how long a member must be [down](Status::Down) without interruption before it may be removed. It
    /// should exceed the longest restart. The default is 5 minutes.
    ///
    /// # Errors
    ///
    /// `time` is less than 1 s.
    pub fn dead_time(self, time: Duration) -> Result<Self> {
        Ok(Self { dead_time: at_least("dead", time, DEAD_TIME_MIN)?, ..self })
    }

    /// Manages the membership until the node's current leadership ends. Returns at once on a node that does
    /// not lead.
    ///
    /// [`NodeBuilder::autopilot`] does this in each term, and also lets the removed nodes return. It needs a
    /// tokio runtime, and is cancel-safe.
    pub async fn run<C: NodeTypes>(self, raft: &Raft<C>) {
        driver::run(self, Arc::new(raft.clone()), None).await;
    }
}

impl<P: Service> NodeBuilder<P> {
    /// Runs `autopilot` whenever this node leads. A joining node that replaces no member then starts as a
    /// learner.
    pub fn autopilot(mut self, autopilot: Autopilot) -> Self {
        self.plan.voters_target = autopilot.voters as u64;
        self.leader_task(move |leader| {
            driver::run(autopilot, Arc::new(leader.raft().clone()), Some(leader.discovery()))
        })
    }
}

fn at_least(name: &str, time: Duration, min: Duration) -> Result<Duration> {
    if time < min {
        return Err(Failure::usage(format!(
            "autopilot needs a {name} time of at least {min:?}, not {time:?}"
        )));
    }
    Ok(time)
}
