//! `Desk`: the leader of the directory at work. Takes reports, answers questions, and gives orders.
//!
//! What it is told of leaders, sizes and living hosts it keeps in memory. Another leader of the directory asks for all of it anew.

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
    Ages, Condition, Decision, Goals, Known, MERGED_BYTES_MAX, Plan, SILENT, decide, silent_after,
};
use crate::server::write;
use crate::versions::{Timestamp, from_millis};

mod hosts;
mod wishes;

/// An order is repeated for so long. Then something else may be better.
const ORDER_TIMEOUT: Duration = Duration::from_secs(20);

/// So many regions may move data at the same time.
const MOVES_MAX: usize = 8;

pub(crate) struct Desk {
    directory: Arc<RwLock<Directory>>,
    goals: Goals,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// In which term it is told all this, and since when.
    term: Term,
    begun: Option<Instant>,
    /// A host is down after so long without a report or heartbeat.
    silent_after: Duration,
    /// The latest heartbeat of each host. Hosts of earlier releases send none.
    heartbeats: BTreeMap<u64, (Instant, Heartbeat)>,
    /// When each host has reported last, and which time it had heard of. Only those are here that have told of all their regions: another one would seem
    /// to have less to do than it has.
    heard: BTreeMap<u64, (Instant, Timestamp)>,
    hosts: BTreeMap<u64, hosts::Reported>,
    regions: BTreeMap<GroupId, Condition>,
    /// Small regions that nobody uses, with their version, and since when that is so.
    small: BTreeMap<GroupId, (u64, Instant)>,
    /// Replicas that do not answer their leaders, and since when.
    silent: BTreeMap<(GroupId, u64), Instant>,
    orders: BTreeMap<GroupId, Given>,
    /// What operators want.
    wishes: BTreeMap<GroupId, Plan>,
    /// Grows with everything that may lead to other orders.
    changes: u64,
    /// For each host: what `changes` was when the orders for its regions were decided last, and when that was.
    settled: BTreeMap<u64, (u64, Instant)>,
    /// Until then hosts are to have as equally much to do as can be.
    exact_until: Option<Instant>,
}

/// An order that a region has got, and what it was then.
#[derive(Clone, Debug)]
struct Given {
    order: Order,
    at: Instant,
    before: (Placed, u64),
    reason: String,
}

impl Given {
    /// A removal waits for the region's learner to catch up.
    fn moves_data(&self) -> bool {
        matches!(self.order, Order::Add(..) | Order::Replace(..)) || self.before.0.learners().next().is_some()
    }
}

impl fmt::Display for Given {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.order, self.reason)
    }
}

impl State {
    /// Notes since when a region has been small, with the same borders, and without requests; and which of its replicas are silent.
    fn note_ages(&mut self, now: Instant, region: &Region, condition: &Condition) {
        self.silent.retain(|(other, id), _| *other != region.id || condition.silent.contains(id));
        for id in &condition.silent {
            self.silent.entry((region.id, *id)).or_insert(now);
        }
        if MERGED_BYTES_MAX <= condition.bytes || 0 < condition.load {
            self.small.remove(&region.id);
        } else if self.small.get(&region.id).is_none_or(|(version, _)| *version != region.version) {
            self.small.insert(region.id, (region.version, now));
        }
    }
}

impl Desk {
    pub(crate) fn new(directory: Arc<RwLock<Directory>>, goals: Goals) -> Self {
        Self { directory, goals, state: Mutex::default() }
    }

    fn directory(&self) -> RwLockReadGuard<'_, Directory> {
        self.directory.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For all who need both. In the other order they could wait for each other for ever, with an entry between them that changes the directory.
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
            let silent_after = silent_after(raft.config().election_timeout_ms);
            *state = State { term: metrics.term, begun: Some(now), silent_after, ..State::default() };
        }
        Ok(())
    }

    /// Answers what is for the directory. `raft` is the replica of it that is here.
    pub(crate) async fn answer(
        &self,
        raft: &Raft<Shard>,
        now: Instant,
        request: Request,
    ) -> Result<Reply, Failure> {
        self.check_leader(raft, now)?;
        match request {
            // Another replica may be behind for long, and lead the same client astray again and again.
            Request::Locate(key) => self.locate(&key),
            Request::Map => Ok(Reply::Map(Box::new(self.map(now)))),
            Request::Why(region) => {
                let state = self.state();
                let given = state.orders.get(&region).map(Given::to_string);
                Ok(Reply::Reason(given.unwrap_or_else(|| decide(&self.known(&state, now), region).reason)))
            }
            Request::Wish(wish) => self.note(raft, now, wish).await,
            Request::Report(report) => self.take(raft, now, report).await,
            _ => Err(Failure::NotHere),
        }
    }

    fn locate(&self, key: &[u8]) -> Result<Reply, Failure> {
        let (state, directory) = self.state_and_directory();
        let placed = directory.find(key).ok_or_else(is_being_split)?;
        Ok(Reply::Located(placed.region.clone(), addresses(&state, &directory, placed)))
    }

    /// What will be when all orders that were given are carried out. Without that, all regions of a host that has too much would leave it at once.
    fn known(&self, state: &State, now: Instant) -> Known {
        let since = |at: Option<Instant>| at.map_or(Duration::MAX, |at| now.saturating_duration_since(at));
        let mut directory = self.directory().clone();
        let mut regions = state.conditions(&directory, now);
        let faults = state.faults(&directory, now);
        let silent_hosts = directory.hosts.keys().map(|host| {
            let silence = since(state.last_contact(*host));
            // Before its first report, a host gets nothing.
            let is_up = state.heard.contains_key(host) && !state.is_down(*host, now);
            (*host, if is_up { Duration::ZERO } else { silence.max(SILENT) })
        });
        let recovering =
            directory.hosts.keys().copied().filter(|host| state.is_recovering(*host, now)).collect();
        // Those that have something to do are left alone.
        let small = state.small.iter().filter(|(region, _)| !state.orders.contains_key(region));
        let ages = Ages {
            silent_hosts: silent_hosts.collect(),
            silent_replicas: state.unhealthy_for(now),
            small_regions: small.map(|(region, (_, at))| (*region, since(Some(*at)))).collect(),
        };
        for (region, given) in &state.orders {
            if let (Some(placed), Some(condition)) =
                (directory.regions.get_mut(region), regions.get_mut(region))
            {
                given.order.expect(&mut placed.replicas, &mut condition.leader);
            }
            if let Order::Merge(behind, _) = &given.order
                && let Some(behind) = directory.regions.get_mut(behind)
            {
                behind.region.is_closed = true;
            }
        }
        let is_exact = state.exact_until.is_some_and(|until| now < until);
        Known::new(directory, regions, ages, (self.goals, is_exact))
            .with_full_hosts(state.full_hosts())
            .with_rebuildable(state.rebuildable())
            .with_health(faults, recovering)
    }

    async fn take(&self, raft: &Raft<Shard>, now: Instant, report: Report) -> Result<Reply, Failure> {
        let Report { host, info, regions, are_all, lost, doubtful, time } = report;
        let known = self.directory().hosts.get(&host).cloned();
        let info = HostInfo { leaves: known.as_ref().is_some_and(|known| known.leaves), ..info };
        if known.as_ref() != Some(&info) {
            write(raft, command::Command::Directory(Command::Host(host, info))).await?;
        }
        let is_new = |placed: &&Placed| self.directory().regions.get(&placed.region.id) != Some(*placed);
        let new: Vec<Placed> = regions.iter().map(|(placed, _)| placed).filter(is_new).cloned().collect();
        // In one round of the log: the host's request would time out during many.
        try_join_all(
            new.into_iter().map(|placed| write(raft, command::Command::Directory(Command::Region(placed)))),
        )
        .await?;
        let wants_all = {
            let mut state = self.state();
            let wants_all = !are_all && !state.heard.contains_key(&host);
            if !wants_all {
                state.heard.insert(host, (now, time));
            }
            state.changes += u64::from(wants_all || are_all || !regions.is_empty() || !lost.is_empty());
            // Another host leads them now, and will say so.
            let is_lost = |region: &GroupId| are_all || lost.contains(region);
            state
                .regions
                .retain(|region, condition| condition.leader % HOSTS_MAX != host || !is_lost(region));
            for (Placed { region, .. }, condition) in regions {
                state.note_ages(now, &region, &condition);
                let known = state.regions.entry(region.id).or_default();
                if known.term <= condition.term {
                    *known = condition;
                }
            }
            let State { small, silent, regions, .. } = &mut *state;
            small.retain(|region, _| regions.contains_key(region));
            silent.retain(|(region, _), _| regions.contains_key(region));
            wants_all
        };
        let orders = self.orders(raft, now, host).await?;
        let collect_before = self.collect_before(&self.state());
        let directory = self.directory();
        let keepers = directory.regions.get(&directory::DIRECTORY).into_iter().flat_map(Placed::hosts);
        let keepers = keepers.filter_map(|host| directory.address(host).cloned()).collect();
        let over = doubtful.iter().filter(|(id, region, at)| directory.is_over(*id, region, *at));
        let over = over.map(|(id, region, _)| (region.id, *id));
        Ok(Reply::Orders {
            orders,
            directory: keepers,
            wants_all,
            over: over.collect(),
            time: directory.time,
            collect_before,
        })
    }

    /// What keys were before this time may be forgotten. Nobody reads so far back, and no key is locked by an older transaction: to learn what
    /// became of that, its primary key would have to be remembered.
    ///
    /// Each host says which locks are old, by the latest time that it had heard of. So nothing is forgotten while a host is silent.
    fn collect_before(&self, state: &State) -> Timestamp {
        let regions = self.directory().regions.keys().copied().collect::<Vec<_>>();
        let kept_for = from_millis(self.goals.kept_for.as_millis() as u64);
        let before = regions.iter().map(|region| {
            let condition = state.regions.get(region)?;
            let (_, time) = state.heard.get(&(condition.leader % HOSTS_MAX))?;
            let before = time.saturating_sub(kept_for);
            Some(condition.old_lock.map_or(before, |start| start.min(before)))
        });
        before.min().flatten().unwrap_or(0)
    }

    /// What the regions are to do that a host leads.
    async fn orders(
        &self,
        raft: &Raft<Shard>,
        now: Instant,
        host: u64,
    ) -> Result<Vec<(GroupId, Order)>, Failure> {
        let mut orders = Vec::new();
        let mut led: Vec<GroupId> = {
            let mut state = self.state();
            let is_settled = |(changes, at): &(u64, Instant)| *changes == state.changes && now < *at + SILENT;
            let is_idle = state.orders.is_empty() && state.wishes.is_empty();
            if is_idle && state.settled.get(&host).is_some_and(is_settled) {
                return Ok(orders);
            }
            let changes = state.changes;
            state.settled.insert(host, (changes, now));
            let led = state.regions.iter().filter(|(_, condition)| condition.leader % HOSTS_MAX == host);
            led.map(|(region, _)| *region).collect()
        };
        self.forget_orders(now);
        let mut known = self.known(&self.state(), now);
        known.sort_by_urgency(&mut led);
        for region in led {
            let Some(before) = self.standing(region) else { continue };
            let next = {
                let mut state = self.state();
                if let Some(given) = state.orders.get(&region) {
                    orders.push((region, given.order.clone()));
                    continue;
                }
                // A transfer waits for its target to recover, such as from a partition that has just healed.
                let waits = matches!(state.wishes.get(&region), Some(Plan::Lead(id)) if known.fault(region, *id).is_some());
                let wish = if waits { None } else { state.wishes.remove(&region) };
                match wish {
                    Some(plan) => Some((plan, "requested by an operator".to_owned())),
                    None => {
                        let Decision { plan, reason } = decide(&known, region);
                        let moves = state.orders.values().filter(|given| given.moves_data()).count();
                        let may_be = |plan: &Plan| {
                            moves < MOVES_MAX || !matches!(plan, Plan::Add(_) | Plan::Replace(..))
                        };
                        plan.filter(may_be).map(|plan| (plan, reason))
                    }
                }
            };
            let Some((plan, reason)) = next else { continue };
            let order = self.order(raft, region, plan).await?;
            let Some(order) = order else { continue };
            let mut state = self.state();
            state.orders.insert(region, Given { order: order.clone(), at: now, before, reason });
            known = self.known(&state, now);
            orders.push((region, order));
        }
        Ok(orders)
    }

    /// Forgets orders that are carried out, or cannot be. One is carried out as soon as anything about its region has changed.
    fn forget_orders(&self, now: Instant) {
        let (mut state, directory) = self.state_and_directory();
        let mut orders = std::mem::take(&mut state.orders);
        let faults = state.faults(&directory, now);
        let sick = faults.sick_hosts();
        orders.retain(|region, given| {
            let (placed, leader) = &given.before;
            let is_same = directory.regions.get(region) == Some(placed)
                && state.regions.get(region).is_some_and(|condition| condition.leader == *leader);
            let host = given.order.host();
            let is_up = host.is_none_or(|host| state.heard.contains_key(&host) && !state.is_down(host, now));
            let is_sick_target = matches!(given.order, Order::Lead(id)
                if sick.contains_key(&(id % HOSTS_MAX)) || faults.get(*region, id).is_some());
            is_same && is_up && !is_sick_target && now < given.at + ORDER_TIMEOUT
        });
        state.orders = orders;
    }

    /// What is known of a region, and who leads it.
    fn standing(&self, region: GroupId) -> Option<(Placed, u64)> {
        let placed = self.directory().regions.get(&region).cloned()?;
        Some((placed, self.state().regions.get(&region)?.leader))
    }

    /// Makes an order of a plan: with ids, and the addresses of hosts.
    async fn order(&self, raft: &Raft<Shard>, region: GroupId, plan: Plan) -> Result<Option<Order>, Failure> {
        Ok(match plan {
            Plan::Remove(replica) => Some(Order::Remove(replica)),
            // An order that changes nothing would block the region's other orders until it times out.
            Plan::Lead(replica) if self.standing(region).is_some_and(|(_, leader)| leader == replica) => None,
            Plan::Lead(replica) => Some(Order::Lead(replica)),
            Plan::Promote(replica) => self
                .directory()
                .address(replica % HOSTS_MAX)
                .map(|address| Order::Add(replica, address.clone())),
            Plan::Add(host) => {
                let number = ids(raft, 1).await?;
                self.directory()
                    .address(host)
                    .map(|address| Order::Add(added_replica(number, host), address.clone()))
            }
            Plan::Replace(old, host) => {
                let new = added_replica(ids(raft, 1).await?, host);
                self.directory().address(host).map(|address| Order::Replace(old, new, address.clone()))
            }
            Plan::Merge => {
                let (state, directory) = self.state_and_directory();
                let next = directory.regions.get(&region).and_then(|placed| placed.region.next);
                let behind = next.and_then(|next| directory.regions.get(&next));
                behind.map(|behind| Order::Merge(behind.region.id, addresses(&state, &directory, behind)))
            }
            Plan::Split(key) => {
                let first = ids(raft, 2).await?;
                let version = self.directory().regions.get(&region).map(|placed| placed.region.version);
                version.map(|version| Order::Split { version, key, group: first, number: first + 1 })
            }
        })
    }
}

fn is_being_split() -> Failure {
    Failure::Unavailable(
        "no leader has reported the region of the key; it may be splitting or merging".into(),
    )
}

/// Where a region is reached: first the host that leads it.
fn addresses(state: &State, directory: &Directory, placed: &Placed) -> Vec<String> {
    let leader = state.regions.get(&placed.region.id).map(|condition| condition.leader % HOSTS_MAX);
    let mut hosts: Vec<u64> = placed.hosts().collect();
    hosts.sort_by_key(|host| Some(*host) != leader);
    hosts.into_iter().filter_map(|host| directory.address(host).cloned()).collect()
}

/// The first of some ids that nobody has had.
async fn ids(raft: &Raft<Shard>, count: u64) -> Result<u64, Failure> {
    match write(raft, command::Command::Directory(Command::Ids(count))).await? {
        Answer::Directory(directory::Answer::Ids(first)) => Ok(first),
        _ => Err(Failure::Unknown),
    }
}
