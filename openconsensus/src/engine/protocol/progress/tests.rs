//! Tests of flow control.

use super::*;
use crate::testing::start;

const RETRY_MS: u64 = 30;

fn replicating(matched: Index) -> Progress {
    let mut progress = Progress::new(matched, matched);
    progress.on_matched(matched, 0);
    progress
}

#[test]
fn probe_allows_one_append_and_is_always_overdue() {
    let (now, config) = (start(), ValidConfig::default());
    let mut progress = Progress::new(10, 10);
    assert_eq!((progress.matched(), progress.next()), (0, 11));
    assert!(progress.window_bytes(now, &config).is_some());
    progress.on_sent(10, 0, 1);
    assert!(progress.window_bytes(now, &config).is_none());
    assert!(progress.is_overdue() && progress.is_overdue());
    assert!(progress.window_bytes(now, &config).is_none());
}

#[test]
fn stale_responses_do_not_regress_progress() {
    let now = start();
    let mut progress = replicating(5);
    progress.on_sent(8, 100, 1);
    progress.on_matched(8, 0);
    progress.on_matched(5, 0);
    assert_eq!((progress.matched(), progress.next()), (8, 9));
    assert!(!progress.on_conflict(now, 8, RETRY_MS) && !progress.on_conflict(now, 3, RETRY_MS));
    progress.probe_from(2);
    assert_eq!(progress.next(), 9);
    progress.probe_from(12);
    assert!(progress.on_conflict(now, 11, RETRY_MS));
    assert!(!progress.on_conflict(now, 10, RETRY_MS), "the probe was for another index");
}

#[test]
fn one_loss_causes_one_resend_after_a_small_probe() {
    let (now, mut progress) = (start(), replicating(5));
    (6..=9).for_each(|last| progress.on_sent(last, 100, 1));
    assert!(progress.on_conflict(now, 7, RETRY_MS));
    progress.probe_from(7);
    assert_eq!(progress.window_bytes(now, &ValidConfig::default()), Some(PROBE_BYTES_MAX));
    progress.on_matched(6, 0);
    progress.on_sent(9, 300, 1);
    assert!(!progress.on_conflict(now, 8, RETRY_MS), "that append followed the lost one");
    assert!(progress.on_conflict(now, 9, RETRY_MS), "the resend may be lost too");
}

#[test]
fn window_limits_appends_and_bytes() {
    let tuning = crate::Tuning {
        inflight_appends_max: 2,
        append_bytes_max: 1024,
        inflight_bytes_max: 3000,
        ..crate::Tuning::default()
    };
    let limits = crate::Config { tuning, ..crate::Config::default() };
    let (now, config) = (start(), limits.validate().unwrap());
    let mut progress = replicating(0);
    progress.on_sent(1, 1000, 1);
    assert_eq!(progress.window_bytes(now, &config), Some(1024));
    progress.on_sent(2, 1000, 1);
    assert_eq!(progress.window_bytes(now, &config), None);
    progress.on_matched(1, 0);
    assert_eq!(progress.window_bytes(now, &config), Some(1024));
    progress.on_sent(3, 2500, 1);
    progress.on_matched(2, 0);
    assert_eq!(progress.window_bytes(now, &config), Some(500));
}

#[test]
fn window_reopens_gradually_after_rejection() {
    let (now, config) = (start(), ValidConfig::default());
    let mut progress = replicating(0);
    (1..=5).for_each(|last| progress.on_sent(last, 10, 1));
    assert!(progress.on_conflict(now, 3, RETRY_MS));
    progress.probe();
    let (mut sizes, mut last) = (Vec::new(), 0);
    for _ in 0..4 {
        while progress.window_bytes(now, &config).is_some() {
            last += 1;
            progress.on_sent(last, 10, 1);
        }
        sizes.push(progress.inflight_appends());
        progress.on_matched(last, 0);
    }
    assert_eq!(sizes, [1, 2, 4, 8]);
}

/// If the same entries are lost each time, say because they are too large, the first retry is immediate.
/// Later ones back off, up to half a second.
#[test]
fn repeated_loss_backs_off() {
    let (start, config) = (start(), ValidConfig::default());
    let at = |ms| start + millis(ms);
    let mut progress = replicating(0);
    let mut sent = Vec::new();
    for ms in (0..2_000).step_by(10) {
        if progress.window_bytes(at(ms), &config).is_some() {
            sent.push(ms);
            progress.on_sent(7, 10, 1);
            assert!(progress.on_conflict(at(ms), 7, RETRY_MS));
            progress.probe();
            progress.on_sent(0, 0, 1);
            progress.on_matched(0, 0);
        }
    }
    assert_eq!(sent, [0, 10, 40, 100, 220, 460, 940, 1420, 1900]);
}

#[test]
fn append_is_overdue_after_a_full_heartbeat_interval() {
    let mut progress = replicating(0);
    assert!(!progress.is_overdue());
    progress.on_sent(3, 10, 4);
    assert!(!progress.is_overdue() && progress.is_overdue());
    progress.on_sent(4, 10, 5);
    progress.on_matched(3, 0);
    assert!(!progress.is_overdue());
}

#[test]
fn only_first_transmissions_prove_liveness() {
    let mut progress = replicating(5);
    progress.on_sent(6, 10, 3);
    progress.on_sent(7, 10, 4);
    assert_eq!([6, 6].map(|last| progress.on_matched(last, 0).acked_in_round), [Some(3), None]);
    // The entry is resent after the peer was reported unreachable, so the acknowledgement may be for the
    // first copy.
    progress.probe();
    progress.on_sent(7, 10, 9);
    assert_eq!(progress.on_matched(7, 0).acked_in_round, None);
    // An acknowledgement of inherited entries may predate this leader. A probe proves as much as any other
    // append.
    let mut inherited = Progress::new(10, 10);
    inherited.on_sent(12, 10, 3);
    assert_eq!([10, 12].map(|last| inherited.on_matched(last, 0).acked_in_round), [None, None]);
    let mut added = Progress::new(20, 10);
    added.on_sent(20, 10, 5);
    assert_eq!(added.on_matched(20, 0).acked_in_round, Some(5));
}

#[test]
fn ack_within_the_log_cancels_snapshot() {
    let mut progress = Progress::new(50, 50);
    progress.snapshot(SnapshotId(7), 40);
    assert_eq!(progress.on_matched(10, 30).obsolete, None);
    assert_eq!(progress.name(), ProgressName::Snapshot);
    assert_eq!(progress.on_matched(31, 30).obsolete, Some(SnapshotId(7)));
    assert_eq!((progress.name(), progress.next()), (ProgressName::Replicate, 32));
}
