//! Helpers of the engine tests, which inject messages and inspect responses and replies.

use std::collections::BTreeSet;

use openconsensus::engine::{Reply, RequestId};
use openconsensus::wire::{AppendResult, Body, VoteKind};
use openconsensus::{
    ChangeMembershipError, Config, Entries, LogId, Membership, MembershipAt, MembershipChange, Message,
    SnapshotMeta, Term, Tuning,
};
use openconsensus_internal_tests::engines::{Cluster, Letter, Test, log_of, nodes};

pub(crate) fn ids(ids: impl IntoIterator<Item = u64>) -> BTreeSet<u64> {
    ids.into_iter().collect()
}

/// An append from the leader of `term`, with the entries after `prev` of a log that has these `terms`.
pub(crate) fn append(term: Term, prev: u64, terms: &[Term], commit: u64) -> Message<Test> {
    let log: Entries<Test> = log_of(3, terms).into();
    let entries = log.slice(prev + 1..u64::MAX);
    let prev = log.at(prev).map_or(LogId::ZERO, |entry| entry.log_id);
    Message::new(term, Body::Append { prev, entries, commit })
}

/// Delivers an append from `leader` to node `id` and returns the result. The node's disk must not be stalled.
pub(crate) fn append_response(
    cluster: &mut Cluster,
    id: u64,
    leader: u64,
    message: Message<Test>,
) -> AppendResult {
    cluster.receive(id, leader, message);
    let responses = cluster.intercept(|msg| msg.from == id);
    match responses.last().and_then(Letter::body) {
        Some(Body::AppendResponse { result }) => *result,
        other => panic!("expected an append response, got {other:?}"),
    }
}

pub(crate) fn matched(msg: &Letter) -> Option<u64> {
    match msg.body() {
        Some(Body::AppendResponse { result: AppendResult::Matched { matched } }) => Some(*matched),
        _ => None,
    }
}

pub(crate) fn granted(msg: &Letter) -> Option<bool> {
    match msg.body() {
        Some(Body::VoteResponse { granted, .. }) => Some(*granted),
        _ => None,
    }
}

/// Whether `voter` grants its vote to `candidate`, whose log ends at `last`. `None` if it has not responded
/// yet.
pub(crate) fn request_vote(
    cluster: &mut Cluster,
    voter: u64,
    candidate: u64,
    term: Term,
    kind: VoteKind,
    last: LogId,
) -> Option<bool> {
    let body = Body::VoteRequest { kind, campaign: 77, last };
    cluster.receive(voter, candidate, Message::new(term, body));
    let responses = cluster.intercept(|msg| msg.from == voter && msg.is_vote_response());
    responses.last().and_then(granted)
}

/// Skips an election timeout without heartbeats, makes node `id` campaign, and delivers all but the `is_lost`
/// messages.
pub(crate) fn campaign_but(cluster: &mut Cluster, id: u64, is_lost: impl Fn(&Letter) -> bool) {
    cluster.skip(openconsensus_internal_tests::engines::ELECTION_TIMEOUT_MS);
    cluster.step(id, openconsensus::engine::Input::ForceCampaign);
    cluster.settle_but(is_lost);
}

pub(crate) fn change_error(cluster: &Cluster, request: RequestId) -> &ChangeMembershipError<Test> {
    match cluster.reply(request) {
        Some(Reply::ChangeMembershipFailed(error)) => error,
        other => panic!("expected a failed membership change, got {other:?}"),
    }
}

pub(crate) fn is_changed(cluster: &Cluster, request: RequestId) -> bool {
    matches!(cluster.reply(request), Some(Reply::MembershipChanged { .. }))
}

pub(crate) fn is_commit(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::Commit { .. }))
}

/// Two heartbeat intervals, in milliseconds: long enough for every peer to respond to a heartbeat.
pub(crate) fn heartbeats() -> u64 {
    2 * Config::default().heartbeat_interval_ms()
}

/// A configuration that purges the log all the way up to each snapshot.
pub(crate) fn purging() -> Config {
    Config {
        log_keep_entries: 0,
        snapshot_after_entries: None,
        tuning: Tuning { log_hold_entries_max: 0, ..Tuning::default() },
        ..Config::default()
    }
}

/// A cluster of voters 1 to `voters` and caught-up `learners`, led by node 1.
pub(crate) fn with_learners(voters: u64, learners: impl IntoIterator<Item = u64>) -> Cluster {
    let mut cluster = Cluster::of(voters);
    let learners = nodes(learners);
    if learners.is_empty() {
        cluster.elect(1);
        return cluster;
    }
    for id in learners.keys() {
        cluster.add_fresh(*id);
    }
    cluster.elect(1);
    let request = cluster.change(1, MembershipChange::AddLearners(learners));
    cluster.settle();
    cluster.run(heartbeats());
    assert!(is_changed(&cluster, request));
    cluster
}

pub(crate) fn read_index(cluster: &Cluster, request: RequestId) -> Option<u64> {
    match cluster.reply(request) {
        Some(Reply::ReadReady { index }) => Some(*index),
        Some(Reply::ReadFailed { .. }) | None => None,
        Some(other) => panic!("unexpected reply to a read: {other:?}"),
    }
}

pub(crate) fn is_read_failed(cluster: &Cluster, request: RequestId) -> bool {
    matches!(cluster.reply(request), Some(Reply::ReadFailed { .. }))
}

/// Metadata of a snapshot that ends at `last` and has the initial membership.
pub(crate) fn meta(last: LogId) -> SnapshotMeta<Test> {
    let membership = Membership::of_voters(nodes([1, 2, 3]));
    SnapshotMeta {
        last,
        time: Default::default(),
        membership: MembershipAt { log_id: LogId::new(1, 1), membership },
        size_bytes: None,
    }
}

pub(crate) fn is_timeout_now(msg: &Letter) -> bool {
    matches!(msg.body(), Some(Body::TimeoutNow))
}
