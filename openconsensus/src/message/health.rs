//! A follower's health report.
//!
//! It travels as a [`Body::ReadResponse`] with an id that no read has. Earlier releases ignore that, and every existing transport
//! carries it. A new variant of `Body` would fail in a transport that converts messages to a format of its own.
//!
//! The `index` is the applied index, and `read` holds the remainder:
//!
//! | bits | content |
//! | --- | --- |
//! | 63, 62 | `0b10`. The id of a read has 63 bits, and the comparison poll has all bits set |
//! | 61 to 40 | zero; the receiver ignores them |
//! | 39 to 32 | the fault, as its position in `FAULTS` plus 1, or 0 |
//! | 31 to 0 | the apply delay in milliseconds |

use crate::health::{HealthFault, NodeHealth};
use crate::types::TypeConfig;

use super::Body;

const MARK: u64 = 0b10;
const MARK_SHIFT: u32 = 62;
const FAULT_SHIFT: u32 = 32;

/// The faults that a node can detect in itself. The order is part of the wire format.
const FAULTS: [HealthFault; 6] = [
    HealthFault::DiskStalled,
    HealthFault::DiskSlow,
    HealthFault::ApplyStalled,
    HealthFault::ApplySlow,
    HealthFault::SnapshotFailing,
    HealthFault::CommitSlow,
];

impl<C: TypeConfig> Body<C> {
    pub(crate) fn report(health: NodeHealth) -> Self {
        let fault = FAULTS.iter().position(|fault| Some(*fault) == health.fault).map_or(0, |at| at + 1);
        let delay_ms = health.apply_delay_ms.min(u32::MAX.into());
        let read = MARK << MARK_SHIFT | (fault as u64) << FAULT_SHIFT | delay_ms;
        Self::ReadResponse { read, index: health.applied.unwrap_or(0) }
    }

    /// The sender's health, if this is a follower's report to its leader. Reports have the form of a
    /// [`ReadResponse`](Self::ReadResponse), so transports need not know of them.
    #[inline]
    pub fn health_report(&self) -> Option<NodeHealth> {
        let Self::ReadResponse { read, index } = *self else { return None };
        (read >> MARK_SHIFT == MARK).then(|| {
            let fault = usize::from((read >> FAULT_SHIFT) as u8).checked_sub(1);
            NodeHealth {
                applied: Some(index),
                apply_delay_ms: (read as u32).into(),
                fault: fault.and_then(|at| FAULTS.get(at)).copied(),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::U64;

    fn decode(read: u64) -> Option<NodeHealth> {
        Body::<U64>::ReadResponse { read, index: 7 }.health_report()
    }

    #[test]
    fn report_format_is_stable() {
        let health =
            NodeHealth { applied: Some(7), apply_delay_ms: 0x1234, fault: Some(HealthFault::ApplyStalled) };
        let body = Body::<U64>::report(health);
        assert!(matches!(body, Body::ReadResponse { read: 0x8000_0003_0000_1234, index: 7 }), "{body:?}");
        assert_eq!(body.health_report(), Some(health));
    }

    #[test]
    fn long_delay_saturates_and_leaves_the_fault_intact() {
        for fault in FAULTS.map(Some).into_iter().chain([None]) {
            let health = NodeHealth { applied: Some(1), apply_delay_ms: u64::MAX, fault };
            let expected = NodeHealth { apply_delay_ms: u32::MAX.into(), ..health };
            assert_eq!(Body::<U64>::report(health).health_report(), Some(expected));
        }
    }

    #[test]
    fn reads_and_comparison_polls_are_not_reports() {
        assert_eq!(decode(u64::MAX >> 1), None);
        assert_eq!(Body::<U64>::COMPARISON_POLL.health_report(), None);
    }

    #[test]
    fn unknown_fault_and_reserved_bits_are_ignored() {
        let expected = NodeHealth { applied: Some(7), apply_delay_ms: 5, fault: None };
        assert_eq!(decode(0xBFFF_FF63_0000_0005), Some(expected));
    }
}
