//! Deliberate bugs in the simulated environment, which prove that the oracles detect them.

use std::fmt;
use std::str::FromStr;

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// The disk acknowledges writes before they are durable, so a crash loses the latest ones.
    AckBeforeFlush,
    /// A crash undoes the last durable write.
    LoseCompletedWrite,
    /// A node forgets its vote when it restarts.
    ForgetVote,
    /// Each granted vote is delivered a second time, as if from another node.
    StealVotes,
    /// One node's state machine occasionally skips a command.
    SkipCommand,
    /// Reads are served from local state, without confirming leadership.
    ReadAtOnce,
    /// A client is told that its command is applied when any entry is applied at its index.
    AnswerByIndex,
    /// Node 1 stays partitioned when all other faults are healed.
    StayCut,
    /// Clocks drift by more than the lease configuration allows.
    SkewClocks,
    /// The driver does not detect that its machine was suspended.
    MissSuspensions,
}

impl Sabotage {
    /// Every variant.
    pub const ALL: &[Self] = &[
        Self::AckBeforeFlush,
        Self::LoseCompletedWrite,
        Self::ForgetVote,
        Self::StealVotes,
        Self::SkipCommand,
        Self::ReadAtOnce,
        Self::AnswerByIndex,
        Self::StayCut,
        Self::SkewClocks,
        Self::MissSuspensions,
    ];

    /// The value for `simulate --sabotage`.
    pub fn name(self) -> &'static str {
        match self {
            Self::AckBeforeFlush => "ack-before-flush",
            Self::LoseCompletedWrite => "lose-completed-write",
            Self::ForgetVote => "forget-vote",
            Self::StealVotes => "steal-votes",
            Self::SkipCommand => "skip-command",
            Self::ReadAtOnce => "read-at-once",
            Self::AnswerByIndex => "answer-by-index",
            Self::StayCut => "stay-cut",
            Self::SkewClocks => "skew-clocks",
            Self::MissSuspensions => "miss-suspensions",
        }
    }
}

impl fmt::Display for Sabotage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Sabotage {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let known = Self::ALL.iter().copied().find(|sabotage| sabotage.name() == name);
        known.ok_or_else(|| {
            let names: Vec<_> = Self::ALL.iter().map(|sabotage| sabotage.name()).collect();
            format!("unknown sabotage {name}; expected one of {}", names.join(", "))
        })
    }
}
