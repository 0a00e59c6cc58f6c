//! The leader's side of one comparison, without I/O.
//!
//! 1. It polls the members, and waits up to the maximum election timeout for their responses.
//! 2. It asks them for a digest at its last index. No member can have applied a later entry, and the request
//!    precedes the appends of later entries. If a member misses the index all the same, the leader asks all
//!    members again with a new one.
//! 3. It sends each member its verdict.
//!
//! Only the polls are sent periodically. A request or verdict goes only to a member that has sent a status,
//! which proves that it can decode them, and is resent if a later status shows that it was lost. The leader
//! takes part like any other member.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::config::ValidConfig;
use crate::message::{Body, Compare, DigestStatus};
use crate::types::compare::{Comparison, NoDigest};
use crate::types::{Index, Membership, TypeConfig, inserted};

/// How many indexes one comparison tries.
const ATTEMPTS_MAX: u32 = 5;

pub(super) type Outgoing<C> = Vec<(<C as TypeConfig>::NodeId, Body<C>)>;

/// How long the leader waits for a silent member, and a member for the leader's next poll.
pub(super) fn silence_max(config: &ValidConfig) -> Duration {
    Duration::from_millis(config.tuning.read_timeout_ms)
}

pub(super) struct Coordinator<C: TypeConfig> {
    id: C::NodeId,
    membership: Membership<C>,
    members: BTreeMap<C::NodeId, Member>,
    /// The number and index of the current request. Before the first attempt, the number is at least that of
    /// any earlier one.
    number: u64,
    index: Index,
    attempts: u32,
    /// Set in step 3.
    result: Option<Comparison<C>>,
    /// Whether to skip step 3 and the log event, unless replicas differ.
    pub(super) is_quiet: bool,
    /// Whether the leader had a verdict before, and the members that had diverged.
    pub(super) has_verdict: bool,
    pub(super) diverged: BTreeSet<C::NodeId>,
    /// The end of step 1.
    first_attempt: Instant,
    pub(super) next_poll: Instant,
    poll_interval: Duration,
    silence_max: Duration,
}

struct Member {
    /// When it last responded, or the comparison began.
    last_response: Instant,
    /// The newest schema version that it supports. `None` until it has responded.
    schema: Option<u32>,
    status: DigestStatus,
}

impl<C: TypeConfig> Coordinator<C> {
    /// `sequence` must grow with each comparison of a term.
    pub(super) fn new(
        now: Instant,
        id: C::NodeId,
        membership: &Membership<C>,
        config: &ValidConfig,
        sequence: u32,
    ) -> Self {
        let member = |id: &C::NodeId| {
            (*id, Member { last_response: now, schema: None, status: DigestStatus::Pending })
        };
        Self {
            id,
            members: inserted(
                membership.nodes().keys().filter(|id| !membership.is_witness(**id)).map(member),
            ),
            membership: membership.clone(),
            number: u64::from(sequence) * u64::from(ATTEMPTS_MAX),
            index: 0,
            attempts: 0,
            result: None,
            is_quiet: false,
            has_verdict: false,
            diverged: BTreeSet::new(),
            first_attempt: now + Duration::from_millis(config.election_timeout_ms_max()),
            next_poll: now,
            poll_interval: Duration::from_millis(config.heartbeat_interval_ms()),
            silence_max: silence_max(config),
        }
    }

    /// Records a member's [`Compare::Status`]. Returns the request or verdict that the member has missed, if
    /// any.
    pub(super) fn on_status(
        &mut self,
        now: Instant,
        from: C::NodeId,
        number: u64,
        schema: u32,
        status: DigestStatus,
    ) -> Option<Compare> {
        let member = self.members.get_mut(&from)?;
        (member.last_response, member.schema) = (now, Some(schema));
        if let Some(result) = &self.result {
            // A member that has restarted no longer knows the request, and would ignore the verdict.
            if number < self.number || status == DigestStatus::Recorded {
                member.status = DigestStatus::Recorded;
                return None;
            }
            return self.verdict(result, from);
        }
        if self.attempts == 0 || member.status != DigestStatus::Pending {
            return None;
        }
        if number < self.number {
            return Some(Compare::Request { number: self.number, index: self.index });
        }
        member.status = status;
        None
    }

    /// Takes the next step if it can, and sends the polls that are due. `last` is the leader's last index.
    pub(super) fn advance(&mut self, now: Instant, last: Index, out: &mut Outgoing<C>) {
        if self.result.is_none() {
            if self.needs_attempt(now) {
                self.attempt(now, last, out);
            } else if 0 < self.attempts && self.awaited(now).next().is_none() {
                self.conclude(now, out);
            }
        }
        if self.next_poll <= now {
            self.next_poll = now + self.poll_interval;
            // Poll finished members too, so that they keep the request for a later attempt or the verdict.
            out.extend(self.members.keys().map(|id| (*id, Body::Compare(Box::new(Compare::Poll)))));
        }
    }

    fn needs_attempt(&self, now: Instant) -> bool {
        if self.attempts == 0 {
            return self.first_attempt <= now || self.members.values().all(|member| member.schema.is_some());
        }
        self.attempts < ATTEMPTS_MAX
            && self.members.values().any(|member| member.status == DigestStatus::Missed)
            // A divergence already found must not be discarded for another attempt, which might not finish in
            // time.
            && self.comparison(now).diverged().is_empty()
    }

    fn attempt(&mut self, now: Instant, index: Index, out: &mut Outgoing<C>) {
        (self.number, self.index, self.attempts) = (self.number + 1, index, self.attempts + 1);
        for (id, member) in &mut self.members {
            member.status = DigestStatus::Pending;
            if member.schema.is_some() && now < member.last_response + self.silence_max {
                out.push((*id, Body::Compare(Box::new(Compare::Request { number: self.number, index }))));
            }
        }
    }

    /// Ends step 2 with the digests that have arrived.
    pub(super) fn conclude(&mut self, now: Instant, out: &mut Outgoing<C>) {
        if self.result.is_some() {
            return;
        }
        let result = self.comparison(now);
        if self.is_quiet && result.diverged().is_empty() {
            self.members.clear();
            self.result = Some(result);
            return;
        }
        for id in self.members.keys() {
            out.extend(self.verdict(&result, *id).map(|verdict| (*id, Body::Compare(verdict.into()))));
        }
        if result.diverged().is_empty() {
            tracing::info!(name: "raft.compare", node = %self.id, %result, "compared the replicas");
        } else {
            tracing::error!(
                name: "raft.compare", node = %self.id, %result,
                "the replicas have diverged; keep the data of all. If a new member differs, a state may have had data \
                 before `initialize`, which only `import_cluster` replicates"
            );
        }
        self.result = Some(result);
    }

    /// The responsive members whose digest, or in step 3 whose acknowledgement, is outstanding.
    fn awaited(&self, now: Instant) -> impl Iterator<Item = &Member> {
        let is_outstanding = |id: C::NodeId, member: &Member| match &self.result {
            None => member.status == DigestStatus::Pending,
            Some(result) => member.status != DigestStatus::Recorded && self.verdict(result, id).is_some(),
        };
        let responsive =
            self.members.iter().filter(move |(_, member)| now < member.last_response + self.silence_max);
        responsive.filter(move |(id, member)| is_outstanding(**id, member)).map(|(_, member)| member)
    }

    pub(super) fn is_concluded(&self) -> bool {
        self.result.is_some()
    }

    pub(super) fn into_result(self) -> Option<Comparison<C>> {
        self.result
    }

    pub(super) fn is_done(&self, now: Instant) -> bool {
        self.is_concluded() && self.awaited(now).next().is_none()
    }

    /// Whether the leader's own state machine has no digests.
    pub(super) fn is_unsupported(&self) -> bool {
        self.members.get(&self.id).is_some_and(|own| own.status == DigestStatus::Unsupported)
    }

    /// The result so far.
    pub(super) fn comparison(&self, now: Instant) -> Comparison<C> {
        if let Some(result) = &self.result {
            return result.clone();
        }
        let own = self.members.get(&self.id).map(|own| &own.status);
        let done = |status: &DigestStatus| if let DigestStatus::Done(it) = status { Some(*it) } else { None };
        let model = own.into_iter().chain(self.members.values().map(|member| &member.status)).find_map(done);
        let digest = |member: &Member| match (&member.status, member.schema) {
            (_, None) if self.first_attempt <= now => Err(NoDigest::Unreachable),
            (status @ DigestStatus::Done(_), Some(newest))
                if newest != C::SCHEMA.newest() && own != Some(status) =>
            {
                Err(NoDigest::OtherSchema { newest })
            }
            (DigestStatus::Done(digest), _)
                if model.is_some_and(|it| it != *digest && !it.layouts.is_comparable(&digest.layouts)) =>
            {
                Err(NoDigest::OtherTypes)
            }
            (DigestStatus::Done(digest), _) => Ok(*digest),
            (DigestStatus::Missed, _) => Err(NoDigest::Missed),
            (DigestStatus::Unsupported, _) => Err(NoDigest::Unsupported),
            (DigestStatus::Failed(error), _) => Err(NoDigest::Failed(error.clone())),
            _ if member.last_response + self.silence_max <= now => Err(NoDigest::Unreachable),
            (DigestStatus::Pending | DigestStatus::Recorded, _) => Err(NoDigest::TimedOut),
        };
        let digests = inserted(self.members.iter().map(|(id, member)| (*id, digest(member))));
        Comparison::new(self.index, digests, &self.membership)
    }

    /// What member `id` learns of the `result`, if that shows anything of its state.
    fn verdict(&self, result: &Comparison<C>, id: C::NodeId) -> Option<Compare> {
        let (number, has_diverged) = (self.number, result.verdict(id)?);
        if let Some(majority) = result.majority {
            // A sole voter always agrees with itself.
            let is_seconded = 1 < result.digests.values().flatten().filter(|it| **it == majority).count();
            return (is_seconded || !self.has_verdict).then_some(Compare::Verdict { number, has_diverged });
        }
        // A state that is known to differ disputes no other, and a leader with such a state is not the one to
        // serve on.
        let trusted =
            result.digests.iter().filter(|(id, _)| !self.diverged.contains(id)).flat_map(|(_, it)| it);
        let is_disputed = trusted.clone().zip(trusted.skip(1)).any(|(one, next)| one != next);
        (is_disputed && !self.diverged.contains(&self.id)).then_some(Compare::NoMajority { number })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::testing::{U64, start};
    use crate::types::compare::StateDigest;

    fn done(bits: u128) -> DigestStatus {
        DigestStatus::Done(StateDigest::from_bits(bits))
    }

    /// Nodes 1 to 3 vote, and `responsive` have responded to the first poll.
    fn coordinator(now: Instant, responsive: &[u64]) -> Coordinator<U64> {
        let membership = Membership::of_voters([(1, ()), (2, ()), (3, ())].into());
        let mut coordinator =
            Coordinator::new(now, 1, &membership, &Config::default().validate().unwrap(), 0);
        for id in responsive {
            assert_eq!(coordinator.on_status(now, *id, 0, 1, DigestStatus::Pending), None);
        }
        coordinator
    }

    fn sent(coordinator: &mut Coordinator<U64>, now: Instant, last: Index) -> Vec<(u64, Compare)> {
        let mut out = Vec::new();
        coordinator.advance(now, last, &mut out);
        let new = |(id, body)| {
            if let Body::Compare(message) = body
                && *message != Compare::Poll
            {
                Some((id, *message))
            } else {
                None
            }
        };
        out.into_iter().filter_map(new).collect()
    }

    #[test]
    fn unresponsive_member_gets_only_polls() {
        let (now, mut receivers) = (start(), Vec::new());
        let mut coordinator = coordinator(now, &[1, 2]);
        for second in 0..10 {
            let now = now + Duration::from_secs(second);
            receivers.extend(sent(&mut coordinator, now, 7).into_iter().map(|(id, _)| id));
            for id in [1, 2] {
                coordinator.on_status(now, id, coordinator.number, 1, done(5));
            }
        }
        assert_eq!(receivers, [1, 2, 1, 2], "a request and a verdict each");
        assert_eq!(coordinator.comparison(now).digests[&3], Err(NoDigest::Unreachable));
    }

    #[test]
    fn short_timeout_reports_no_member_as_unreachable() {
        let now = start();
        let digests = coordinator(now, &[]).comparison(now + Duration::from_millis(1)).digests;
        assert!(digests.values().all(|digest| *digest == Err(NoDigest::TimedOut)), "{digests:?}");
    }

    #[test]
    fn missed_index_is_retried_without_mixing_attempts() {
        let now = start();
        let mut coordinator = coordinator(now, &[1, 2, 3]);
        for number in 1..=u64::from(ATTEMPTS_MAX) {
            let request = Compare::Request { number, index: 10 * number };
            assert_eq!(sent(&mut coordinator, now, 10 * number), [1, 2, 3].map(|id| (id, request.clone())));
            assert_eq!(coordinator.on_status(now, 2, number - 1, 1, done(99)), Some(request));
            coordinator.on_status(now, 1, number, 1, done(number.into()));
            coordinator.on_status(now, 2, number, 1, done(number.into()));
            coordinator.on_status(now, 3, number, 1, DigestStatus::Missed);
        }
        assert_eq!(sent(&mut coordinator, now, 99).len(), 2, "two verdicts");
        let result = coordinator.comparison(now);
        assert_eq!((result.index, &result.digests[&3]), (50, &Err(NoDigest::Missed)));
        assert!(result.diverged().is_empty() && !result.is_consistent());
    }

    #[test]
    fn digest_of_other_schema_counts_only_if_equal_to_leaders() {
        let now = start();
        let mut coordinator = coordinator(now, &[1, 2, 3]);
        sent(&mut coordinator, now, 7);
        for (id, schema, digest) in [(1, 1, 5), (2, 2, 5), (3, 2, 6)] {
            coordinator.on_status(now, id, 1, schema, done(digest));
        }
        let result = coordinator.comparison(now);
        assert_eq!(result.majority, Some(StateDigest::from_bits(5)));
        assert_eq!(result.digests[&3], Err(NoDigest::OtherSchema { newest: 2 }));
    }
}
