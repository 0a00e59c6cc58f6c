//! Stalls and failures of the log storage. After a failure the engine steps down, fails all requests, and
//! stops sending.

use std::time::Instant;

use crate::engine::features::policy::immediate_successor;
use crate::engine::{Engine, Input, Reply};
use crate::message::{Body, Message};
use crate::types::TypeConfig;

impl<C: TypeConfig> Engine<C> {
    /// Whether the oldest log write in flight has exceeded `write_stall_timeout_ms`. In that state a leader
    /// would keep its clients waiting, and a candidate could not win.
    pub(crate) fn is_disk_stalled(&self, now: Instant) -> bool {
        self.stall_timeout.is_exceeded(now, &self.config, &self.writes)
    }

    /// Logs the end of a disk stall. Call it after a write has completed, with the state from before.
    pub(super) fn log_disk_recovery(&self, now: Instant, was_stalled: bool) {
        if was_stalled && !self.is_disk_stalled(now) {
            tracing::info!(name: "raft.disk_recovered", node = %self.id, term = self.term, "log storage has recovered from a stall");
        }
    }

    /// Steps down, fails all pending requests, and asks a successor to campaign. That is the engine's last
    /// message.
    pub(super) fn on_storage_failed(&mut self, now: Instant) {
        let term = self.term;
        let successor = self.view(now).filter(|view| !view.leader.has_sent_timeout_now());
        let successor = successor.and_then(|view| immediate_successor(&view.voters(), 0));
        self.step_down(now);
        for read in std::mem::take(&mut self.reads) {
            self.reply(read.request, Reply::ReadFailed { leader: None });
        }
        for forwarded in std::mem::take(&mut self.forwarded) {
            self.reply(forwarded.request, forwarded.timeout_reply);
        }
        self.fail_changes();
        self.fail_awaited_transfers();
        self.fail_storage_requests();
        self.fail_repetitions();
        self.failed = true;
        self.timers.stop_all();
        // Queued messages may depend on state that is not durable.
        self.effects.messages.clear();
        // `TimeoutNow` depends on no durable state.
        if let Some(successor) = successor {
            self.effects.messages.push((successor, Message::new(term, Body::TimeoutNow)));
        }
    }

    /// Fails the pending requests that need the storage.
    fn fail_storage_requests(&mut self) {
        self.abort_join();
        self.fail_waiting_bootstraps();
        for held in std::mem::take(&mut self.deferred_replies) {
            self.reply(held.request, held.failure);
        }
        for request in self.snapshots.building.take().into_iter().flat_map(|building| building.requests) {
            self.fail_input(Input::BuildSnapshot { request });
        }
        self.reject_pending_install();
    }

    /// Fails a request that arrives after the storage has failed, and ignores other inputs.
    pub(super) fn fail_input(&mut self, input: Input<C>) {
        let leader = None;
        let (request, reply) = match input {
            Input::Write { request, .. } | Input::AdvanceLogTime { request, .. } => {
                (request, Reply::NotLeader { leader })
            }
            Input::Read { request } | Input::ReadByLease { request } => {
                (request, Reply::ReadFailed { leader })
            }
            Input::Initialize { request, .. } => {
                (request, Reply::InitializeFailed(crate::InitializeError::Fatal(crate::Fatal::Stopped)))
            }
            Input::ChangeMembership { request, .. } => {
                (request, Reply::ChangeMembershipFailed(crate::ChangeMembershipError::NotLeader { leader }))
            }
            Input::TransferLeadership { request, .. } | Input::HandOver { request } => {
                (request, Reply::TransferFailed(crate::TransferError::NotLeader { leader }))
            }
            Input::ForgetLeader { request } => {
                (request, Reply::ForgetLeaderFailed(crate::ForgetLeaderError::Fatal(crate::Fatal::Stopped)))
            }
            Input::BuildSnapshot { request } => {
                (request, Reply::SnapshotFailed(crate::SnapshotError::Fatal(crate::Fatal::Stopped)))
            }
            Input::PurgeLog { request, .. } => {
                (request, Reply::PurgeFailed(crate::PurgeError::Fatal(crate::Fatal::Stopped)))
            }
            Input::InstallSnapshot { request, .. } => (request, self.install_rejection()),
            Input::Timeout
            | Input::TimeOfDay { .. }
            | Input::RequestTimestamp
            | Input::LeaderHostHeartbeat { .. }
            | Input::HostSilent { .. }
            | Input::HostDown { .. }
            | Input::HostUp { .. }
            | Input::Wake
            | Input::Receive { .. }
            | Input::Campaign
            | Input::ForceCampaign
            | Input::EndStartWait { .. }
            | Input::CallRejected
            | Input::ClockJumped
            | Input::PauseElections { .. }
            | Input::PauseHeartbeats { .. }
            | Input::DiskFull { .. }
            | Input::Moved { .. }
            | Input::Reconfigure { .. }
            | Input::Unreachable { .. }
            | Input::Persisted { .. }
            | Input::StorageFailed
            | Input::LogRead { .. }
            | Input::Applied { .. }
            | Input::SnapshotBuilt { .. }
            | Input::SnapshotBuildFailed { .. }
            | Input::SnapshotUnreadable { .. }
            | Input::SnapshotSent { .. }
            | Input::SnapshotDelayed { .. }
            | Input::SnapshotInstalled { .. } => return,
        };
        self.reply(request, reply);
    }
}
