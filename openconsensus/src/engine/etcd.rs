//! The methods and messages of etcd/raft, mapped to this API.
//!
//! Both are sans-I/O state machines with an external driver. Here time is an argument instead of a tick count, and a driver calls
//! [`Engine::step`] any number of times per [`Engine::take_effects`]. Completions are inputs, so there is no `Advance`.
//! [`Engine`] corresponds to `RawNode`. [`Raft`] corresponds to `Node` plus the loop that an application builds around it.
//!
//! # The node interface
//!
//! | etcd/raft | on an engine | on [`Raft`] |
//! | --- | --- | --- |
//! | none: entries have no timestamp | [`Input::TimeOfDay`] | the driver has a clock |
//! | `Tick` | [`Input::Timeout`], at the latest at [`Engine::next_deadline`]; an early one is harmless | none: the driver has a timer |
//! | `Campaign` | [`Input::Campaign`]: with pre-votes where they are configured | [`Raft::campaign`] |
//! | `Propose` | [`Input::Write`], with the reply [`Reply::Appended`] or [`Reply::NotLeader`] | [`Raft::write`] and [`Raft::write_many`], which return the response of the state machine |
//! | `ProposeConfChange` | [`Input::ChangeMembership`] | [`Raft::change_membership`], [`Raft::add_learner`], [`Raft::promote`]; return when the change is done |
//! | `Step` | [`Input::Receive`] | [`Raft::receive`], called by the network |
//! | `Ready` | [`Engine::take_effects`] | none: the driver executes effects |
//! | `Advance` | none: [`Input::Persisted`], [`Input::Applied`] and [`Input::LogRead`] report each completion | none |
//! | `ApplyConfChange` | none: a membership takes effect when it is appended, and the engine reads it from its own log (Raft paper, section 6) | none |
//! | `TransferLeadership` | [`Input::TransferLeadership`], with a reply when it ends | [`Raft::transfer_leadership`] |
//! | `ForgetLeader` | [`Input::ForgetLeader`] | [`Raft::forget_leader`] |
//! | `ReadIndex` | [`Input::Read`], with the reply [`Reply::ReadReady`]; [`Input::ReadByLease`] for what `ReadOnlyLeaseBased` does | [`Raft::read`] and [`Raft::read_with`], which return when the state machine may be read |
//! | `Status` | [`Engine::metrics`], and cheap accessors for single values | [`Raft::metrics`], [`Raft::wait`] |
//! | `ReportUnreachable` | [`Input::Unreachable`] | [`Raft::report_unreachable`], called by the network |
//! | `ReportSnapshot` | [`Input::SnapshotSent`] | none: the result of [`RaftNetwork::send_snapshot`] |
//! | `Stop` | drop the engine | [`Raft::shutdown`], or dropping the last handle |
//!
//! `RawNode.HasReady` is the negation of [`Effects::is_empty`] after [`take_effects`](Engine::take_effects), which is cheap on an idle
//! engine. `Bootstrap` and `StartNode` with peers are [`Input::Initialize`], on one node only. `RestartNode` is [`Engine::new`]
//! with the [`Recovered`] state.
//!
//! # Messages
//!
//! etcd/raft has one message type. Here [`Body`] is a message between peers, [`Input`] a local event, and [`Effects`] the work
//! for the driver.
//!
//! | etcd/raft | here |
//! | --- | --- |
//! | `MsgHup` | none: the election timer is inside the engine; [`Input::Campaign`] starts an election manually |
//! | `MsgBeat` | none: the heartbeat timer is inside the engine |
//! | `MsgProp` | [`Input::Write`]; from a follower to its leader [`Body::WriteRequest`] and [`Body::WriteResponse`]. Forwarded writes are deduplicated, and the client learns their outcome. A membership change is [`Input::ChangeMembership`], forwarded as [`Body::ChangeRequest`] and [`Body::ChangeResponse`] |
//! | `MsgApp` | [`Body::Append`]; [`Body::Commit`] carries only the commit index and has no response |
//! | `MsgAppResp` | [`Body::AppendResponse`] |
//! | `MsgVote` | [`Body::VoteRequest`] with [`VoteKind::Normal`](crate::VoteKind::Normal), or [`VoteKind::Transfer`](crate::VoteKind::Transfer) in a leadership transfer |
//! | `MsgVoteResp` | [`Body::VoteResponse`] |
//! | `MsgSnap` | [`SnapshotEffect::Send`] and [`Input::InstallSnapshot`]: a separate stream, because it may be large |
//! | `MsgHeartbeat` | [`Body::Heartbeat`], whose round also confirms reads and leases |
//! | `MsgHeartbeatResp` | [`Body::HeartbeatResponse`] |
//! | `MsgUnreachable` | [`Input::Unreachable`] |
//! | `MsgSnapStatus` | [`Input::SnapshotSent`] |
//! | `MsgCheckQuorum` | none: a leader checks its quorum at each heartbeat interval |
//! | `MsgTransferLeader` | [`Input::TransferLeadership`]; from a follower to its leader [`Body::TransferRequest`] and [`Body::TransferResponse`] |
//! | `MsgTimeoutNow` | [`Body::TimeoutNow`]; the target may decline with [`Body::TimeoutNowDeclined`] |
//! | `MsgReadIndex` | [`Input::Read`] and [`Input::ReadByLease`]; from a follower to its leader [`Body::ReadRequest`] |
//! | `MsgReadIndexResp` | [`Body::ReadResponse`], and to the client [`Reply::ReadReady`] |
//! | `MsgPreVote` | [`Body::VoteRequest`] with [`VoteKind::Pre`](crate::VoteKind::Pre) |
//! | `MsgPreVoteResp` | [`Body::VoteResponse`] of the same kind |
//! | `MsgStorageAppend` | [`LogWrite`] |
//! | `MsgStorageAppendResp` | [`Input::Persisted`] with a write id, which is unique, unlike an index and term |
//! | `MsgStorageApply` | [`Apply`] |
//! | `MsgStorageApplyResp` | [`Input::Applied`] |
//! | `MsgForgetLeader` | [`Input::ForgetLeader`] |
//!
//! # What has no counterpart in etcd/raft
//!
//! | here | purpose | with etcd/raft |
//! | --- | --- | --- |
//! | [`Input::LogRead`] | the engine keeps a bounded tail of the log in memory and asks for older entries | `Storage.Entries`, a call that blocks |
//! | [`Input::StorageFailed`] | a node whose disk has failed steps down and stops sending | the application, which panics |
//! | [`Input::BuildSnapshot`], [`Input::SnapshotBuilt`] | the engine schedules snapshots and log compaction | the application, by `CreateSnapshot` and `Compact` |
//! | [`Input::SnapshotBuildFailed`], [`Input::SnapshotUnreadable`] | a snapshot that could not be built or is corrupt is rebuilt | the application |
//! | [`Input::PurgeLog`] | manual log compaction, up to the snapshot | the application, by `Compact` |
//! | [`Input::SnapshotInstalled`] | the state machine has installed a snapshot, asynchronously | the application, before `Advance` |
//! | [`Input::PauseElections`], [`Input::PauseHeartbeats`], [`Input::Reconfigure`] | maintenance at run time | not available |
//! | [`Input::HandOver`] | a leader that is about to stop transfers leadership first | the application, by `TransferLeadership` |
//! | [`Input::ForceCampaign`] | an election against a live leader, without pre-votes | not available |
//! | [`Input::ClockJumped`] | ends leases that cannot be trusted any more | not available: `ReadOnlyLeaseBased` trusts the clock |
//! | [`Body::Rest`], [`Input::Wake`], [`Input::LeaderLives`], [`Input::HostSilent`], [`Input::HostDown`], [`Input::HostUp`] | Multi-Raft: idle groups quiesce, and host heartbeats replace theirs | the application |
//! | [`Body::Compare`] | compares the states of replicas; the engine ignores it | the application, as in etcd's corruption check |
//! | [`Body::Removed`] | tells a node that it was removed | the application |
//! | [`Body::IdentityRequest`], [`Body::IdentityResponse`] | checks a node's store and cluster ids before it joins | the application |
//!
//! [`Raft`]: crate::Raft
//! [`Raft::add_learner`]: crate::Raft::add_learner
//! [`Raft::campaign`]: crate::Raft::campaign
//! [`Raft::change_membership`]: crate::Raft::change_membership
//! [`Raft::forget_leader`]: crate::Raft::forget_leader
//! [`Raft::metrics`]: crate::Raft::metrics
//! [`Raft::promote`]: crate::Raft::promote
//! [`Raft::read`]: crate::Raft::read
//! [`Raft::read_with`]: crate::Raft::read_with
//! [`Raft::receive`]: crate::Raft::receive
//! [`Raft::report_unreachable`]: crate::Raft::report_unreachable
//! [`Raft::shutdown`]: crate::Raft::shutdown
//! [`Raft::transfer_leadership`]: crate::Raft::transfer_leadership
//! [`Raft::wait`]: crate::Raft::wait
//! [`Raft::write`]: crate::Raft::write
//! [`Raft::write_many`]: crate::Raft::write_many
//! [`RaftNetwork::send_snapshot`]: crate::RaftNetwork::send_snapshot

#[cfg(doc)]
use super::{Apply, Effects, Engine, Input, LogWrite, Recovered, Reply, SnapshotEffect};
#[cfg(doc)]
use crate::message::Body;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    /// The module documentation above, which has the tables.
    fn tables() -> &'static str {
        let source = include_str!("etcd.rs");
        source.split_once("\n\n").map(|(head, _)| head).expect("the code follows the comment")
    }

    /// The first cell of every row of a table.
    fn rows() -> BTreeSet<&'static str> {
        tables().lines().filter_map(|line| line.strip_prefix("//! | ")?.split(" | ").next()).collect()
    }

    /// The variants of an enum, read from its source.
    fn variants(source: &str, name: &str) -> Vec<String> {
        let (_, body) =
            source.split_once(&format!("pub enum {name}<C: TypeConfig> {{\n")).expect("the enum is declared");
        let (body, _) = body.split_once("\n}").expect("the enum has a closing brace");
        let declared = body.lines().filter_map(|line| line.strip_prefix("    "));
        let named = declared.filter(|line| line.starts_with(char::is_uppercase));
        named.map(|line| line.chars().take_while(char::is_ascii_alphanumeric).collect()).collect()
    }

    #[test]
    fn every_method_of_the_node_interface_has_its_row() {
        const METHODS: [&str; 15] = [
            "Tick",
            "Campaign",
            "Propose",
            "ProposeConfChange",
            "Step",
            "Ready",
            "Advance",
            "ApplyConfChange",
            "TransferLeadership",
            "ForgetLeader",
            "ReadIndex",
            "Status",
            "ReportUnreachable",
            "ReportSnapshot",
            "Stop",
        ];
        let rows = rows();
        for method in METHODS {
            assert!(rows.contains(format!("`{method}`").as_str()), "the table lacks a row for {method}");
        }
    }

    #[test]
    fn every_message_has_its_row() {
        const MESSAGES: [&str; 24] = [
            "Hup",
            "Beat",
            "Prop",
            "App",
            "AppResp",
            "Vote",
            "VoteResp",
            "Snap",
            "Heartbeat",
            "HeartbeatResp",
            "Unreachable",
            "SnapStatus",
            "CheckQuorum",
            "TransferLeader",
            "TimeoutNow",
            "ReadIndex",
            "ReadIndexResp",
            "PreVote",
            "PreVoteResp",
            "StorageAppend",
            "StorageAppendResp",
            "StorageApply",
            "StorageApplyResp",
            "ForgetLeader",
        ];
        let rows = rows();
        for message in MESSAGES {
            assert!(
                rows.contains(format!("`Msg{message}`").as_str()),
                "the table lacks a row for Msg{message}"
            );
        }
    }

    #[test]
    fn every_input_and_body_is_listed() {
        let inputs = variants(include_str!("input.rs"), "Input");
        let bodies = variants(include_str!("../message.rs"), "Body");
        // Check that the parser finds variants at all.
        assert!(
            ["Timeout", "Receive", "SnapshotInstalled"].iter().all(|name| inputs.iter().any(|i| i == name))
        );
        assert!(["VoteRequest", "TimeoutNow"].iter().all(|name| bodies.iter().any(|body| body == name)));
        let named = |kind: &str, name: &String| tables().contains(&format!("`{kind}::{name}`"));
        let inputs: Vec<_> = inputs.iter().filter(|name| !named("Input", name)).collect();
        let bodies: Vec<_> = bodies.iter().filter(|name| !named("Body", name)).collect();
        assert!(inputs.is_empty(), "the tables lack the inputs {inputs:?}");
        assert!(bodies.is_empty(), "the tables lack the messages {bodies:?}");
    }
}
