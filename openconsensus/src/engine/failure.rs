//! What an engine does when its log storage has failed: it has another node take over, answers everybody, and falls silent.

use std::time::Instant;

use crate::message::{Body, Message};
use crate::type_config::TypeConfig;

use super::{Engine, Input, Reply};

impl<C: TypeConfig> Engine<C> {
    /// To be called when writes have been completed: `has_hung` is what was the case before.
    pub(super) fn look_at_recovery(&self, now: Instant, has_hung: bool) {
        if has_hung && !self.hangs_on_its_disk(now) {
            tracing::info!(name: "raft.disk_recovered", node = %self.id, term = self.term, "the log storage goes on");
        }
    }

    /// The disk is lost: hand leadership over, answer everyone, say nothing any more.
    pub(super) fn on_storage_failed(&mut self, now: Instant) {
        let term = self.term;
        let successor = self.leading().and_then(|(leader, cx)| leader.successor(&cx, now, 0));
        self.step_down(now);
        for read in std::mem::take(&mut self.reads) {
            self.reply(read.request, Reply::ReadFailed { leader: None });
        }
        for asked in std::mem::take(&mut self.forwarded) {
            self.reply(asked.request, asked.unanswered);
        }
        self.give_up_changes();
        self.give_up_transfers();
        self.fail_operators();
        self.failed = true;
        self.timers.stop_all();
        // Nothing may leave that depends on what may not be on the disk.
        self.effects.messages.clear();
        // That it leads no more depends on nothing.
        if let Some(successor) = successor {
            self.effects.messages.push((successor, Message::new(term, Body::TimeoutNow)));
        }
    }

    /// Whoever has asked for something that needs the storage.
    fn fail_operators(&mut self) {
        self.give_up_joining();
        for held in std::mem::take(&mut self.held_replies) {
            self.reply(held.request, held.failure);
        }
        for request in self.snapshots.building.take().into_iter().flat_map(|building| building.requests) {
            self.refuse(Input::BuildSnapshot { request });
        }
        self.refuse_installing();
    }

    /// Answers requests after the storage has failed.
    pub(super) fn refuse(&mut self, input: Input<C>) {
        let leader = None;
        let (request, reply) = match input {
            Input::Write { request, .. } => (request, Reply::NotLeader { leader }),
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
            Input::InstallSnapshot { request, .. } => (request, self.install_refused()),
            Input::Timeout
            | Input::TimeOfDay { .. }
            | Input::LeaderLives { .. }
            | Input::HostSilent { .. }
            | Input::HostDown { .. }
            | Input::HostUp { .. }
            | Input::Wake
            | Input::Receive { .. }
            | Input::Campaign
            | Input::ForceCampaign
            | Input::ClockJumped
            | Input::PauseElections { .. }
            | Input::PauseHeartbeats { .. }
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
            | Input::SnapshotInstalled { .. } => return,
        };
        self.reply(request, reply);
    }
}
