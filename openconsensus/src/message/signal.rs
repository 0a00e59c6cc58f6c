//! Messages that travel as another [`Body`], with an id that no request has.
//!
//! A transport that converts messages to a format of its own has no case for a new variant, and earlier releases ignore or tolerate these
//! ids. Only this module knows them. Ordinary ids count up from 63 random bits, so they lack the `TOP` bit, and are not 0.
//!
//! Two ordinary requests need no such id, because their direction tells them apart. From a leader to its follower, a `TransferRequest` is an
//! invitation to a trial election, and a `ReadRequest` asks for the commit index of an earlier leader. Earlier releases ignore both.
//!
//! The `index` of a health report is the applied index, and its `read` holds the remainder:
//!
//! | bits | content |
//! | --- | --- |
//! | 63, 62 | `0b10` |
//! | 61 to 40 | from a witness or leader, the number of applied entries that it keeps plus 1, saturating; otherwise 0 |
//! | 39 to 32 | the fault, as its position in `FAULTS` plus 1, and plus 64 if its clock is ahead; else 255 if its clock is ahead, 254 if its elections are paused, or 0 |
//! | 31 to 0 | the apply delay in milliseconds |
//!
//! A speed is three times in seconds, each as the 31 bits of an `f32` without its sign. The `index` is the
//! time per entry, with bit 31 set if the sender's elections are paused. Release 0.1.5 ignores that bit.
//! The `read` has `0b11`, the time of an fsync, and the time of a call of `apply`.

use crate::error::ChangeMembershipError;
use crate::health::{HealthFault, NodeHealth};
use crate::types::{Index, Introduction, LogId, TypeConfig};

use super::{Body, TransferAnswer, VoteKind};

const TOP: u64 = 1 << 63;
const RETAINED_SHIFT: u32 = 40;
const RETAINED_MAX: u64 = (1 << 22) - 1;
const FAULT_SHIFT: u32 = 32;
/// Earlier releases take an unknown fault for none.
const CLOCK_AHEAD: u8 = u8::MAX;
const ELECTIONS_PAUSED: u8 = u8::MAX - 1;
/// Added to a fault, if the clock is ahead too.
const AND_CLOCK_AHEAD: u8 = 64;
const SPEED: u64 = 0b11 << 62;
const SPEED_REQUEST: u64 = u64::MAX - 1;
/// The first ids of [`Signal::Retired`]. They must not be used again.
const RETIRED_READS: u64 = SPEED_REQUEST - 3;
const RETIRED_CHANGES: u64 = u64::MAX << u16::BITS;
const TIME_BITS: u32 = 31;
const TIME_MASK: u64 = (1 << TIME_BITS) - 1;
const PAUSED: u64 = 1 << TIME_BITS;

/// The faults that a report can carry. The order is part of the wire format.
const FAULTS: [HealthFault; 8] = [
    HealthFault::DiskStalled,
    HealthFault::DiskSlow,
    HealthFault::ApplyStalled,
    HealthFault::ApplySlow,
    HealthFault::SnapshotFailing,
    HealthFault::CommitSlow,
    HealthFault::DiskFull,
    HealthFault::Diverged,
];

#[derive(Clone, Debug)]
pub(crate) enum Signal<C: TypeConfig> {
    /// A follower's health. A leader sends its own to all voters while it keeps entries for a lagging member.
    /// Earlier releases ignore what they do not know of that.
    Report(Report),
    /// A node whose store calls are long asks a peer for its `Speed`. It may need the fixed time of a call of
    /// `apply`, which the peer then measures.
    SpeedRequest {
        needs_fixed_time: bool,
    },
    Speed(Speed),
    /// One of the four messages with which release 0.1.5 times its links. It needs no response.
    Retired,
    /// The leader asks a member for its [`Compare::Status`](super::Compare::Status).
    ComparisonPoll,
    /// The leader has begun or aborted a transfer, or a follower acknowledges the former.
    TransferNotice(TransferAnswer<C>),
    /// Why the leader has rejected the forwarded write `number`. `WriteAnswer` is exhaustive, and cannot say so.
    WriteRejected {
        number: u64,
        error: Box<ChangeMembershipError<C>>,
    },
    /// No membership up to the committed entry `last` has included the recipient.
    AdditionDiscarded {
        last: LogId,
    },
    /// An identity request that also asks for support of witnesses and zones. A node with support sends an ordinary response.
    SupportProbe {
        id: u64,
    },
    /// The response of an earlier release to that probe.
    SupportLacking {
        id: u64,
        who: Introduction,
    },
    /// A follower tests its reach. The recipient handles this as a pre-vote.
    TrialVote {
        id: u64,
        last: LogId,
    },
    TrialVoteResponse {
        id: u64,
    },
    /// A follower has passed a trial election, and asks for leadership: as the `preferred` voter, or because the leader invited it.
    Claim {
        id: u64,
        preferred: Option<C::NodeId>,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Report {
    pub(crate) health: NodeHealth,
    /// On a witness or leader, its log keeps at least the entries after this one.
    pub(crate) purged: Option<Index>,
    /// Its wall clock is ahead of its leader's log time.
    pub(crate) is_clock_ahead: bool,
    /// Its elections are paused. A fault or a clock that is ahead hides this from the recipient.
    pub(crate) has_paused_elections: bool,
}

/// How many seconds a node's stores take.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Speed {
    /// For a log write.
    pub(crate) fsync: f32,
    /// For each call of `apply`, and further for each entry.
    pub(crate) call: f32,
    pub(crate) entry: f32,
    /// The operator does not want it to lead, however fast it is.
    pub(crate) has_paused_elections: bool,
}

impl<C: TypeConfig> Signal<C> {
    /// The signal that `body` carries, if any.
    #[inline(always)]
    pub(crate) fn of(body: &Body<C>) -> Option<Self> {
        let is_replication =
            matches!(body, Body::Append { .. } | Body::AppendResponse { .. } | Body::Commit { .. });
        if is_replication { None } else { Self::decode(body) }
    }

    #[inline(never)]
    fn decode(body: &Body<C>) -> Option<Self> {
        Some(match *body {
            Body::ReadResponse { read: u64::MAX, .. } => Self::ComparisonPoll,
            Body::ReadResponse { read: SPEED_REQUEST, index } => {
                Self::SpeedRequest { needs_fixed_time: index != 0 }
            }
            Body::ReadResponse { read: RETIRED_READS.., .. }
            | Body::ChangeResponse { number: RETIRED_CHANGES.., .. } => Self::Retired,
            Body::ReadResponse { read: read @ SPEED.., index } => {
                let [fsync, call, entry] =
                    [read >> TIME_BITS, read, index].map(|bits| f32::from_bits((bits & TIME_MASK) as u32));
                Self::Speed(Speed { fsync, call, entry, has_paused_elections: index & PAUSED != 0 })
            }
            Body::ReadResponse { read, index } if Report::is_in(read) => {
                Self::Report(Report::decode(read, index))
            }
            Body::TransferResponse { transfer: 0, ref answer } => Self::TransferNotice(answer.clone()),
            Body::ChangeResponse { number: number @ TOP.., answer: Err(ref error) } => {
                Self::WriteRejected { number: number - TOP, error: error.clone() }
            }
            Body::Removed { campaign: u64::MAX, membership } => Self::AdditionDiscarded { last: membership },
            Body::IdentityRequest { question: id @ TOP.. } => Self::SupportProbe { id: id - TOP },
            Body::IdentityResponse { question: id @ TOP.., who } => {
                Self::SupportLacking { id: id - TOP, who }
            }
            Body::VoteRequest { campaign: id @ TOP.., last, .. } => Self::TrialVote { id: id - TOP, last },
            Body::VoteResponse { campaign: id @ TOP.., .. } => Self::TrialVoteResponse { id: id - TOP },
            Body::TransferRequest { transfer: id @ TOP.., target } => {
                Self::Claim { id: id - TOP, preferred: target }
            }
            _ => return None,
        })
    }
}

impl<C: TypeConfig> From<Signal<C>> for Body<C> {
    fn from(signal: Signal<C>) -> Self {
        let kind = VoteKind::Pre;
        match signal {
            Signal::Report(report) => Self::ReadResponse { read: report.encode(), index: report.applied() },
            Signal::SpeedRequest { needs_fixed_time } => {
                Self::ReadResponse { read: SPEED_REQUEST, index: needs_fixed_time.into() }
            }
            Signal::Speed(Speed { fsync, call, entry, has_paused_elections }) => {
                let [fsync, call, entry] =
                    [fsync, call, entry].map(|time| u64::from(time.to_bits()) & TIME_MASK);
                let index = if has_paused_elections { entry | PAUSED } else { entry };
                Self::ReadResponse { read: SPEED | fsync << TIME_BITS | call, index }
            }
            Signal::Retired => Self::ReadResponse { read: RETIRED_READS, index: 0 },
            Signal::ComparisonPoll => Self::ReadResponse { read: u64::MAX, index: 0 },
            Signal::TransferNotice(answer) => Self::TransferResponse { transfer: 0, answer },
            Signal::WriteRejected { number, error } => {
                Self::ChangeResponse { number: number | TOP, answer: Err(error) }
            }
            Signal::AdditionDiscarded { last } => Self::Removed { campaign: u64::MAX, membership: last },
            Signal::SupportProbe { id } => Self::IdentityRequest { question: id | TOP },
            Signal::SupportLacking { id, who } => Self::IdentityResponse { question: id | TOP, who },
            Signal::TrialVote { id, last } => Self::VoteRequest { kind, campaign: id | TOP, last },
            Signal::TrialVoteResponse { id } => {
                Self::VoteResponse { kind, campaign: id | TOP, granted: false }
            }
            Signal::Claim { id, preferred } => {
                Self::TransferRequest { transfer: id | TOP, target: preferred }
            }
        }
    }
}

impl Report {
    #[inline]
    fn is_in(read: u64) -> bool {
        read >> 62 == TOP >> 62
    }

    fn applied(self) -> Index {
        self.health.applied.unwrap_or(0)
    }

    fn encode(self) -> u64 {
        let retained = self.purged.map_or(0, |purged| (self.applied() - purged + 1).min(RETAINED_MAX));
        // Every release passes over a successor with this fault.
        let own = match self.health.fault {
            Some(HealthFault::SnapshotStalled) => Some(HealthFault::SnapshotFailing),
            own => own,
        };
        let fault = FAULTS.iter().position(|fault| Some(*fault) == own).map_or(0, |at| at + 1);
        let fault = match (self.is_clock_ahead, fault) {
            (false, _) => fault,
            (true, 0) => CLOCK_AHEAD.into(),
            (true, _) => fault + usize::from(AND_CLOCK_AHEAD),
        };
        let fault = if fault == 0 && self.has_paused_elections { ELECTIONS_PAUSED.into() } else { fault };
        let delay_ms = self.health.apply_delay_ms.min(u32::MAX.into());
        TOP | retained << RETAINED_SHIFT | (fault as u64) << FAULT_SHIFT | delay_ms
    }

    fn decode(bits: u64, applied: Index) -> Self {
        let code = (bits >> FAULT_SHIFT) as u8;
        let has_both = (1..=FAULTS.len()).contains(&code.wrapping_sub(AND_CLOCK_AHEAD).into());
        let position = if has_both { code - AND_CLOCK_AHEAD } else { code };
        let fault = usize::from(position).checked_sub(1).and_then(|at| FAULTS.get(at));
        let retained = (bits >> RETAINED_SHIFT & RETAINED_MAX).checked_sub(1);
        Self {
            health: NodeHealth {
                applied: Some(applied),
                apply_delay_ms: (bits as u32).into(),
                fault: fault.copied(),
            },
            purged: retained.and_then(|retained| applied.checked_sub(retained)),
            is_clock_ahead: code == CLOCK_AHEAD || has_both,
            has_paused_elections: code == ELECTIONS_PAUSED,
        }
    }
}

impl<C: TypeConfig> Body<C> {
    /// The sender's health, if this is a report, as from a follower to its leader. Reports have the form of a
    /// [`ReadResponse`](Self::ReadResponse), so transports need not know of them.
    #[inline]
    pub fn health_report(&self) -> Option<NodeHealth> {
        match *self {
            Self::ReadResponse { read, index } if Report::is_in(read) => {
                Some(Report::decode(read, index).health)
            }
            _ => None,
        }
    }

    /// Whether it is a health report, or belongs to a comparison of speeds.
    #[inline]
    pub(crate) fn is_about_health(&self) -> bool {
        matches!(self, Self::ReadResponse { read: TOP..=SPEED_REQUEST, .. })
    }

    /// Whether it belongs to a replica comparison, which the driver handles.
    #[inline]
    pub(crate) fn is_comparison(&self) -> bool {
        matches!(self, Self::Compare(_) | Self::ReadResponse { read: u64::MAX, .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::U64;
    use crate::types::{ClusterId, StoreId};

    fn report(
        applied: Index,
        apply_delay_ms: u64,
        fault: Option<HealthFault>,
        purged: Option<Index>,
    ) -> Report {
        let health = NodeHealth { applied: Some(applied), apply_delay_ms, fault };
        Report { health, purged, ..Report::default() }
    }

    #[test]
    fn each_signal_has_a_stable_form_and_is_recognized() {
        const ID: u64 = 0x8000_0000_0000_0005;
        let (last, kind, answer) = (LogId::new(1, 2), VoteKind::Pre, TransferAnswer::Begun { target: 3 });
        let error = Box::new(ChangeMembershipError::Empty);
        let who = Introduction { store: StoreId::NONE, cluster: ClusterId::NONE, is_founding: false };
        let rows: [(Signal<U64>, Body<U64>); 18] = [
            (
                Signal::SpeedRequest { needs_fixed_time: true },
                Body::ReadResponse { read: 0xFFFF_FFFF_FFFF_FFFE, index: 1 },
            ),
            (
                Signal::Speed(Speed { fsync: 2.0, call: 1.0, entry: 0.5, has_paused_elections: true }),
                Body::ReadResponse { read: 0xE000_0000_3F80_0000, index: 0xBF00_0000 },
            ),
            (
                Signal::Speed(Speed { fsync: 2.0, call: 1.0, entry: 0.5, has_paused_elections: false }),
                Body::ReadResponse { read: 0xE000_0000_3F80_0000, index: 0x3F00_0000 },
            ),
            (
                Signal::Report(report(7, 0x1234, Some(HealthFault::ApplyStalled), None)),
                Body::ReadResponse { read: 0x8000_0003_0000_1234, index: 7 },
            ),
            (
                Signal::Report(report(7, 0, Some(HealthFault::DiskFull), Some(3))),
                Body::ReadResponse { read: 0x8000_0507_0000_0000, index: 7 },
            ),
            (
                Signal::Report(Report { is_clock_ahead: true, ..report(7, 0, None, None) }),
                Body::ReadResponse { read: 0x8000_00FF_0000_0000, index: 7 },
            ),
            (
                Signal::Report(Report {
                    is_clock_ahead: true,
                    ..report(7, 0, Some(HealthFault::DiskFull), None)
                }),
                Body::ReadResponse { read: 0x8000_0047_0000_0000, index: 7 },
            ),
            (
                Signal::Report(Report { has_paused_elections: true, ..report(7, 0, None, None) }),
                Body::ReadResponse { read: 0x8000_00FE_0000_0000, index: 7 },
            ),
            (Signal::ComparisonPoll, Body::ReadResponse { read: u64::MAX, index: 0 }),
            (Signal::TransferNotice(answer.clone()), Body::TransferResponse { transfer: 0, answer }),
            (
                Signal::WriteRejected { number: 5, error: error.clone() },
                Body::ChangeResponse { number: ID, answer: Err(error) },
            ),
            (Signal::AdditionDiscarded { last }, Body::Removed { campaign: u64::MAX, membership: last }),
            (Signal::SupportProbe { id: 5 }, Body::IdentityRequest { question: ID }),
            (Signal::SupportLacking { id: 5, who }, Body::IdentityResponse { question: ID, who }),
            (Signal::TrialVote { id: 5, last }, Body::VoteRequest { kind, campaign: ID, last }),
            (Signal::TrialVoteResponse { id: 5 }, Body::VoteResponse { kind, campaign: ID, granted: false }),
            (
                Signal::Claim { id: 5, preferred: Some(3) },
                Body::TransferRequest { transfer: ID, target: Some(3) },
            ),
            (Signal::Claim { id: 5, preferred: None }, Body::TransferRequest { transfer: ID, target: None }),
        ];
        for (signal, body) in rows {
            assert_eq!(format!("{:?}", Signal::of(&body)), format!("{:?}", Some(&signal)));
            assert_eq!(format!("{:?}", Body::from(signal)), format!("{body:?}"));
        }
        assert!(Signal::of(&Body::<U64>::ReadResponse { read: TOP - 1, index: 7 }).is_none());
    }

    #[test]
    fn link_timings_of_an_earlier_release_are_taken_for_no_other_signal() {
        let answer = Err(Box::new(ChangeMembershipError::Empty));
        let ping = Body::<U64>::ChangeResponse { number: 0xFFFF_FFFF_FFFF_0005, answer };
        let others = [2, 3, 4].map(|offset| Body::ReadResponse { read: u64::MAX - offset, index: 5 });
        for body in others.into_iter().chain([ping]) {
            assert!(matches!(Signal::of(&body), Some(Signal::Retired)), "{body:?}");
        }
    }

    #[test]
    fn large_values_saturate_and_leave_the_fault_intact() {
        for fault in FAULTS.map(Some).into_iter().chain([None]) {
            let sent = report(1 << 30, u64::MAX, fault, Some(0));
            let expected = report(1 << 30, u32::MAX.into(), fault, Some((1 << 30) - RETAINED_MAX + 1));
            assert_eq!(Report::decode(sent.encode(), 1 << 30), expected);
        }
    }

    #[test]
    fn unknown_fault_and_impossible_retention_are_ignored() {
        assert_eq!(Report::decode(0xBFFF_FF63_0000_0005, 7), report(7, 5, None, None));
    }
}
