//! The Raft protocol: all code that can change a node's term, vote, role, log, commit index or quorum
//! evidence.
//!
//! That state is in the private fields of [`Engine`], which only this module and its children can reach. The
//! optional features are siblings of this module. They read the state through [`status`], and act through the
//! [`boundary`].

mod addresses;
mod alone;
mod apply;
pub(super) mod boundary;
pub(super) mod collect;
mod divergence;
mod driver_messages;
pub(super) mod election;
mod failure;
mod fence;
mod forward;
mod invariants;
pub(super) mod leader;
pub(super) mod log;
mod log_time;
mod membership;
mod memory;
mod old_copy;
pub(super) mod progress;
mod read;
mod receive;
mod reconfigure;
mod replication;
pub(super) mod snapshot;
mod status;
mod witness;
mod write;
mod zones;

pub(crate) use replication::credit::CatchUpBytes;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::config::{RECONNECT_DELAY, ValidConfig};
use crate::error::{Fatal, LeaderHint};
use crate::message::{Body, Message, VoteKind};
use crate::monitoring::metrics::{Counters, RejectedSender};
use crate::types::{ClusterId, HardState, Index, LogId, Membership, StoreId, Term, TypeConfig};

use super::features::awaited_transfer::AwaitedTransfer;
use super::features::clock::LogClock;
use super::features::compaction::Compaction;
use super::features::policy::Policy;
use super::features::quiesce::Quiescence;
use super::features::schemas::SchemaGate;
use super::features::stall_timeout::StallTimeout;
use super::timer::{Rng, Timer, Timers};
use super::{Input, Recovered, Reply, RequestId, WriteId, fingerprint};
use alone::WaitingBootstrap;
use collect::{Dirty, Outbox};
use election::Campaign;
use forward::Forwarded;
use forward::number::Numbering;
use leader::Leader;
use log::Log;
use log::writes::{DeferredReply, Writes};
use membership::Removal;
use membership::change::PendingChange;
use membership::claim::Claim;
use membership::former::FormerMembers;
use membership::join::Joining;
use membership::lossy::CodecGate;
use membership::repetition::Repetition;
use read::PendingRead;
use read::inherited::FinalCommit;
use read::lease::Promise;
use snapshot::Snapshots;

/// The Raft algorithm of one node, as a sans-I/O state machine.
///
/// It owns the term, vote, role, log view, commit index and membership. Several [`step`](Self::step)s before
/// one [`take_effects`](Self::take_effects) form a batch.
#[doc(alias("RawNode", "sans-io"))]
#[derive(Clone, Debug)]
pub struct Engine<C: TypeConfig> {
    config: ValidConfig,
    id: C::NodeId,
    store: StoreId,
    term: Term,
    voted_for: Option<C::NodeId>,
    /// See [`HardState::cluster`].
    claimed_by: ClusterId,
    /// See [`HardState::promise_ms`].
    promise_ms: u64,
    /// See [`HardState::contradicted_at`].
    contradicted_at: Option<LogId>,
    /// See [`HardState::superseded_by`].
    superseded_by: ClusterId,
    /// The conflict of histories for which the node stops once its hard state is durable.
    conflict: Option<Box<Fatal>>,
    /// See [`HardState::diverged_at`].
    diverged_at: Option<Index>,
    role: Role<C>,
    log: Log<C>,
    writes: Writes<C>,
    stall_timeout: StallTimeout,
    snapshots: Snapshots<C>,
    /// Local reads that wait for a leader or its response, in order of arrival. A leader's are in
    /// [`Leader::reads`].
    reads: Vec<PendingRead>,
    /// The lease promise to a leader. It is not part of `role`, because it survives changes of role and term.
    promise: Option<Box<Promise<C>>>,
    /// What this node committed in its latest leadership, if that required zones.
    final_commit: Option<Box<FinalCommit>>,
    /// Writes and membership changes that were forwarded to the leader and await its response.
    forwarded: Vec<Forwarded<C>>,
    numbering: Numbering,
    /// How long the latest forwarded write waited for its response, or in vain.
    forward_latency: Duration,
    /// Membership changes that have started, and whose outcome local clients await.
    changes: Vec<PendingChange>,
    /// The changes of local clients that may turn out to hold already.
    repetitions: Vec<Repetition<C>>,
    removal: Removal,
    /// The latest leader that has shown its store, because the membership records its id as that of a former
    /// member.
    returned_leader: Option<Box<(C::NodeId, StoreId)>>,
    /// The peers of a node that has started as the only voter, until they [accept its membership](old_copy).
    unconfirmed_peers: BTreeSet<C::NodeId>,
    former_members: FormerMembers<C>,
    /// See [`set_return_address`](Self::set_return_address). The latest sender is last.
    return_addresses: Vec<(C::NodeId, C::Node)>,
    /// The identity handshake with prospective members, if one is in progress.
    joining: Option<Box<Joining<C>>>,
    claim: Option<Box<Claim>>,
    waiting_bootstraps: Vec<WaitingBootstrap<C>>,
    codecs: CodecGate<C>,
    /// The latest sender whose message was rejected as misaddressed or invalid, and when.
    rejected_sender: Option<Box<(RejectedSender<C>, Instant)>>,
    /// The latest such sender that was logged, and when.
    logged_rejected_sender: Option<Box<(RejectedSender<C>, Instant)>>,
    /// The time of the latest [`Input::CallRejected`].
    rejected_call_at: Option<Instant>,
    /// A misaddressed message has shown that this node has lost data, and no leader has addressed its store
    /// since.
    is_loss_revealed: bool,
    /// See [`HardState::disputed_at`].
    disputed_at: Option<Index>,
    /// Replies that wait for a write to become durable.
    deferred_replies: Vec<DeferredReply<C>>,
    /// The latest id given to a campaign, read or snapshot. Ids expose stale responses. They start at random,
    /// so that a response to a request from before a restart matches no new request.
    last_id: u64,
    /// A random id that distinguishes this process's forwarded requests from those sent before a restart.
    process: u64,
    effects: Outbox<C>,
    /// The parts of the state that the steps since the last collection of effects may have changed.
    dirty: Dirty,
    /// At the last full collection, nothing but replication was pending.
    is_steady: bool,
    /// See [`Recovered::is_on_host`].
    is_on_host: bool,
    /// See [`delay_commits`](Self::delay_commits).
    commit_delay: Duration,
    /// See [`defer_applies`](Self::defer_applies).
    defers_applies: bool,
    /// When this node campaigns despite that pause. Set once another voter has asked for its vote, until a
    /// leader is known.
    pause_yields_at: Option<Instant>,
    /// The log storage has failed. The engine sends no more messages, and fails all requests.
    failed: bool,

    // The optional features can change these too, so none of Raft's guarantees may depend on them.
    pub(super) policy: Policy<C>,
    pub(super) quiescence: Quiescence,
    pub(super) compaction: Compaction<C>,
    pub(super) schemas: SchemaGate<C>,
    /// Leadership transfers whose outcome this node awaits while it is not the leader.
    pub(super) awaited_transfers: Vec<AwaitedTransfer<C>>,
    pub(super) clock: LogClock<C>,
    pub(super) timers: Timers,
    pub(super) rng: Rng,
    pub(super) counters: Counters,
    /// The operator has paused automatic elections.
    pub(super) elections_paused: bool,
    /// The operator has paused periodic heartbeats.
    pub(super) heartbeats_paused: bool,
    /// See [`credit`](replication::credit).
    rations_catch_up: bool,
    /// Set during [`step_forwarding`](Self::step_forwarding).
    always_forwards: bool,
}

fingerprint! { Engine<C> {
    value: store, term, claimed_by, promise_ms, contradicted_at, superseded_by, diverged_at, disputed_at,
        last_id, numbering, is_on_host, removal, elections_paused, heartbeats_paused, failed;
    node: id, voted_for;
    node_set: unconfirmed_peers;
    deadline: pause_yields_at;
    part: role, log, writes, snapshots, compaction, timers, quiescence, policy;
    parts: reads, promise, forwarded, changes, repetitions, awaited_transfers, joining, claim, deferred_replies, final_commit;
    // After start-up, randomness only sets election timeouts. A rejected sender only prevents a bootstrap.
    // Ids count up from `process`. Only the driver checks schemas and codecs, defers applies, compares
    // states, and serves a host. A revealed loss is only reported. No model removes enough members for their
    // order to matter, or has a start wait. A conflict also changes the hard state. The stall timeout only
    // delays a step-down, and a leader that has yet to show its store only a catch-up. Timestamps and
    // addresses affect no decision.
    nothing: config, commit_delay, rng, counters, effects, dirty, is_steady, rejected_sender, logged_rejected_sender, process,
        schemas, codecs, defers_applies, is_loss_revealed, forward_latency, former_members, waiting_bootstraps,
        rations_catch_up, always_forwards, stall_timeout, clock, returned_leader, rejected_call_at, conflict, return_addresses
} }

/// Why the driver should queue writes for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteHold {
    /// A leadership transfer is due or in progress, a witness leads, or this node has woken from quiescence
    /// and awaits its leader. Also while the only voter awaits its first election after a start.
    Transfer,
    /// The cluster is bootstrapping and its future voters are catching up, so a write would have fewer
    /// replicas than configured. The leader still accepts local writes, and rejects forwarded ones.
    #[doc(alias = "bootstrap")]
    Founding,
    /// Entries that are uncommitted or not locally durable, including those of earlier leaders, have reached
    /// [`uncommitted_bytes_max`](crate::Config::uncommitted_bytes_max).
    Uncommitted {
        /// Their size. For part of a batch it is estimated from the average entry size.
        bytes: u64,
    },
}

/// A node's role, with the state that exists only in that role.
#[derive(Clone, Debug)]
pub(super) enum Role<C: TypeConfig> {
    /// With the leader of the current term, once that is known.
    Follower(Option<LeaderContact<C>>),
    PreCandidate(Box<Campaign<C>>),
    Candidate(Box<Campaign<C>>),
    Leader(Box<Leader<C>>),
}

impl<C: TypeConfig> Role<C> {
    /// The leader of the current term, as far as the node `own` knows.
    #[inline]
    pub(super) fn leader(&self, own: C::NodeId) -> Option<C::NodeId> {
        match self {
            Self::Follower(contact) => contact.map(|contact| contact.leader),
            Self::PreCandidate(_) | Self::Candidate(_) => None,
            Self::Leader(_) => Some(own),
        }
    }
}

/// A follower's latest contact with its leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaderContact<C: TypeConfig> {
    pub(super) leader: C::NodeId,
    /// When the leader's latest message arrived.
    at: Instant,
}

fingerprint!(LeaderContact<C> { node: leader; past: at });

impl<C: TypeConfig> Engine<C> {
    /// Starts a follower from the recovered state. The first leader of a
    /// [split-off](crate::AppliedState::split_off) group instead leads as soon as its first write is durable.
    /// A sole voter campaigns after the [start wait](Self::set_start_wait).
    ///
    /// Safety requires [a store id and a new seed](super::driving#store-id-and-seed) in `recovered`.
    ///
    /// # Errors
    ///
    /// `recovered` is inconsistent, so that the node has lost durable state and must not vote. Or its log is
    /// empty, and it has no store id. Or the node is [fenced](HardState::superseded_by).
    pub fn new(config: ValidConfig, mut recovered: Recovered<C>, now: Instant) -> Result<Self, String> {
        let (log, is_split_off) = Self::validate(&config, &mut recovered)?;
        let (policy, mut rng) = (Policy::new(now, &log), Rng::new(recovered.seed));
        let last_id = rng.next_u64() >> 1;
        let engine = Self {
            promise: Promise::after_start(&config, &recovered, &log, now).map(Box::new),
            config,
            id: recovered.id,
            store: recovered.hard_state.store,
            term: recovered.hard_state.term,
            voted_for: recovered.hard_state.voted_for,
            claimed_by: recovered.hard_state.cluster,
            promise_ms: recovered.hard_state.promise_ms,
            contradicted_at: recovered.hard_state.contradicted_at,
            superseded_by: ClusterId::NONE,
            conflict: None,
            diverged_at: recovered.hard_state.diverged_at,
            role: Role::Follower(None),
            log,
            clock: LogClock::new(now, recovered.last.term, recovered.time, &recovered.hard_state),
            writes: Writes::new(),
            stall_timeout: StallTimeout::default(),
            snapshots: Snapshots::new(recovered.snapshot, now),
            compaction: Compaction::new(recovered.seed, now),
            reads: Vec::new(),
            final_commit: None,
            policy,
            forwarded: Vec::new(),
            numbering: Numbering::new(last_id),
            forward_latency: Duration::ZERO,
            changes: Vec::new(),
            repetitions: Vec::new(),
            awaited_transfers: Vec::new(),
            removal: Removal::default(),
            returned_leader: None,
            unconfirmed_peers: BTreeSet::new(),
            former_members: FormerMembers::default(),
            return_addresses: Vec::new(),
            joining: None,
            claim: None,
            waiting_bootstraps: Vec::new(),
            schemas: SchemaGate::default(),
            codecs: CodecGate::default(),
            rejected_sender: None,
            logged_rejected_sender: None,
            rejected_call_at: None,
            is_loss_revealed: false,
            disputed_at: recovered.hard_state.disputed_at,
            deferred_replies: Vec::new(),
            timers: Timers::default(),
            rng,
            last_id,
            process: last_id,
            counters: Counters::default(),
            effects: Outbox::new(),
            dirty: Dirty::All,
            is_steady: false,
            is_on_host: recovered.is_on_host,
            quiescence: Quiescence::new(recovered.is_on_host, now),
            commit_delay: Duration::ZERO,
            defers_applies: false,
            elections_paused: false,
            pause_yields_at: None,
            heartbeats_paused: false,
            rations_catch_up: false,
            always_forwards: false,
            failed: false,
        };
        Ok(engine.begin(now, is_split_off))
    }

    /// Returns the log, and whether this is the first start in a split-off group, whose hard state it fills
    /// in.
    fn validate(config: &ValidConfig, recovered: &mut Recovered<C>) -> Result<(Log<C>, bool), String> {
        let first_hard_state = recovered.first_hard_state();
        recovered.hard_state = first_hard_state.unwrap_or(recovered.hard_state);
        let log = Log::recover(recovered)?;
        fence::check(config, recovered.hard_state.superseded_by, log.membership())?;
        // A log without an id was begun by a release that allowed that, and its memberships record none.
        let needs_id = recovered.last == LogId::ZERO && !config.unstable.allows_missing_store_id;
        if needs_id && recovered.hard_state.store.is_none() {
            return Err(
                "the hard state has no store id: draw a random one, and store it before the first start"
                    .into(),
            );
        }
        Ok((log, first_hard_state.is_some()))
    }

    /// Sets the timers of a node that has just started, and sends its first messages.
    fn begin(mut self, now: Instant, is_split_off: bool) -> Self {
        self.restart_election_timer(now);
        if is_split_off {
            self.start_first_term(now);
        } else if self.is_sole_voter() {
            self.unconfirmed_peers = self.log.membership().nodes().keys().copied().collect();
            self.unconfirmed_peers.remove(&self.id);
        }
        self.set_start_wait(now, self.config.start_wait(RECONNECT_DELAY));
        self.recover_claim(now);
        self.retain_recovered_log();
        self.wake_others();
        self.check_now();
        self
    }

    /// Supplies the sizes of the recovered entries, which otherwise count as zero towards the limits in
    /// bytes. `runs` divides the log into consecutive runs, each with its last index and its bytes. Estimates
    /// suffice.
    ///
    /// Call it before the first step. It ignores runs that are out of order or outside the log, and does
    /// nothing once sizes are known.
    pub fn restore_log_sizes(&mut self, runs: &[(Index, u64)]) {
        self.log.restore_sizes(runs);
        self.dirty = Dirty::All;
    }

    /// Processes `input`, which happened at `now`. `now` must not decrease between calls.
    pub fn step(&mut self, now: Instant, input: Input<C>) {
        let before = self.before();
        self.clock.tick(now);
        self.effects.state_changed = true;
        self.dirty = self.dirty.max(Dirty::after(&input));
        if self.failed {
            self.fail_input(input);
        } else {
            self.note_activity(now, &input);
            self.dispatch(now, input);
            self.schedule_duties(now);
        }
        self.check_step(now, before);
    }

    #[inline(always)]
    fn dispatch(&mut self, now: Instant, input: Input<C>) {
        match input {
            Input::Timeout => self.on_timeout(now),
            Input::TimeOfDay { time } => self.on_time_of_day(time),
            Input::RequestTimestamp => self.request_timestamp(now, true),
            Input::AdvanceLogTime { request, to } => self.on_advance_log_time(request, to),
            Input::LeaderHostHeartbeat { at } => self.on_leader_host_heartbeat(at),
            Input::HostSilent { host, heard_at } => self.on_host_silent(now, host, heard_at),
            Input::HostDown { host } => self.on_host_down(host),
            Input::HostUp { host } => self.on_host_up(now, host),
            // `note_activity` has already woken the node.
            Input::Wake => {}
            Input::Receive { from, message } => {
                self.counters.received.count(&message, message.size_bytes());
                self.on_message(now, from, message);
            }
            Input::Write { request, commands } => self.on_write(now, request, commands),
            Input::Read { request } => self.on_read(now, request, false),
            Input::ReadByLease { request } => self.on_read(now, request, true),
            Input::Initialize { request, cluster, nodes } => {
                self.on_initialize(now, request, cluster, nodes);
            }
            Input::ChangeMembership { request, change, expected } => {
                self.on_change_membership(now, request, change, expected);
            }
            Input::TransferLeadership { request, target } => self.on_transfer(now, request, target),
            Input::HandOver { request } => self.on_shutdown_transfer(now, request),
            Input::Campaign => self.on_campaign(now, VoteKind::Pre),
            Input::ForceCampaign => self.on_campaign(now, VoteKind::Normal),
            Input::EndStartWait { at } => self.shorten_start_wait(now, at),
            Input::CallRejected => self.on_call_rejected(now),
            Input::ClockJumped => self.on_clock_jump(),
            Input::PauseElections { paused } => self.on_pause_elections(now, paused),
            Input::PauseHeartbeats { paused } => self.heartbeats_paused = paused,
            Input::DiskFull { is_full } => self.policy.on_disk_full(is_full),
            Input::Moved { has_moved } => self.policy.on_moved(has_moved),
            Input::Reconfigure { config } => self.on_reconfigure(now, *config),
            Input::ForgetLeader { request } => self.on_forget_leader(request),
            Input::Unreachable { peer } => {
                if let Some((leader, _)) = self.leading() {
                    leader.on_unreachable(peer);
                } else if self.leader() == Some(peer) {
                    self.doubt_writes(now, ..);
                }
            }
            Input::Persisted { write } => self.on_persisted(now, write),
            Input::StorageFailed => self.on_storage_failed(now),
            Input::LogRead { read, entries } => {
                if let Some((leader, mut cx)) = self.leading() {
                    leader.on_log_read(&mut cx, now, read, &entries);
                }
            }
            Input::Applied { last } => self.on_applied(now, last),
            Input::BuildSnapshot { request } => self.on_build_snapshot(now, request),
            Input::SnapshotBuilt { id, meta } => self.on_snapshot_built(now, id, &meta),
            Input::SnapshotBuildFailed { id, error } => self.on_snapshot_build_failed(now, id, &error),
            Input::SnapshotUnreadable { id, last } => self.on_snapshot_unreadable(now, id, last),
            Input::SnapshotSent { id, response } => self.on_snapshot_sent(now, id, response),
            Input::SnapshotDelayed { id, is_delayed } => {
                self.on_snapshot_delayed(id, is_delayed.then_some(now))
            }
            Input::PurgeLog { request, upto } => self.on_purge_log(request, upto),
            Input::InstallSnapshot { request, snapshot } => self.on_install_snapshot(now, request, snapshot),
            Input::SnapshotInstalled { id, installed } => self.on_snapshot_installed(now, id, installed),
        }
    }

    /// The latest time at which to step with [`Input::Timeout`]. An earlier timeout is harmless, and any step
    /// may change the deadline. `None` on an idle quiesced leader, and after [`Input::StorageFailed`].
    pub fn next_deadline(&self) -> Option<Instant> {
        self.timers.next()
    }

    /// The effective membership: the latest in the log, committed or not.
    pub fn membership(&self) -> &Membership<C> {
        self.log.membership()
    }

    /// Whether the driver should queue writes for now. [`write_hold`](Self::write_hold) gives the reason.
    pub fn holds_writes(&self) -> bool {
        self.write_hold().is_some()
    }

    pub(super) fn hard_state(&self) -> HardState<C> {
        let Self { term, voted_for, store, claimed_by, promise_ms, contradicted_at, diverged_at, .. } = *self;
        let (commit, cluster) = (self.log.committed(), claimed_by);
        let (clock_offset_ms, clock_epoch) = self.clock.stored();
        HardState {
            term,
            voted_for,
            commit,
            store,
            cluster,
            promise_ms,
            contradicted_at,
            diverged_at,
            clock_offset_ms,
            clock_epoch,
            superseded_by: self.superseded_by,
            disputed_at: self.disputed_at,
        }
    }

    fn on_timeout(&mut self, now: Instant) {
        while let Some(timer) = self.timers.take_due(now) {
            match timer {
                Timer::Start => self.end_start_wait(now),
                Timer::Call => self.contact_voters(now),
                Timer::Election => self.on_election_timeout(now),
                Timer::Tick if self.as_leader().is_some() => self.tick(now),
                Timer::Tick => self.tick_follower(now),
                Timer::Read => self.on_read_timeout(now),
                // The collection of effects that follows builds the snapshot, or expires this node's own
                // requests.
                Timer::Snapshot => {}
                Timer::Write => self.stop_holding_requests(now),
                Timer::Transfer if self.as_leader().is_some() => self.on_drain_timeout(now),
                Timer::Transfer => self.on_transfer_timeout(now),
                Timer::Commit => self.on_commit_timeout(),
                Timer::Settle => self.on_settle_timeout(now),
                Timer::Join => self.on_join_timeout(now),
            }
        }
    }

    fn on_persisted(&mut self, now: Instant, write: WriteId) {
        let was_stalled = self.is_disk_stalled(now);
        self.stall_timeout.time_write(now, &self.config, &self.writes, &self.log, self.term);
        let was_saving_vote = self.is_saving_vote();
        let (term, messages) = (self.term, &mut self.effects.messages);
        self.writes.complete(now, write, &mut self.log, |peer, message| {
            // A vote or acknowledgement of an earlier term is obsolete.
            if message.term == term {
                messages.push((peer, message));
            }
        });
        self.stop_if_in_conflict();
        self.log_disk_recovery(now, was_stalled);
        if !self.deferred_replies.is_empty() {
            let writes = &self.writes;
            let done = self.deferred_replies.extract_if(.., |held| writes.is_done(held.until));
            self.effects.replies.extend(done.map(|held| (held.request, held.reply)));
        }
        if was_saving_vote && !self.is_saving_vote() {
            self.policy.on_hard_state_saved(now, &self.config);
        }
        self.count_own_vote(now);
        self.begin_install();
        self.mark_persisted();
    }

    fn send(&mut self, to: C::NodeId, body: Body<C>) {
        self.effects.messages.push((to, Message::new(self.term, body)));
    }

    /// Sends the message once the write `until` is durable.
    #[inline(always)]
    fn send_after(&mut self, until: WriteId, to: C::NodeId, body: Body<C>) {
        let message = Message::new(self.term, body);
        if let Some(message) = self.writes.hold(until, to, message) {
            self.effects.messages.push((to, message));
        }
    }

    pub(super) fn reply(&mut self, request: RequestId, reply: Reply<C>) {
        self.effects.replies.push((request, reply));
    }

    /// Sends `reply` once the write `until` is durable, or `failure` if the storage fails first.
    fn reply_after(&mut self, until: WriteId, request: RequestId, reply: Reply<C>, failure: Reply<C>) {
        if self.writes.is_done(until) {
            self.reply(request, reply);
        } else {
            self.deferred_replies.push(DeferredReply { until, request, reply, failure });
        }
    }

    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(crate) fn leader_hint(&self) -> Option<LeaderHint<C>> {
        let id = self.leader()?;
        Some(LeaderHint { id, node: self.log.membership().node(id).cloned() })
    }
}
