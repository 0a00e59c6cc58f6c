//! The clients and the operator of a run.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use futures::future::{join_all, select};
use futures::{StreamExt, stream};
use openconsensus::{GroupId, MembershipChange, Raft, WriteError};

use super::cluster::{Cluster, Stage, TICK};
use super::plan::{Change, TRIGGER_BYTES, one_of};
use super::progress::{Verdict, failure};
use crate::liveness::fleet::{Counter, ms};

/// Clients and the operator repeat a call that takes longer.
pub(super) const CALL_TIMEOUT: Duration = ms(20_000);

/// The steady load of a group has at most this many calls in flight.
const CALLS_MAX: usize = 16;

const RETRY_PAUSE: Duration = ms(100);

/// How soon patient callers must be served again, once the work of one impatient caller is done.
const SOON: Duration = ms(3000);

/// Several callers that time out together are a sign of overload. While that lasts, patient callers may be
/// rejected, but one of their writes must succeed within this time.
const DURING_OVERLOAD: Duration = ms(60_000);

/// Never returns.
pub(super) async fn write_steadily(cluster: &Cluster) {
    let plan = &cluster.plan;
    let load = |group| {
        let ticks = stream::repeat(()).then(|()| cluster.let_pass(cluster.pace.get()));
        ticks.for_each_concurrent(CALLS_MAX, move |()| async move {
            if let Some(node) = cluster.serving(group) {
                let bytes = plan.bytes_per_second * cluster.pace.get().as_millis() as u64 / 1000;
                cluster.within(CALL_TIMEOUT, node.write(bytes)).await;
            }
        })
    };
    join_all((1..=plan.busy_groups).map(load)).await;
}

/// Writes the same amount to each group, as an import into shards does: up to five snapshot triggers.
pub(super) async fn write_burst(cluster: &Cluster) {
    let commands = one_of(&mut cluster.random(), &[2, 3, 4, 10]);
    for group in 1..=cluster.plan.groups {
        if let Some(node) = cluster.serving(group) {
            cluster.within(CALL_TIMEOUT, node.write_many(vec![TRIGGER_BYTES / 2; commands])).await;
        }
    }
}

/// Once the change of the plan has begun, repeats it until it succeeds.
pub(super) async fn change_members(cluster: &Cluster) {
    let spare = cluster.plan.spare;
    let attempt = async |node: Raft<Counter>| match cluster.plan.change {
        None => true,
        Some(Change::AddSpare) => {
            node.add_learner(spare, 0, None).await.is_ok() && node.promote([spare]).await.is_ok()
        }
        Some(Change::ReplaceBySpare(old)) => node.replace(old, spare, 0, CALL_TIMEOUT / 4).await.is_ok(),
        Some(Change::Remove(old)) => {
            node.change_membership(MembershipChange::Remove([old].into()), None).await.is_ok()
        }
    };
    loop {
        cluster.let_pass(TICK).await;
        if cluster.change.get() == Stage::Begun
            && let Some(node) = cluster.serving(1)
            && cluster.within(CALL_TIMEOUT, attempt(node)).await == Some(true)
        {
            return cluster.change.set(Stage::Ended);
        }
    }
}

/// Moves leadership among the survivors every few seconds, as a balancer does. Never returns.
pub(super) async fn balance(cluster: &Cluster, group: GroupId) {
    let mut random = cluster.random();
    loop {
        cluster.let_pass(ms(random.u64(2000..6000))).await;
        if let Some(leader) = cluster.fleet.leading(group) {
            let mut targets = &cluster.healthy(group) & &cluster.plan.last_voters(group);
            targets.remove(&leader.id());
            if let Some(target) = random.choice(targets) {
                cluster.within(CALL_TIMEOUT, leader.transfer_leadership(Some(target))).await;
            }
        }
    }
}

/// Callers without a timeout keep the state machine busy. If none is rejected, their load fits. Then other
/// callers send more than can be applied within their timeout, and leave.
pub(super) async fn require_patient_callers_are_served(cluster: &Cluster) -> Verdict {
    let random = &mut cluster.random();
    let Some(node) = cluster.serving(1).filter(|_| random.bool()) else { return Ok(()) };
    let (entry_ms, leadership) = (one_of(random, &[20, 40]), cluster.fleet.leadership(1));
    for replica in cluster.survivors.borrow().iter().filter_map(|id| cluster.fleet.replica(1, *id)) {
        replica.apply_faults.slow_down_entries(ms(entry_ms));
    }
    let (callers, work_ms) = (one_of(random, &[1, 1, 3]), random.u64(1000..3000));
    let (timeout, commands) = (ms(random.u64(300..700)), (work_ms / callers / entry_ms) as usize);
    let disturbed_at = cluster.now() + ms(4000);
    let done_at = disturbed_at + timeout + ms(work_ms);
    let owed_at = done_at + if callers == 1 { SOON } else { DURING_OVERLOAD };
    let (rejected_at, served_at, fits) = (Cell::new(ms(0)), Cell::new(ms(0)), Cell::new(false));
    let patient = async |_| loop {
        match node.write(8).await {
            Ok(_) => served_at.set(cluster.now()),
            Err(error) => {
                if matches!(error, WriteError::Busy { .. }) {
                    rejected_at.set(cluster.now());
                }
                cluster.let_pass(RETRY_PAUSE).await;
            }
        }
    };
    let impatient = async {
        cluster.let_pass(disturbed_at - cluster.now()).await;
        fits.set(rejected_at.get().is_zero() && !served_at.get().is_zero());
        join_all((0..callers).map(|_| cluster.within(timeout, node.write_many(vec![8; commands])))).await;
        cluster.let_pass((done_at + SOON).saturating_sub(cluster.now())).await;
        let calm_from = || if callers == 1 { rejected_at.get().max(done_at) } else { done_at };
        while fits.get() && served_at.get() < calm_from() + SOON {
            cluster.let_pass(TICK).await;
        }
    };
    let patients = random.u64(200..800) / entry_ms;
    let (patient, impatient) = (join_all((0..patients).map(patient)), pin!(impatient));
    let is_served =
        cluster.within(owed_at + 2 * SOON - cluster.now(), select(patient, impatient)).await.is_some();

    let is_undisturbed = cluster.fleet.leadership(1) == leadership
        && leadership.is_some_and(|(leader, _)| leader == node.id())
        && cluster.healthy(1) == *cluster.survivors.borrow();
    if fits.get() && is_undisturbed && (callers == 1 && owed_at < rejected_at.get() || !is_served) {
        let late = rejected_at.get().saturating_sub(disturbed_at + timeout);
        let what = format!(
            "{patients} patient callers are not served again: one is rejected {late:?} after {callers} calls of \
             {commands} commands, of {entry_ms} ms each, have timed out after {timeout:?}"
        );
        return Err(failure(cluster, 1, &what));
    }
    Ok(())
}
