//! The state of a whole cluster, and its fingerprint.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use openconsensus::engine::RequestId;
use openconsensus::{Index, LogId, RoleName, Term};

use crate::envelope::Envelope;
use crate::node::{Folded, Node, Permutation};

/// An invariant. Each is a property of the checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rule {
    ElectionSafety,
    LogMatching,
    LeaderAppendOnly,
    LeaderCompleteness,
    StateMachineSafety,
    DurableBeforeSent,
    CommittedIsDurable,
    FreshReads,
    OneChangeAtATime,
    NoAssertionFails,
    RespondsInTime,
    YieldsToPriority,
    AdditionIsRepeatable,
    ReturnedIdIsNew,
}

/// An event that must occur at least once, so that a vacuous exploration fails. Each is a bit of
/// [`State::events`] and a property of the checker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum Event {
    Elected,
    Committed,
    Truncated,
    ReadConfirmed,
    SnapshotInstalled,
    JointEntered,
    JointLeft,
    MembershipCommitted,
    Restarted,
    Quiesced,
    Yielded,
    Rejoined,
    JoinRejected,
    /// A leader has confirmed a read before it has committed an entry of its term.
    ReadInherited,
    /// The node that has taken a former member's id is a member.
    Returned,
    ReturnedLeads,
    PreVoteWon,
    /// A leader has stepped down, with check-quorum as the only possible cause.
    QuorumLost,
    /// A leader has stepped down during the work that `System::interrupts` names.
    Interrupted,
}

/// How many more actions of each kind may occur. This bounds the exploration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Budget {
    /// Timer expiries.
    pub timeouts: u8,
    /// Client commands.
    pub writes: u8,
    /// Crashes.
    pub crashes: u8,
    /// Deliveries that leave the message in flight.
    pub duplicates: u8,
    /// Heartbeat rounds, in addition to those for elections and reads.
    pub heartbeats: u8,
    pub reads: u8,
    /// Membership changes.
    pub changes: u8,
    /// Snapshot builds.
    pub snapshots: u8,
    /// An operator's pauses, moves and transfers.
    pub orders: u8,
}

/// The history that later states must not contradict.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub leaders: BTreeMap<Term, u64>,
    /// The committed entries from index 1: log id, command if any, and the term in which the commit became
    /// known.
    pub committed: Vec<(LogId, Option<u64>, Term)>,
    /// The pending reads, each with its node and the commit index when it was requested.
    pub reads: BTreeMap<RequestId, (u64, Index)>,
}

#[derive(Clone, Debug)]
pub(crate) struct Violation {
    pub rule: Rule,
    pub description: String,
}

#[derive(Clone, Debug)]
pub(crate) struct State {
    /// In order of id, from 1.
    pub nodes: Vec<Arc<Node>>,
    /// The messages in flight, keyed by their first fingerprint so that equal ones count once.
    pub in_flight: BTreeMap<u64, Arc<Envelope>>,
    pub history: Arc<History>,
    pub left: Budget,
    /// The node on which a change of the membership awaits its reply. The fingerprint of its engine shows
    /// that.
    pub changing: Option<u64>,
    pub violation: Option<Arc<Violation>>,
    /// This path has ended.
    pub is_over: bool,
    /// The check of progress runs this state on, so all messages are sent, and arrive in order.
    pub is_healed: bool,
    /// The events of the step that led here. Not part of the fingerprint.
    pub events: u32,
    /// The minimum fingerprint over all permutations of interchangeable nodes.
    pub canonical: u64,
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.canonical.hash(hasher);
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.canonical == other.canonical
    }
}

impl State {
    pub(crate) fn keeps(&self, rule: Rule) -> bool {
        self.violation.as_ref().is_none_or(|violation| violation.rule != rule)
    }

    pub(crate) fn saw(&self, event: Event) -> bool {
        self.events & 1 << event as u32 != 0
    }

    pub(crate) fn node(&self, id: u64) -> &Node {
        &self.nodes[id as usize - 1]
    }

    /// A node for modification, copied on write.
    pub(crate) fn node_mut(&mut self, id: u64) -> &mut Node {
        Arc::make_mut(&mut self.nodes[id as usize - 1])
    }

    pub(crate) fn note(&mut self, event: Event) {
        self.events |= 1 << event as u32;
    }

    pub(crate) fn violate(&mut self, rule: Rule, description: impl FnOnce() -> String) {
        if self.violation.is_none() {
            self.violation = Some(Arc::new(Violation { rule, description: description() }));
        }
    }

    /// The fingerprint under the permutation `names`, which has the index `permutation`.
    fn fingerprint(&self, permutation: usize, names: &Permutation) -> u64 {
        let mut hasher = Folded::default();
        let mut nodes: Vec<_> =
            self.nodes.iter().map(|node| (names[node.id as usize], node.fingerprints[permutation])).collect();
        nodes.sort_unstable();
        let mut in_flight: Vec<_> =
            self.in_flight.values().map(|envelope| envelope.fingerprints[permutation]).collect();
        in_flight.sort_unstable();
        (nodes, in_flight, self.left).hash(&mut hasher);
        let History { leaders, committed, reads } = &*self.history;
        for (term, leader) in leaders {
            (term, names[*leader as usize]).hash(&mut hasher);
        }
        committed.hash(&mut hasher);
        for (read, (node, floor)) in reads {
            (read, names[*node as usize], floor).hash(&mut hasher);
        }
        self.violation.as_ref().map(|violation| violation.rule as u8).hash(&mut hasher);
        hasher.finish()
    }

    /// The minimum fingerprint over the permutations `permutations`.
    pub(crate) fn canonical(&self, permutations: &[Permutation]) -> u64 {
        permutations
            .iter()
            .enumerate()
            .map(|(permutation, names)| self.fingerprint(permutation, names))
            .min()
            .expect("there is at least one permutation")
    }
}

/// One line per node.
impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for node in &self.nodes {
            let metrics = node.engine.metrics(node.now);
            let role = match metrics.role {
                RoleName::Leader => "LEADER",
                RoleName::Follower => "follower",
                RoleName::Candidate => "candidate",
                RoleName::PreCandidate => "pre-candidate",
            };
            writeln!(
                f,
                "      node {}: {role} in term {}, voted {:?}; log after {} has terms {:?}, on disk {:?} with vote \
                 {:?} in term {}; committed {}, applied {:?}",
                node.id,
                metrics.term,
                metrics.voted_for,
                node.view.purged,
                node.view.terms(),
                node.disk.terms(),
                node.disk.hard_state.voted_for,
                node.disk.hard_state.term,
                metrics.committed,
                node.machine.commands.iter().map(|(_, command)| command).collect::<Vec<_>>(),
            )?;
        }
        Ok(())
    }
}
