//! An install that replaces the log, as a copy of the sender's whole database does.

use std::ops::Range;

use crate::driver::fakes::entries;
use crate::message::{InstallSnapshotResponse, VoteKind};
use crate::types::{HardState, Index};

use super::*;

const TERM: u64 = 5;
const SNAPSHOT: LogId = LogId::new(TERM, 9);

type Install<'a> = Pin<Box<dyn Future<Output = Result<InstallSnapshotResponse, Fatal>> + 'a>>;

impl Node {
    /// Begins an install, which does not return until the state machine is released.
    fn begin_install(&self) -> Install<'_> {
        self.state_machine.with(|state| state.install_fault = Some(Fault::Hangs));
        let membership = self.metrics().membership.clone();
        let meta = SnapshotMeta { last: SNAPSHOT, time: Default::default(), membership, size_bytes: None };
        let recipient = recipient_of(&self.raft);
        let request = InstallSnapshot { recipient, term: TERM, leader: 2, meta, part: Default::default() };
        let mut install =
            Box::pin(self.raft.receive_snapshot(request, snapshot_stream(futures::stream::empty())));
        assert_eq!(self.runtime.run_until(install.as_mut()), None);
        install
    }

    /// Returns the foreign hard state.
    fn replace_log(&self, range: Range<Index>) -> HardState<U64> {
        let foreign = HardState {
            term: TERM,
            voted_for: Some(2),
            commit: 0,
            store: StoreId::new(77),
            ..HardState::default()
        };
        self.log.with(|state| {
            state.entries.clear();
            state.hard_state = foreign;
        });
        self.log.add(&entries(TERM, range));
        foreign
    }

    fn grants_vote(&self) -> bool {
        self.deliver(
            3,
            TERM + 1,
            Body::VoteRequest { kind: VoteKind::Transfer, campaign: 1, last: SNAPSHOT },
        );
        let is_granted = |(_, message): &(_, Message<U64>)| {
            matches!(message.body, Body::VoteResponse { granted: true, .. })
        };
        self.network.with(|state| state.sent.iter().any(is_granted))
    }

    /// A voter whose log has two entries, or has purged them.
    fn with_log(is_purged: bool) -> Self {
        let node = Self::leader_of_three(Config::default());
        if is_purged {
            let last = node.runtime.run_until(node.raft.snapshot()).unwrap().unwrap().last;
            node.runtime.run_until(node.raft.purge_log(last.index)).unwrap().unwrap();
        }
        node
    }
}

#[test]
fn node_stops_before_it_responds() {
    for (is_purged, foreign) in
        [(false, 1..12), (false, 1..3), (false, 10..10), (true, 8..10), (true, 10..12)]
    {
        let node = Node::with_log(is_purged);
        let install = node.begin_install();
        node.replace_log(foreign.clone());
        node.state_machine.release();
        let response = node.runtime.run_until(install).unwrap();
        assert_eq!(response.ok().and_then(|response| response.installed), None, "{foreign:?}");
        let reason = node.runtime.run_until(node.raft.stopped()).unwrap().to_string();
        assert!(reason.contains("install_snapshot has replaced the log"), "{reason}");
    }
}

#[test]
fn node_neither_votes_nor_adopts_the_log_while_the_install_ends() {
    let node = Node::with_log(false);
    let _install = node.begin_install();
    let foreign = node.replace_log(1..12);
    assert!(!node.grants_vote());
    assert_eq!(node.log.with(|state| state.hard_state), foreign);
}

#[test]
fn vote_survives_the_replacement_of_one_empty_log_by_another() {
    let node = Node::with_log(true);
    let install = node.begin_install();
    assert!(node.grants_vote());
    // Without its leader's epoch, the install would change the hard state anyway.
    node.deliver(
        3,
        TERM + 1,
        Body::Heartbeat { round: 1, commit: LogId::ZERO, matched: LogId::ZERO, epoch: 0 },
    );
    let own = node.log.with(|state| state.hard_state);
    node.replace_log(10..10);
    node.state_machine.release();
    node.runtime.run_until(install).unwrap().unwrap();
    assert_eq!(node.log.with(|state| state.hard_state), own);
}

#[test]
fn own_writes_and_unreadable_entries_do_not_stop_the_node() {
    let node = Node::with_log(false);
    let prev = node.metrics().last;
    let install = node.begin_install();
    node.deliver(2, TERM, Body::Append { prev, entries: entries(TERM, 3..12), commit: 0 });
    node.deliver(3, TERM + 1, Body::Append { prev: SNAPSHOT, entries: entries(TERM + 1, 10..11), commit: 0 });
    assert!(node.log.calls().contains(&"truncate 10".into()));
    node.log.with(|state| state.unreadable = Some((9, std::io::ErrorKind::InvalidData)));
    node.state_machine.release();
    assert_eq!(node.runtime.run_until(install).unwrap().unwrap().installed, Some(9));
}

#[test]
fn node_does_not_acknowledge_an_append_during_which_the_log_was_replaced() {
    let node = Node::with_log(false);
    let prev = node.metrics().last;
    let _install = node.begin_install();
    node.log.with(|state| state.hang_at_append = true);
    node.deliver(2, TERM, Body::Append { prev, entries: entries(TERM, 3..4), commit: 0 });
    node.replace_log(1..12);
    node.log.release();
    let reason = node.runtime.run_until(node.raft.stopped()).unwrap().to_string();
    assert!(reason.contains("install_snapshot has replaced the log"), "{reason}");
    let is_response = |(_, message): &(_, Message<U64>)| matches!(message.body, Body::AppendResponse { .. });
    assert!(!node.network.with(|state| state.sent.iter().any(is_response)));
}
