//! Check-quorum: whether a leader is still in contact with a quorum (thesis 6.2).

use std::time::Instant;

use crate::engine::{Engine, millis};
use crate::types::TypeConfig;

impl<C: TypeConfig> Engine<C> {
    /// The latest time at which a quorum, counting this leader, is known to have heard from it. Its election
    /// counts as contact.
    pub(in crate::engine) fn quorum_contact(&self, now: Instant) -> Option<Instant> {
        let leader = self.as_leader()?;
        let contact = |id| match leader.peers.get(&id) {
            _ if id == self.id => now,
            Some(progress) => progress.alive_at(now).unwrap_or(leader.since).max(leader.since),
            None => leader.since,
        };
        self.log.membership().quorum_value(|id| Some(contact(id)))
    }

    /// Whether this node leads, and has had contact with a quorum within the maximum election timeout.
    pub(in crate::engine) fn has_quorum_contact(&self, now: Instant) -> bool {
        let timeout = millis(self.config.election_timeout_ms_max());
        self.quorum_contact(now).is_some_and(|contact| now < contact + timeout)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::Config;
    use crate::engine::{Input, Recovered};
    use crate::message::{AppendResult, Body, Message, VoteKind};
    use crate::monitoring::metrics::RoleName;
    use crate::testing::{U64, start};
    use crate::types::{Entry, HardState, LogId, Membership, Payload};

    fn leader(now: Instant) -> (Engine<U64>, Duration) {
        leader_of(3, now)
    }

    fn leader_of(nodes: u64, now: Instant) -> (Engine<U64>, Duration) {
        let config = Config::default().validate().unwrap();
        let timeout = millis(config.election_timeout_ms_max());
        let payload = Payload::Membership(Membership::of_voters((1..=nodes).map(|id| (id, ())).collect()));
        let log = vec![Entry::new(LogId::new(1, 1), payload)].into();
        let hard_state = HardState { term: 1, ..HardState::default() };
        let found = Recovered { hard_state, ..Recovered::empty(1, 1) }.with_log(LogId::ZERO, &log);
        let mut engine = Engine::<U64>::new(config, found, now).unwrap();
        engine.campaign_for_votes(now, VoteKind::Normal);
        engine.become_leader(now);
        (engine, timeout)
    }

    fn heartbeat(engine: &mut Engine<U64>, now: Instant) {
        let (leader, mut cx) = engine.leading().unwrap();
        leader.send_heartbeats(&mut cx, now, false);
    }

    fn receive(engine: &mut Engine<U64>, now: Instant, body: Body<U64>) {
        receive_from(2, engine, now, body);
    }

    fn receive_from(from: u64, engine: &mut Engine<U64>, now: Instant, body: Body<U64>) {
        let message = Message::new(engine.term(), body);
        engine.step(now, Input::Receive { from, message });
    }

    const NANO: Duration = Duration::from_nanos(1);

    /// Contact with a quorum expires exactly one maximum election timeout later (thesis 6.2).
    #[test]
    fn quorum_contact_expires_after_max_election_timeout() {
        let now = start();
        let (mut engine, timeout) = leader(now);
        // No peer has responded yet, but the election counts as contact.
        assert!(engine.has_quorum_contact(now + timeout - NANO));
        assert!(!engine.has_quorum_contact(now + timeout));
        // One response makes a quorum. It proves contact at the time when the round was sent, not when the
        // response arrived.
        let later = now + Duration::from_millis(200);
        heartbeat(&mut engine, later);
        receive(
            &mut engine,
            later + Duration::from_millis(50),
            Body::HeartbeatResponse { round: 2, promise_ms: 0, election_timeout_ms: 0, log_time: None },
        );
        assert!(engine.has_quorum_contact(later + timeout - NANO));
        assert!(!engine.has_quorum_contact(later + timeout));
    }

    #[test]
    fn leader_steps_down_at_first_tick_without_quorum() {
        let now = start();
        let (mut engine, timeout) = leader(now);
        while let Some(tick) = engine.next_deadline().filter(|_| engine.role() == RoleName::Leader) {
            assert!(tick < now + timeout + millis(30));
            engine.step(tick, Input::Timeout);
            assert_eq!(engine.role() == RoleName::Leader, tick < now + timeout);
        }
    }

    #[test]
    fn duplicate_or_stale_response_does_not_renew_contact() {
        let now = start();
        let (mut engine, timeout) = leader(now);
        for ms in (0..300).step_by(30) {
            let at = now + Duration::from_millis(ms);
            receive(
                &mut engine,
                at,
                Body::HeartbeatResponse { round: 1, promise_ms: 0, election_timeout_ms: 0, log_time: None },
            );
            receive(&mut engine, at, Body::AppendResponse { result: AppendResult::StaleTerm });
            receive(&mut engine, at, Body::AppendResponse { result: AppendResult::Matched { matched: 1 } });
        }
        assert!(!engine.has_quorum_contact(now + timeout));
    }

    /// The quorum's contact time is the latest that a whole quorum has reached, not that of the latest
    /// response.
    #[test]
    fn metrics_report_quorum_and_peer_contact() {
        let now = start();
        let at = |ms| now + Duration::from_millis(ms);
        let (mut engine, _) = leader_of(5, now);
        // Round 1 was sent at the election.
        for (round, ms) in [(2, 50), (3, 70), (4, 80)] {
            heartbeat(&mut engine, at(ms));
            let peer = round;
            receive_from(
                peer,
                &mut engine,
                at(ms + 5),
                Body::HeartbeatResponse { round, promise_ms: 0, election_timeout_ms: 0, log_time: None },
            );
            // The leader and one peer are not a quorum of five.
            let quorum_contact = if peer == 2 { 0 } else { 50 + 20 * (peer - 3) };
            assert_eq!(engine.metrics(at(100)).quorum_contact_ms, Some(100 - quorum_contact), "peer {peer}");
        }
        let metrics = engine.metrics(at(100));
        let contacts: Vec<_> = metrics.peers.values().map(|peer| peer.contact_ms).collect();
        assert_eq!(contacts, [Some(50), Some(30), Some(20), None]);
    }
}
