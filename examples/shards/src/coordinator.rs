//! `Coordinator`: the directory's leader. It receives reports, serves region lookups and issues the
//! scheduler's orders.
//!
//! Leaders, region sizes and host liveness are kept only in memory. A new leader asks every host for a full
//! report.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use openconsensus::{GroupId, Raft, RoleName, Term};

use crate::Shard;
use crate::command::{self, Answer};
use crate::control::Heartbeat;
use crate::directory::{self, Command, Directory, HOSTS_MAX, HostInfo, Placed};
use crate::order::{Order, added_replica};
use crate::protocol::{Failure, Reply, Report, Request};
use crate::region::Region;
use crate::scheduler::{
    Ages, Condition, Decision, Goals, Known, MERGED_BYTES_MAX, Plan, SILENCE_MAX, decide, down_after,
};
use crate::server::write;
use crate::versions::{Timestamp, from_millis};

mod admin;
mod hosts;
mod requests;

/// How long an order is repeated before the scheduler decides again.
const ORDER_TIMEOUT: Duration = Duration::from_secs(20);

/// How many regions may copy data to new replicas at a time.
const MOVES_MAX: usize = 8;

pub(crate) struct Coordinator {
    directory: Arc<RwLock<Directory>>,
    goals: Goals,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The term to which this state belongs. It is reset when the term changes.
    term: Term,
    term_started: Option<Instant>,
    /// How long a host may send no report or heartbeat before it is down.
    down_after: Duration,
    /// The latest heartbeat of each host.
    heartbeats: BTreeMap<u64, (Instant, Heartbeat)>,
    /// The arrival time and the timestamp of each host's latest report. A host is listed only after a full
    /// report; before that, the scheduler would underestimate its load.
    last_reports: BTreeMap<u64, (Instant, Timestamp)>,
    hosts: BTreeMap<u64, hosts::Reported>,
    regions: BTreeMap<GroupId, Condition>,
    /// Small, idle regions: their version, and since when they have been so at that version.
    small_since: BTreeMap<GroupId, (u64, Instant)>,
    /// Replicas that their leaders report as stuck, and since when.
    stuck_since: BTreeMap<(GroupId, u64), Instant>,
    orders: BTreeMap<GroupId, PendingOrder>,
    requests: requests::Requests,
    /// Counts the events that may change the scheduler's decisions.
    changes: u64,
    /// For each host, the value of `changes` and the time when its regions were last scheduled.
    last_scheduled: BTreeMap<u64, (u64, Instant)>,
    /// Until then, balancing tolerates no avoidable difference between hosts.
    exact_until: Option<Instant>,
}

/// An order in flight, with the region's placement and leader at the time it was issued.
#[derive(Clone, Debug)]
struct PendingOrder {
    order: Order,
    at: Instant,
    before: (Placed, u64),
    reason: String,
}

impl PendingOrder {
    /// A removal waits for the region's learner to catch up.
    fn moves_data(&self) -> bool {
        matches!(self.order, Order::Add(..) | Order::Replace(..)) || self.before.0.learners().next().is_some()
    }
}

impl fmt::Display for PendingOrder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.order, self.reason)
    }
}

impl State {
    /// Updates since when a region has been small and idle with the same range, and since when its replicas
    /// have been stuck.
    fn update_ages(&mut self, now: Instant, region: &Region, condition: &Condition) {
        self.stuck_since.retain(|(other, id), _| *other != region.id || condition.silent.contains(id));
        for id in &condition.silent {
            self.stuck_since.entry((region.id, *id)).or_insert(now);
        }
        if MERGED_BYTES_MAX <= condition.bytes || 0 < condition.load {
            self.small_since.remove(&region.id);
        } else if self.small_since.get(&region.id).is_none_or(|(version, _)| *version != region.version) {
            self.small_since.insert(region.id, (region.version, now));
        }
    }
}

impl Coordinator {
    pub(crate) fn new(directory: Arc<RwLock<Directory>>, goals: Goals) -> Self {
        Self { directory, goals, state: Mutex::default() }
    }

    fn directory(&self) -> RwLockReadGuard<'_, Directory> {
        self.directory.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes both locks in the required order. The opposite order can deadlock while the apply of an entry
    /// waits to write the directory.
    fn state_and_directory(&self) -> (MutexGuard<'_, State>, RwLockReadGuard<'_, Directory>) {
        (self.state(), self.directory())
    }

    /// Fails unless `raft` leads. Discards the reports of earlier terms.
    pub(crate) fn check_leader(&self, raft: &Raft<Shard>, now: Instant) -> Result<(), Failure> {
        let metrics = raft.metrics().latest();
        if metrics.role != RoleName::Leader {
            let leader = metrics.leader.filter(|leader| *leader != raft.id());
            let address = leader.and_then(|leader| metrics.membership.membership.node(leader).cloned());
            return Err(Failure::NotLeader(address));
        }
        let mut state = self.state();
        if state.term != metrics.term {
            let down_after = down_after(raft.config().election_timeout_ms);
            *state = State { term: metrics.term, term_started: Some(now), down_after, ..State::default() };
        }
        Ok(())
    }

    /// Handles a request for the directory. `raft` is the local directory replica.
    pub(crate) async fn handle(
        &self,
        raft: &Raft<Shard>,
        now: Instant,
        request: Request,
    ) -> Result<Reply, Failure> {
        self.check_leader(raft, now)?;
        match request {
            // Only the leader serves lookups: a lagging follower would give a client the same stale route on
            // every retry.
            Request::Locate(key) => self.locate(&key),
            Request::Map => Ok(Reply::Map(Box::new(self.map(now)))),
            Request::Why(region) => {
                let state = self.state();
                let pending = state.orders.get(&region).map(PendingOrder::to_string);
                Ok(Reply::Reason(
                    pending.unwrap_or_else(|| decide(&self.scheduler_input(&state, now), region).reason),
                ))
            }
            Request::Wish(wish) => self.handle_admin_request(raft, now, wish).await,
            Request::Report(report) => self.handle_report(raft, now, report).await,
            _ => Err(Failure::NotHere),
        }
    }

    fn locate(&self, key: &[u8]) -> Result<Reply, Failure> {
        let (state, directory) = self.state_and_directory();
        let placed = directory.find(key).ok_or_else(region_not_reported)?;
        Ok(Reply::Located(placed.region.clone(), addresses(&state, &directory, placed)))
    }

    /// The cluster as it will be once all pending orders complete. Otherwise the scheduler would move all
    /// regions off an overloaded host at once.
    fn scheduler_input(&self, state: &State, now: Instant) -> Known {
        let since = |at: Option<Instant>| at.map_or(Duration::MAX, |at| now.saturating_duration_since(at));
        let mut directory = self.directory().clone();
        let mut regions = state.conditions(&directory, now);
        let faults = state.faults(&directory, now);
        let silent_hosts = directory.hosts.keys().map(|host| {
            let silence = since(state.last_contact(*host));
            // A host is not schedulable before its first full report.
            let is_up = state.last_reports.contains_key(host) && !state.is_down(*host, now);
            (*host, if is_up { Duration::ZERO } else { silence.max(SILENCE_MAX) })
        });
        let recovering =
            directory.hosts.keys().copied().filter(|host| state.is_recovering(*host, now)).collect();
        // A region with a pending order is not merged.
        let small = state.small_since.iter().filter(|(region, _)| !state.orders.contains_key(region));
        let ages = Ages {
            silent_hosts: silent_hosts.collect(),
            silent_replicas: state.unhealthy_for(now),
            small_regions: small.map(|(region, (_, at))| (*region, since(Some(*at)))).collect(),
        };
        for (region, pending) in &state.orders {
            if let (Some(placed), Some(condition)) =
                (directory.regions.get_mut(region), regions.get_mut(region))
            {
                pending.order.project(&mut placed.replicas, &mut condition.leader);
            }
            if let Order::Merge(right, _) = &pending.order
                && let Some(right) = directory.regions.get_mut(right)
            {
                right.region.is_closed = true;
            }
        }
        let is_exact = state.exact_until.is_some_and(|until| now < until);
        Known::new(directory, regions, ages, (self.goals, is_exact))
            .with_full_hosts(state.full_hosts())
            .with_rebuildable(state.rebuildable())
            .with_health(faults, recovering)
    }

    async fn handle_report(
        &self,
        raft: &Raft<Shard>,
        now: Instant,
        report: Report,
    ) -> Result<Reply, Failure> {
        let Report { host, info, regions, are_all, lost, doubtful, time } = report;
        let known = self.directory().hosts.get(&host).cloned();
        let info = HostInfo { leaves: known.as_ref().is_some_and(|known| known.leaves), ..info };
        if known.as_ref() != Some(&info) {
            write(raft, command::Command::Directory(Command::Host(host, info))).await?;
        }
        let is_new = |placed: &&Placed| self.directory().regions.get(&placed.region.id) != Some(*placed);
        let new: Vec<Placed> = regions.iter().map(|(placed, _)| placed).filter(is_new).cloned().collect();
        // Proposed concurrently: one commit round per region would outlast the host's request.
        try_join_all(
            new.into_iter().map(|placed| write(raft, command::Command::Directory(Command::Region(placed)))),
        )
        .await?;
        let wants_all = {
            let mut state = self.state();
            let wants_all = !are_all && !state.last_reports.contains_key(&host);
            if !wants_all {
                state.last_reports.insert(host, (now, time));
            }
            state.changes += u64::from(wants_all || are_all || !regions.is_empty() || !lost.is_empty());
            // This host no longer leads these regions. Their new leaders will report them.
            let is_lost = |region: &GroupId| are_all || lost.contains(region);
            state
                .regions
                .retain(|region, condition| condition.leader % HOSTS_MAX != host || !is_lost(region));
            for (Placed { region, .. }, condition) in regions {
                state.update_ages(now, &region, &condition);
                let known = state.regions.entry(region.id).or_default();
                if known.term <= condition.term {
                    *known = condition;
                }
            }
            let State { small_since, stuck_since, regions, .. } = &mut *state;
            small_since.retain(|region, _| regions.contains_key(region));
            stuck_since.retain(|(region, _), _| regions.contains_key(region));
            wants_all
        };
        let orders = self.schedule(raft, now, host).await?;
        let collect_before = self.collect_before(&self.state());
        let directory = self.directory();
        let directory_hosts =
            directory.regions.get(&directory::DIRECTORY).into_iter().flat_map(Placed::hosts);
        let directory_hosts = directory_hosts.filter_map(|host| directory.address(host).cloned()).collect();
        let over = doubtful.iter().filter(|(id, region, at)| directory.is_over(*id, region, *at));
        let over = over.map(|(id, region, _)| (region.id, *id));
        Ok(Reply::Orders {
            orders,
            directory: directory_hosts,
            wants_all,
            over: over.collect(),
            time: directory.time,
            collect_before,
        })
    }

    /// The proposed GC safe point. It precedes every readable snapshot and the start of every transaction
    /// that still holds a lock, because resolving a lock needs the versions of its primary key.
    ///
    /// A host's list of old locks is valid only as of the timestamp in its report, so GC does not advance
    /// while a host with leaders is silent.
    fn collect_before(&self, state: &State) -> Timestamp {
        let regions = self.directory().regions.keys().copied().collect::<Vec<_>>();
        let kept_for = from_millis(self.goals.kept_for.as_millis() as u64);
        let before = regions.iter().map(|region| {
            let condition = state.regions.get(region)?;
            let (_, time) = state.last_reports.get(&(condition.leader % HOSTS_MAX))?;
            let before = time.saturating_sub(kept_for);
            Some(condition.old_lock.map_or(before, |start| start.min(before)))
        });
        before.min().flatten().unwrap_or(0)
    }

    /// Returns the orders for the regions that `host` leads: pending ones again, and new ones.
    async fn schedule(
        &self,
        raft: &Raft<Shard>,
        now: Instant,
        host: u64,
    ) -> Result<Vec<(GroupId, Order)>, Failure> {
        let mut orders = Vec::new();
        let mut led: Vec<GroupId> = {
            let mut state = self.state();
            let is_current =
                |(changes, at): &(u64, Instant)| *changes == state.changes && now < *at + SILENCE_MAX;
            let is_idle = state.orders.is_empty() && state.requests.is_empty();
            if is_idle && state.last_scheduled.get(&host).is_some_and(is_current) {
                return Ok(orders);
            }
            let changes = state.changes;
            state.last_scheduled.insert(host, (changes, now));
            let led = state.regions.iter().filter(|(_, condition)| condition.leader % HOSTS_MAX == host);
            led.map(|(region, _)| *region).collect()
        };
        self.expire_orders(now);
        let mut known = self.scheduler_input(&self.state(), now);
        known.sort_by_urgency(&mut led);
        for region in led {
            let Some(before) = self.placement(region) else { continue };
            let next = {
                let mut state = self.state();
                if let Some(pending) = state.orders.get(&region) {
                    orders.push((region, pending.order.clone()));
                    continue;
                }
                let Decision { plan, reason } = decide(&known, region);
                let moves = state.orders.values().filter(|pending| pending.moves_data()).count();
                let plan = plan
                    .filter(|plan| moves < MOVES_MAX || !matches!(plan, Plan::Add(_) | Plan::Replace(..)));
                match state.requests.next(&known, &before.0, plan.is_some()) {
                    Some(plan) => Some((plan, "requested by an operator".to_owned())),
                    None => plan.map(|plan| (plan, reason)),
                }
            };
            let Some((plan, reason)) = next else { continue };
            let order = self.build_order(raft, region, plan).await?;
            let Some(order) = order else { continue };
            let mut state = self.state();
            state.orders.insert(region, PendingOrder { order: order.clone(), at: now, before, reason });
            known = self.scheduler_input(&state, now);
            orders.push((region, order));
        }
        Ok(orders)
    }

    /// Drops orders that have completed, timed out or lost their target. Any change of a region's placement
    /// or leader counts as completion, so an operator's request may need another order.
    fn expire_orders(&self, now: Instant) {
        let (mut state, directory) = self.state_and_directory();
        let mut orders = std::mem::take(&mut state.orders);
        let faults = state.faults(&directory, now);
        let sick = faults.sick_hosts();
        orders.retain(|region, pending| {
            let (placed, leader) = &pending.before;
            let is_same = directory.regions.get(region) == Some(placed)
                && state.regions.get(region).is_some_and(|condition| condition.leader == *leader);
            let host = pending.order.host();
            let is_up =
                host.is_none_or(|host| state.last_reports.contains_key(&host) && !state.is_down(host, now));
            let is_sick_target = matches!(pending.order, Order::Lead(id)
                if sick.contains_key(&(id % HOSTS_MAX)) || faults.get(*region, id).is_some());
            is_same && is_up && !is_sick_target && now < pending.at + ORDER_TIMEOUT
        });
        state.orders = orders;
        let State { requests, regions, .. } = &mut *state;
        requests.remove_finished(&directory, regions);
    }

    /// A region's placement and its leader.
    fn placement(&self, region: GroupId) -> Option<(Placed, u64)> {
        let placed = self.directory().regions.get(&region).cloned()?;
        Some((placed, self.state().regions.get(&region)?.leader))
    }

    /// Turns a plan into an order, by allocating ids and resolving host addresses.
    async fn build_order(
        &self,
        raft: &Raft<Shard>,
        region: GroupId,
        plan: Plan,
    ) -> Result<Option<Order>, Failure> {
        Ok(match plan {
            Plan::Remove(replica) => Some(Order::Remove(replica)),
            // An order that changes nothing would block the region's other orders until it times out.
            Plan::Lead(replica) if self.placement(region).is_some_and(|(_, leader)| leader == replica) => {
                None
            }
            Plan::Lead(replica) => Some(Order::Lead(replica)),
            Plan::Promote(replica) => self
                .directory()
                .address(replica % HOSTS_MAX)
                .map(|address| Order::Add(replica, address.clone())),
            Plan::Add(host) => {
                let number = allocate_ids(raft, 1).await?;
                self.directory()
                    .address(host)
                    .map(|address| Order::Add(added_replica(number, host), address.clone()))
            }
            Plan::Replace(old, host) => {
                let new = added_replica(allocate_ids(raft, 1).await?, host);
                self.directory().address(host).map(|address| Order::Replace(old, new, address.clone()))
            }
            Plan::Merge => {
                let (state, directory) = self.state_and_directory();
                let next = directory.regions.get(&region).and_then(|placed| placed.region.next);
                let right = next.and_then(|next| directory.regions.get(&next));
                right.map(|right| Order::Merge(right.region.id, addresses(&state, &directory, right)))
            }
            Plan::Split(key) => {
                let first = allocate_ids(raft, 2).await?;
                let version = self.directory().regions.get(&region).map(|placed| placed.region.version);
                version.map(|version| Order::Split { version, key, group: first, number: first + 1 })
            }
        })
    }
}

fn region_not_reported() -> Failure {
    Failure::Unavailable(
        "no leader has reported the region of the key; it may be splitting or merging".into(),
    )
}

/// The addresses of a region's hosts, the leader's first.
fn addresses(state: &State, directory: &Directory, placed: &Placed) -> Vec<String> {
    let leader = state.regions.get(&placed.region.id).map(|condition| condition.leader % HOSTS_MAX);
    let mut hosts: Vec<u64> = placed.hosts().collect();
    hosts.sort_by_key(|host| Some(*host) != leader);
    hosts.into_iter().filter_map(|host| directory.address(host).cloned()).collect()
}

/// Allocates `count` consecutive unused ids, and returns the first.
async fn allocate_ids(raft: &Raft<Shard>, count: u64) -> Result<u64, Failure> {
    match write(raft, command::Command::Directory(Command::Ids(count))).await? {
        Answer::Directory(directory::Answer::Ids(first)) => Ok(first),
        _ => Err(Failure::Unknown),
    }
}
