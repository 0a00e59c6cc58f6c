//! `Route`: what a client remembers of the directory. It may be old: then the region that is asked says so.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use crate::region::{Key, Region};

/// A region, and where its replicas are reached: first the one that is believed to lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The region.
    pub region: Region,
    /// The addresses of its hosts.
    pub hosts: VecDeque<String>,
}

/// All routes that a client knows, by their first keys.
#[derive(Debug, Default)]
pub struct Routes(BTreeMap<Key, Route>);

impl Routes {
    /// The route to a key, if it is known.
    pub fn find(&self, key: &[u8]) -> Option<Route> {
        let (_, route) = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        route.region.contains(key).then(|| route.clone())
    }

    /// Remembers a route, and forgets all that overlap it.
    pub fn learn(&mut self, route: Route) {
        self.0.retain(|_, other| !other.region.overlaps(&route.region));
        self.0.insert(route.region.start.clone(), route);
    }

    /// The route to a key is wrong.
    pub fn forget(&mut self, key: &[u8]) {
        self.0.retain(|_, route| !route.region.contains(key));
    }

    /// A region says that a key is not in it any more, and what it is `now`. If it has been split, the next region has the key and is on the same
    /// hosts, so nobody need ask the directory. Returns whether there is a route again.
    pub fn correct(&mut self, key: &[u8], now: &Region) -> bool {
        let old = self.find(key);
        self.forget(key);
        let Some(Route { region: old, hosts }) = old else { return false };
        if old.id != now.id || now.version <= old.version || now.is_closed {
            return false;
        }
        self.learn(Route { region: now.clone(), hosts: hosts.clone() });
        if let Some(id) = now.next.filter(|_| old.is_before_end(&now.end)) {
            // Where that one ends is a guess. If it has been split too, it says so.
            let next = Region { id, start: now.end.clone(), next: None, version: now.version, ..old };
            self.learn(Route { region: next, hosts });
        }
        self.find(key).is_some()
    }

    /// The first host of the route to a key does not lead: perhaps `leader` does, or the next one. A route without hosts is forgotten: the region may
    /// have moved to others since.
    pub fn turn(&mut self, key: &[u8], leader: Option<String>) {
        let Some(route) = self.0.values_mut().find(|route| route.region.contains(key)) else { return };
        match leader {
            Some(leader) => {
                route.hosts.retain(|host| *host != leader);
                route.hosts.push_front(leader);
            }
            None => drop(route.hosts.pop_front()),
        }
        if route.hosts.is_empty() {
            self.forget(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_route_is_known_until_it_is_wrong() {
        let whole = Region::of_all_keys(1);
        let (left, right) = whole.split(b"m", 2).unwrap();
        let route = |region: &Region| Route {
            region: region.clone(),
            hosts: ["a".to_owned(), "b".to_owned()].into(),
        };
        let mut routes = Routes::default();
        assert_eq!(routes.find(b"k"), None);
        routes.learn(route(&whole));
        assert_eq!(routes.find(b"x"), Some(route(&whole)));
        routes.learn(route(&right));
        assert_eq!((routes.find(b"k"), routes.find(b"x")), (None, Some(route(&right))));
        routes.learn(route(&left));
        routes.turn(b"k", None);
        assert_eq!(routes.find(b"k").unwrap().hosts, ["b"]);
        routes.turn(b"k", Some("c".into()));
        assert_eq!(routes.find(b"k").unwrap().hosts, ["c", "b"]);
        routes.forget(b"k");
        assert_eq!(routes.find(b"k"), None);
    }

    /// The directory hears of a split half a second later.
    #[test]
    fn a_region_that_was_split_says_where_its_keys_are() {
        let whole = Region::of_all_keys(1);
        let (left, right) = whole.split(b"d", 2).unwrap();
        let (middle, right) = right.split(b"m", 3).unwrap();
        let mut routes = Routes::default();
        routes.learn(Route { region: whole, hosts: ["a".to_owned()].into() });
        assert!(routes.correct(b"x", &left));
        assert_eq!(routes.find(b"x").unwrap().region.id, 2);
        assert!(routes.correct(b"x", &middle));
        assert_eq!(routes.find(b"x").unwrap().region.id, 3);
        assert_eq!((routes.find(b"c").unwrap().region, routes.find(b"k").unwrap().region), (left, middle));
        assert!(
            !routes.correct(b"x", &right.closed().unwrap()),
            "another region has its keys now, or none yet"
        );
        assert_eq!(routes.find(b"x"), None);
    }

    /// A client had asked when the region was on one host only. That host was cut off, and the client asked no other.
    #[test]
    fn a_route_is_asked_for_anew_when_none_of_its_hosts_leads() {
        let mut routes = Routes::default();
        routes.learn(Route { region: Region::of_all_keys(1), hosts: ["a".to_owned()].into() });
        routes.turn(b"k", None);
        assert_eq!(routes.find(b"k"), None);
    }
}
