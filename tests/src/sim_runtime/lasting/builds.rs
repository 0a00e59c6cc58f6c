//! A member needs a snapshot on demand, while builds fail, take long or block `apply`. It must catch up if
//! one voter that may lead can build. A leader that can build must stay, however long that takes, and one
//! that cannot must not keep asking a voter that declines.

use std::collections::BTreeMap;
use std::time::Duration;

use super::faults::Faults;
use super::probes::Probes;
use crate::sim_runtime::campaign::{Group, Site};
use crate::store_faults::BuildFault;

/// More writes than any log retains.
const MISSED_WRITES: usize = 45;

/// The writes during the catch-up. They fit the retained log, so the member needs no second snapshot.
const LATER_WRITES: u32 = 8;

/// The longest build, in stall timeouts. After six, a leader counts an `apply` that waits for a build as
/// hung.
const BUILD_TIMEOUTS_MAX: u64 = 4;

/// After a voter has declined a transfer, its leader waits for this many stall timeouts.
const DECLINE_TIMEOUTS: u64 = 6;

/// Runs on a converged group. Returns false, and does nothing, if it has no member without which writes
/// continue.
///
/// # Panics
///
/// If the member does not catch up, leadership moves without need, or declined transfers repeat.
pub(in crate::sim_runtime) async fn run(group: &Group, site: &Site) -> bool {
    let (world, mut random) = (group.world(), group.world().generator());
    let (config, first) = (&group.shared.options.config, group.leader().await);
    let membership = group.metrics(first).membership.membership.clone();
    let mut spare = Vec::from_iter(membership.nodes().keys().copied());
    spare.retain(|id| *id != first && !membership.is_witness(*id) && Faults::can_spare(*id, &membership));
    let Some(lagging) = random.choice(spare) else { return false };
    let mut probes = Probes::new(group, site, membership.commit_zones());
    group.kill(lagging);
    for _ in 0..MISSED_WRITES {
        group.write(probes.next_command()).await;
    }

    let stall_ms = config.tuning.write_stall_timeout_ms;
    let voters = Vec::from_iter(membership.full_voters().filter(|id| *id != lagging));
    let (able, mut faults) = (random.choice(&voters), BTreeMap::new());
    for id in voters.iter().filter(|id| site.features.stores_state_once(**id)) {
        let time = Duration::from_millis(random.u64(..BUILD_TIMEOUTS_MAX * stall_ms));
        let fault =
            BuildFault { time, blocks: random.bool(), fails: Some(id) != able && random.u8(..4) != 0 };
        group.machine_faults(*id).set_build_fault(fault);
        faults.insert(*id, fault);
    }
    let before = group.metrics(group.leader().await);
    let what = format!("n{lagging} returns, n{} leads {membership}, builds: {faults:?}", before.id);
    world.note(format_args!("{what}"));
    let is_owed = voters.iter().any(|id| faults.get(id).is_none_or(|fault| !fault.fails));
    let declines =
        || voters.iter().map(|id| group.metrics(*id).counters.sent.timeout_nows_declined).sum::<u64>();
    let declines_before = declines();
    group.start(lagging).await;
    let began = world.elapsed();
    let check_leader_stays = || {
        if !site.features.has_priorities() && faults.get(&before.id).is_some_and(|build| !build.fails) {
            assert_eq!(
                group.metrics(before.id).term,
                before.term,
                "a leader that can build has left: {what}"
            );
        }
    };

    // Each voter may fail twice, and then hand over.
    let turns = faults.values().map(|fault| 2 * fault.time + super::recovery_max(config));
    let end = began + super::recovery_max(config) + turns.sum::<Duration>();
    let mut writes = 0..LATER_WRITES;
    while group.metrics(lagging).applied.index < before.committed {
        if end <= world.elapsed() {
            assert!(!is_owed, "a lagging member does not catch up: {what}");
            break;
        }
        world.let_pass(Duration::from_millis(stall_ms / 2)).await;
        check_leader_stays();
        group.find_leader().filter(|_| writes.next().is_some()).into_iter().for_each(|id| probes.write(id));
    }
    let terms = 1 + group.metrics(before.id).term - before.term;
    let pauses = (world.elapsed() - began).as_millis() as u64 / (DECLINE_TIMEOUTS * stall_ms);
    // A leader may resend `TimeoutNow` before the response arrives.
    let declines_max = 2 * (terms + pauses) * (voters.len() as u64).saturating_sub(1);
    let declined = declines() - declines_before;
    assert!(declined <= declines_max, "voters have declined {declined} transfers: {what}");
    check_leader_stays();
    faults.keys().for_each(|id| group.machine_faults(*id).set_build_fault(BuildFault::default()));
    true
}
