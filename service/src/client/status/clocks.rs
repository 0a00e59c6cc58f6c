//! Compares the wall clocks of the members and of this client.
//!
//! Log time cannot replace that: a leader sets it from its own clock, and an idle cluster does not tell a
//! restarted node.

use super::report::ClusterStatus;
use crate::metrics::clock::{SKEW_MS_MAX, describe_offset};
use crate::proto::Fault;

/// How far a clock that read `clock_ms` during a call is at least ahead of the caller's, which read `sent_ms`
/// and `received_ms`.
pub(super) fn offset_ms(clock_ms: u64, sent_ms: u64, received_ms: u64) -> i64 {
    clock_ms.wrapping_sub(clock_ms.max(sent_ms).min(received_ms)).cast_signed()
}

impl ClusterStatus {
    /// Adds a fault to each member whose clock differs from the median.
    pub(super) fn add_clock_faults(&mut self) {
        let median = self.median_offset_ms();
        for one in &mut self.members {
            if let Some(offset) = one.clock_offset_ms
                && SKEW_MS_MAX < offset.abs_diff(median)
            {
                let offset = describe_offset(offset.saturating_sub(median));
                one.details.faults.push(Fault {
                    name: "clock_skewed".into(),
                    cause: format!("its clock is {offset} the median of the members and this client"),
                    remedy: "check the time synchronization of the machines, because leases depend on it"
                        .into(),
                });
            }
        }
    }

    /// A warning if this client's clock differs from the median. All members may be wrong together.
    pub(super) fn client_clock(&self) -> Option<String> {
        let median = self.median_offset_ms();
        (SKEW_MS_MAX < median.unsigned_abs()).then(|| {
            let offset = describe_offset(median);
            format!(
                "the clocks of the members are {offset} this client's: check the time synchronization of both"
            )
        })
    }

    /// A note if a clock that was ahead has set the log time, which never goes back.
    pub(super) fn log_time(&self) -> Option<String> {
        let skew = self.leading()?.details.clock_skew_ms?;
        (skew < 0 && SKEW_MS_MAX < skew.unsigned_abs()).then(|| {
            let offset = describe_offset(skew.saturating_neg());
            format!("log time is {offset} the leader's clock; if that clock is right, this needs no action")
        })
    }

    /// The median of all clocks, relative to this client's. That decides a tie.
    fn median_offset_ms(&self) -> i64 {
        let mut offsets: Vec<_> =
            self.members.iter().filter_map(|one| one.clock_offset_ms).chain([0]).collect();
        offsets.sort_unstable();
        0.clamp(offsets[(offsets.len() - 1) / 2], offsets[offsets.len() / 2])
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::MemberStatus;
    use super::*;
    use crate::proto::Member;

    const HOURS: i64 = 8 * 3_600_000;

    #[test]
    fn latency_is_no_offset() {
        assert_eq!([7, 10, 15, 20, 24].map(|clock| offset_ms(clock, 10, 20)), [-3, 0, 0, 0, 4]);
    }

    #[test]
    fn clock_that_differs_from_the_median_is_blamed() {
        for (offsets, expected) in [
            (&[0, 900, -900][..], None),
            (&[HOURS, 0, 0], Some("node 1 is unhealthy: its clock is 8.0 h later than")),
            (&[0, -HOURS, 0], Some("node 2 is unhealthy: its clock is 8.0 h earlier than")),
            (&[-HOURS], Some("node 1 is unhealthy: its clock is 8.0 h earlier than")),
            (&[HOURS, HOURS, HOURS], Some("the clocks of the members are 8.0 h later than this client's")),
        ] {
            let members = (1..).zip(offsets).map(|(id, offset)| MemberStatus {
                clock_offset_ms: Some(*offset),
                ..MemberStatus::new(Member { id, ..Member::default() }, None)
            });
            let mut report = ClusterStatus::new(members.collect());
            report.add_clock_faults();
            let remarks = report.remarks();
            let about_clocks: Vec<_> = remarks.iter().filter(|text| text.contains("clock")).collect();
            assert_eq!(about_clocks.len(), usize::from(expected.is_some()), "{remarks:?}");
            assert!(expected.is_none_or(|start| about_clocks[0].starts_with(start)), "{remarks:?}");
        }
    }
}
