//! The routing policy: which node gets a call, and when the client leaves a node. It has no I/O and no clock.
//!
//! The client judges a node by its connection and by its view of a leader, never by the duration of a call. A
//! call that waits, is rejected or is cancelled only causes a *probe*, which asks the node for that view.
//! While a node is suspect, a *survey* probes all others. The client leaves a node only for one that has
//! responded better, so a slow cluster gets no extra load from retries.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::link::{Link, Time, Timing, View};

pub(super) type LinkId = u64;

/// How long calls for an unreachable leader are proxied before the client tries it again.
const FORWARD_PERIOD: Duration = Duration::from_mins(1);
/// A link in use is probed this often, so that the client learns of new members.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// How long an unused link stays open, unless it is that of the route.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for a link whose address a caller has named. Such callers often poll.
const NAMED_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Which node a call needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Leader,
    Any,
    /// The node at one address.
    Address,
    /// A connection to one address, whose node is not judged.
    Connection,
}

/// How an attempt ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Served,
    /// The node has responded, and another would respond alike.
    Responded,
    /// The node cannot serve the call. It may name a leader.
    Rejected(Option<String>),
    /// The connection has failed.
    Broken,
    /// The attempt has ended without a response, on a connection that may work.
    Cancelled,
}

/// An attempt that waits for its response.
#[derive(Clone, Debug)]
pub(super) struct Waiting {
    pub(super) link: LinkId,
    pub(super) need: Need,
    /// The leader to which its request asks to be proxied.
    pub(super) forward: Option<String>,
    pub(super) since: Time,
    /// Whether to repeat it even if its node responds on another connection, which a large message would
    /// explain.
    pub(super) is_small: bool,
}

/// What the driver must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Connect the link if it is new, ask for the node's view, and report the result.
    Probe(LinkId, String),
    Close(LinkId),
}

/// The routing state that all calls of a client share.
#[derive(Debug)]
pub(super) struct Router {
    timing: Timing,
    endpoints: Vec<String>,
    members: (u64, Vec<String>),
    /// Set by the first served call. Until then the client keeps to its endpoints, so that it reports a wrong
    /// one.
    allows_members: bool,
    /// The address of the next call.
    route: Option<String>,
    is_route_leader: bool,
    /// The last leader that the client could not reach, and when.
    unreachable: Option<(String, Time)>,
    links: BTreeMap<LinkId, Link>,
    next_link: LinkId,
    next_survey: Time,
}

impl Router {
    pub(super) fn new(endpoints: Vec<String>, timing: Timing) -> Self {
        Self {
            timing,
            route: endpoints.first().cloned(),
            endpoints,
            members: (0, Vec::new()),
            allows_members: false,
            is_route_leader: false,
            unreachable: None,
            links: BTreeMap::new(),
            next_link: 0,
            next_survey: Time::ZERO,
        }
    }

    /// Where calls for the leader or any node go.
    pub(super) fn route(&self) -> Option<&str> {
        self.route.as_deref()
    }

    /// The addresses that such calls try in turn.
    pub(super) fn candidates(&self) -> Vec<String> {
        let members = self.members.1.iter().filter(|_| self.allows_members);
        let mut candidates: Vec<String> = Vec::new();
        for address in self.endpoints.iter().chain(members) {
            if !candidates.contains(address) {
                candidates.push(address.clone());
            }
        }
        candidates
    }

    /// Lets calls turn to the members that the endpoints name, even before one was served.
    pub(super) fn allow_members(&mut self) {
        self.allows_members = true;
    }

    /// Starts at `address`, unless a leader is known.
    pub(super) fn prefer(&mut self, address: &str) {
        if !self.is_route_leader {
            self.route = Some(address.to_owned());
        }
    }

    pub(super) fn follow(&mut self, leader: &str) {
        if self.route() != Some(leader) {
            self.route = Some(leader.to_owned());
        }
        self.is_route_leader = true;
    }

    pub(super) fn forget_leader(&mut self) {
        self.is_route_leader = false;
    }

    /// Moves on to the next candidate, unless another call has already left `address`.
    pub(super) fn avoid(&mut self, address: &str) {
        if self.route() == Some(address) {
            let candidates = self.candidates();
            let next = candidates.iter().position(|candidate| candidate == address).map_or(0, |at| at + 1);
            self.route = candidates.get(next).or(candidates.first()).cloned();
            self.is_route_leader = false;
        }
    }

    /// Makes the next call to `address` reconnect.
    pub(super) fn disconnect(&mut self, address: &str) {
        self.links.values_mut().for_each(|link| link.is_retired |= link.address == address);
    }

    /// Makes the next call to any address reconnect.
    pub(super) fn disconnect_all(&mut self) {
        self.links.values_mut().for_each(|link| link.is_retired = true);
    }

    /// The link for an attempt at `address`. It stays open until [`release`](Self::release).
    pub(super) fn acquire(&mut self, address: &str, need: Need, now: Time) -> LinkId {
        let id = self.link_to(address, now).unwrap_or_else(|| self.open(address, now));
        let linger = self.timing.linger();
        let link = self.link_mut(id);
        link.users += 1;
        if need != Need::Connection {
            link.wanted_until = now + linger;
            link.needs_probe |= link.viewed.is_none_or(|viewed| viewed + REFRESH_INTERVAL <= now);
        }
        id
    }

    /// `is_named` if the caller has chosen the address.
    pub(super) fn release(&mut self, id: LinkId, is_named: bool, now: Time) {
        let link = self.link_mut(id);
        link.users -= 1;
        link.keep_until = link.keep_until.max(now + if is_named { NAMED_IDLE_TIMEOUT } else { IDLE_TIMEOUT });
    }

    /// Whether the node has responded to a probe. Until then, only a [`Need::Connection`] may send a request.
    pub(super) fn is_open(&self, id: LinkId) -> bool {
        self.links[&id].viewed.is_some()
    }

    pub(super) fn node(&self, id: LinkId) -> Option<u64> {
        self.links[&id].view.as_ref().map(|view| view.id)
    }

    pub(super) fn is_witness(&self, id: LinkId) -> bool {
        self.links[&id].view.as_ref().is_some_and(|view| view.is_witness)
    }

    /// The leader to which a request for the leader asks to be proxied.
    pub(super) fn forward(&self, id: LinkId, now: Time) -> Option<String> {
        let (address, since) =
            self.unreachable.as_ref().filter(|(_, since)| now < *since + FORWARD_PERIOD)?;
        let link = &self.links[&id];
        let is_deposed = Some(*since) <= link.viewed && link.leader().is_some_and(|(_, new)| new != address);
        (!is_deposed).then(|| address.clone())
    }

    /// Records how an attempt ended. Returns whether the route follows a leader hint.
    pub(super) fn report(&mut self, id: LinkId, need: Need, outcome: Outcome, now: Time) -> bool {
        let (is_routed, interval) = (matches!(need, Need::Leader | Need::Any), self.timing.probe_interval());
        let address = self.links[&id].address.clone();
        let is_route = self.route() == Some(&address);
        let link = self.link_mut(id);
        match outcome {
            Outcome::Responded => link.heard = now,
            Outcome::Served => {
                link.heard = now;
                self.allows_members |= is_routed;
                // A witness that proxies writes must not draw reads back to itself.
                if need == Need::Leader && !self.is_witness(id) {
                    self.follow(&address);
                }
            }
            Outcome::Cancelled if need == Need::Connection => link.is_retired |= !is_route,
            Outcome::Cancelled => link.needs_probe = true,
            Outcome::Broken => {
                link.is_retired = true;
                if is_route && self.is_route_leader {
                    self.unreachable = Some((address.clone(), now));
                }
                if is_routed {
                    self.avoid(&address);
                }
            }
            Outcome::Rejected(hint) => {
                link.heard = now;
                link.needs_probe |= need != Need::Connection;
                if let Some(leader) = hint.as_ref().filter(|leader| is_routed && **leader != address) {
                    self.unreachable.take_if(|(unreachable, _)| unreachable != leader);
                    self.follow(leader);
                    return true;
                }
                let is_direct = link.is_direct();
                link.is_retired |= !is_direct && link.created + interval <= now;
                if hint.is_some() && need == Need::Leader && !is_direct {
                    // The leader's name leads to another node.
                    self.unreachable = Some((address.clone(), now));
                }
                if is_routed {
                    self.avoid(&address);
                }
            }
        }
        false
    }

    /// Whether a request that is safe to repeat should be sent elsewhere. Call it once a tick while the
    /// attempt waits.
    pub(super) fn should_leave(&mut self, waiting: &Waiting, now: Time) -> bool {
        let (timing, overdue) = (self.timing, waiting.since + self.timing.probe_interval());
        let link = self.link_mut(waiting.link);
        link.wanted_until = now + timing.linger();
        link.needs_probe |= overdue <= now;
        let link = &self.links[&waiting.link];
        // A large message delays the probes of its own connection.
        let link = self.twin(link, now).filter(|_| !waiting.is_small).unwrap_or(link);
        let has_other_leader = link.view.as_ref().zip(link.leader()).is_some_and(|(view, (id, address))| {
            waiting.forward.as_ref().map_or(*id != view.id, |forward| forward != address)
        });
        waiting.need == Need::Leader && Some(overdue) <= link.viewed && has_other_leader
            || self.better(link, waiting.need, now).is_some()
    }

    /// Records the response to a probe.
    pub(super) fn on_probe(&mut self, id: LinkId, view: Option<View>, now: Time) {
        if let Some(view) = view.as_ref().filter(|view| self.members.0 <= view.members.0) {
            self.members.clone_from(&view.members);
        }
        let Some(link) = self.links.get_mut(&id) else { return };
        if link.viewed.is_none() || link.leader() != view.as_ref().and_then(|view| view.leader.as_ref()) {
            link.leader_since = now;
        }
        (link.view, link.viewed, link.heard) = (view, Some(now), now);
        (link.is_probing, link.needs_probe) = (false, false);
    }

    /// Records that the connection of a probe has failed. The link stays silent.
    pub(super) fn on_probe_failed(&mut self, id: LinkId) {
        if let Some(link) = self.links.get_mut(&id) {
            link.is_retired = true;
        }
    }

    /// Moves the route, and returns the probes to send and the links to close.
    pub(super) fn poll(&mut self, now: Time) -> Vec<Action> {
        self.reroute(now);
        let timing = self.timing;
        if self.next_survey <= now {
            self.survey(now);
        }
        let (route, mut actions) = (self.route_link(now), Vec::new());
        self.links.retain(|id, link| {
            let is_unused = link.is_retired || route != Some(*id) && link.keep_until <= now;
            if link.users == 0 && is_unused {
                actions.push(Action::Close(*id));
                return false;
            }
            let is_due = link.probed.is_none_or(|probed| probed + timing.probe_interval() <= now);
            if link.needs_probe && !link.is_probing && is_due {
                (link.is_probing, link.probed) = (true, Some(now));
                actions.push(Action::Probe(*id, link.address.clone()));
            }
            true
        });
        actions
    }

    /// When to [`poll`](Self::poll) next, unless another method is called first. At least a tick after `now`.
    pub(super) fn next_poll(&self, now: Time) -> Option<Time> {
        let route = self.route_link(now);
        let due = |(id, link): (&LinkId, &Link)| {
            if now < link.wanted_until || link.is_retired && link.users == 0 {
                return Some(now);
            }
            (link.users == 0 && route != Some(*id)).then_some(link.keep_until)
        };
        self.links.iter().filter_map(due).min().map(|due| due.max(now + self.timing.tick()))
    }

    fn reroute(&mut self, now: Time) {
        let Some(link) = self.route_link(now).map(|id| &self.links[&id]) else { return };
        // Only new calls leave a stalled node, because a call in flight may be the cause.
        let is_stalled = link.view.as_ref().is_some_and(|view| view.is_stalled);
        let unstalled = || {
            self.responsive(now).filter(|other| is_stalled && other.is_fit()).max_by_key(|other| other.rank())
        };
        let Some(better) = self.better(link, Need::Any, now).or_else(unstalled) else { return };
        let is_left = |(id, address): &&(u64, String)| {
            *address == link.address || link.view.as_ref().is_some_and(|view| view.id == *id)
        };
        let unreachable = better
            .leader()
            .filter(|_| link.is_silent(self.timing, now))
            .filter(is_left)
            .map(|(_, leader)| (leader.clone(), now));
        (self.route, self.is_route_leader) = (Some(better.address.clone()), false);
        self.unreachable = unreachable.or(self.unreachable.take());
    }

    /// Probes every known address if a link in use is suspect.
    fn survey(&mut self, now: Time) {
        let timing = self.timing;
        let suspects =
            self.links.values().filter(|link| now < link.wanted_until && link.is_suspect(timing, now));
        let mut addresses: Vec<_> = suspects.map(|link| link.address.clone()).collect();
        if addresses.is_empty() {
            return;
        }
        self.next_survey = now + 2 * timing.probe_interval();
        addresses.extend(self.candidates());
        addresses.sort();
        addresses.dedup();
        for address in addresses {
            let best = self.link_to(&address, now);
            let is_enough = best.map(|id| &self.links[&id]).is_some_and(|link| {
                !link.is_suspect(timing, now) || link.is_direct() && link.is_responsive(timing, now)
            });
            if !is_enough {
                // The best link stays, since it may only be slow.
                let others =
                    self.links.iter_mut().filter(|(id, link)| link.address == address && Some(**id) != best);
                others.for_each(|(_, link)| link.is_retired = true);
            }
            for id in best.into_iter().chain((!is_enough).then(|| self.open(&address, now))) {
                let link = self.link_mut(id);
                (link.needs_probe, link.keep_until) = (true, link.keep_until.max(now + IDLE_TIMEOUT));
            }
        }
    }

    /// The link to leave `link` for, if there is a reason to leave it.
    fn better(&self, link: &Link, need: Need, now: Time) -> Option<&Link> {
        let timing = self.timing;
        let silent_since = link.silent_since().filter(|since| *since + link.patience(timing) <= now);
        let is_better = |other: &&Link| match silent_since {
            // A request in flight is not given up for a node of another cluster.
            Some(since) => Some(since) <= other.viewed && (other.view.is_some() || link.viewed.is_none()),
            // Nodes learn of a new leader at slightly different times.
            None => {
                link.leader().is_none()
                    && other.leader().is_some()
                    && Some(link.leader_since) <= other.viewed
                    && Some(other.leader_since + timing.probe_interval() / 2) <= link.viewed
            }
        };
        let allowed =
            self.responsive(now).filter(|other| need != Need::Address || other.address == link.address);
        allowed.filter(is_better).max_by_key(|other| other.rank())
    }

    /// Another link, on which the process of the silent `link` responds.
    fn twin(&self, link: &Link, now: Time) -> Option<&Link> {
        let (since, id) = (link.silent_since()?, link.view.as_ref()?.id);
        self.responsive(now).find(|other| {
            other.view.as_ref().zip(other.viewed).is_some_and(|(view, viewed)| {
                view.id == id && since < viewed && viewed <= link.heard + view.uptime
            })
        })
    }

    fn responsive(&self, now: Time) -> impl Iterator<Item = &Link> {
        self.links.values().filter(move |link| !link.is_retired && link.is_responsive(self.timing, now))
    }

    fn route_link(&self, now: Time) -> Option<LinkId> {
        self.link_to(self.route()?, now)
    }

    /// The best link to `address` that takes new calls.
    fn link_to(&self, address: &str, now: Time) -> Option<LinkId> {
        let is_young = |link: &Link| now.saturating_sub(link.created) < self.timing.link_age_max;
        let links = self
            .links
            .iter()
            .filter(|(_, link)| link.address == address && !link.is_retired && is_young(link));
        let rank = |link: &Link| {
            link.is_responsive(self.timing, now).then(|| (link.is_fit(), link.leader().is_some()))
        };
        links.max_by_key(|(id, link)| (rank(link), Reverse(**id))).map(|(id, _)| *id)
    }

    fn open(&mut self, address: &str, now: Time) -> LinkId {
        self.next_link += 1;
        self.links
            .insert(self.next_link, Link { address: address.to_owned(), created: now, ..Link::default() });
        self.next_link
    }

    fn link_mut(&mut self, id: LinkId) -> &mut Link {
        self.links.get_mut(&id).expect("a link stays until its users have released it")
    }
}
