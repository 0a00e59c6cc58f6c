//! A client's cache of region locations. A route may be stale, in which case the region rejects the request.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use crate::region::{Key, Region};

/// A region and the addresses of its replicas, with the presumed leader first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The region.
    pub region: Region,
    /// The addresses of its hosts.
    pub hosts: VecDeque<String>,
}

/// A client's cached routes, by start key.
#[derive(Debug, Default)]
pub struct Routes(BTreeMap<Key, Route>);

impl Routes {
    /// The cached route to `key`.
    pub fn find(&self, key: &[u8]) -> Option<Route> {
        let (_, route) = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()?;
        route.region.contains(key).then(|| route.clone())
    }

    /// Caches a route, and evicts all that overlap it.
    pub fn learn(&mut self, route: Route) {
        self.0.retain(|_, other| !other.region.overlaps(&route.region));
        self.0.insert(route.region.start.clone(), route);
    }

    /// Evicts the route to `key`.
    pub fn forget(&mut self, key: &[u8]) {
        self.0.retain(|_, route| !route.region.contains(key));
    }

    /// Updates the cache after a region rejected `key` and described itself as `now`. After a split the next
    /// region has the key and is on the same hosts, which saves a request to the directory. Returns whether
    /// `key` has a route again.
    pub fn correct(&mut self, key: &[u8], now: &Region) -> bool {
        let old = self.find(key);
        self.forget(key);
        let Some(Route { region: old, hosts }) = old else { return false };
        if old.id != now.id || now.version <= old.version || now.is_closed {
            return false;
        }
        self.learn(Route { region: now.clone(), hosts: hosts.clone() });
        if let Some(id) = now.next.filter(|_| old.is_before_end(&now.end)) {
            // The end of the next region is a guess. If that region has split too, its rejection corrects the
            // route.
            let next = Region { id, start: now.end.clone(), next: None, version: now.version, ..old };
            self.learn(Route { region: next, hosts });
        }
        self.find(key).is_some()
    }

    /// Records that the first host of the route to `key` is not the leader. Puts `leader` first, or else
    /// drops that host. Evicts a route that has no hosts left, because the region may have moved.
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
    fn route_is_cached_until_evicted() {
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

    /// The directory learns of a split only with the next report, up to half a second later.
    #[test]
    fn rejection_after_split_reveals_new_route() {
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
            "a closed region does not reveal the new route"
        );
        assert_eq!(routes.find(b"x"), None);
    }

    /// A route from when the region had one replica must not pin the client to that host after it is
    /// partitioned.
    #[test]
    fn route_is_evicted_when_none_of_its_hosts_leads() {
        let mut routes = Routes::default();
        routes.learn(Route { region: Region::of_all_keys(1), hosts: ["a".to_owned()].into() });
        routes.turn(b"k", None);
        assert_eq!(routes.find(b"k"), None);
    }
}
