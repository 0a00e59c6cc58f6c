//! `Graph`: which transaction depends on which, and the search for a shortest cycle that snapshots cannot explain.
//!
//! A transaction *depends* on one that must have been committed before its own snapshot was taken: it has read an element
//! of that one, appended after it (or the second of them would not have been committed), or began after it was
//! acknowledged. A transaction has *missed* the append of another one when it has read the list before that: its snapshot
//! was taken before the other one was committed.
//!
//! A dependency followed by a missed append is an order of two commits. Two missed appends in a row say nothing; that is
//! write skew. By Cerone and Gotsman, "Analysing Snapshot Isolation", there are snapshots that explain everything if and
//! only if each cycle has two missed appends in a row.
//!
//! So the search goes through a graph in which each transaction stands twice: reached by a missed append, or not. From the
//! first no missed append leads on. Every cycle there is a violation.

use std::collections::{BTreeMap, VecDeque};

use super::lists::Lists;
use crate::linearizability::Outcome;

/// From so many transactions a shortest cycle is looked for. With more of them on cycles nearly everything is wrong, and
/// a short one is among the first.
const STARTS_MAX: usize = 500;

/// Why a transaction depends on another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Why<'a> {
    /// It appended behind the other one.
    Behind(&'a str),
    /// It has read what the other one appended.
    Saw(&'a str),
    /// It appended what the other one has not read.
    Missed(&'a str),
    /// It began when the other one had been acknowledged.
    Later,
    /// For the same reason for which this node was reached.
    Same,
}

/// A transaction, the next one in a cycle, and why that one depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link<'a> {
    pub(super) from: usize,
    pub(super) why: Why<'a>,
    pub(super) to: usize,
}

/// First come the transactions, by their place in the history, and then nodes through which many of them are connected
/// to many others: otherwise the edges would grow with the square of the history.
pub(super) struct Graph<'a> {
    transactions: usize,
    edges: Vec<Vec<(usize, Why<'a>)>>,
}

impl<'a> Graph<'a> {
    pub(super) fn new(lists: &Lists<'a>) -> Self {
        let transactions = lists.operations.len();
        let mut graph = Self { transactions, edges: vec![Vec::new(); transactions] };
        graph.connect_by_lists(lists);
        graph.connect_by_time(lists);
        graph
    }

    fn node(&mut self) -> usize {
        self.edges.push(Vec::new());
        self.edges.len() - 1
    }

    fn connect(&mut self, from: usize, why: Why<'a>, to: usize) {
        if from != to {
            self.edges[from].push((to, why));
        }
    }

    fn connect_by_lists(&mut self, lists: &Lists<'a>) {
        // Where the lists of a key end: who has appended to it and what comes behind.
        let mut all = BTreeMap::new();
        for (key, writers) in lists.writers() {
            let end = self.node();
            for pair in writers.in_order.windows(2) {
                self.connect(pair[0], Why::Behind(key), pair[1]);
            }
            if let Some(last) = writers.in_order.last() {
                self.connect(*last, Why::Behind(key), end);
            }
            for writer in writers.last {
                self.connect(end, Why::Same, writer);
            }
            all.insert(key, (writers.in_order, end));
        }
        for reader in lists.happened.iter().copied() {
            for (key, list) in &lists.operations[reader].request.reads {
                let Some((in_order, end)) = all.get(key.as_str()) else {
                    continue;
                };
                if let Some(last) = list.len().checked_sub(1) {
                    self.connect(in_order[last], Why::Saw(key), reader);
                }
                self.connect(reader, Why::Missed(key), in_order.get(list.len()).copied().unwrap_or(*end));
            }
        }
    }

    /// Whoever is acknowledged is connected to a node in a chain, from which all go on that begin afterwards.
    fn connect_by_time(&mut self, lists: &Lists<'a>) {
        let mut moments = Vec::new();
        for at in lists.happened.iter().copied() {
            let operation = &lists.operations[at];
            moments.push((operation.called.order, at, false));
            // What nobody was told of can have been committed at any time.
            if let (Some(ended), Outcome::Returned(())) = (operation.ended, &operation.outcome) {
                moments.push((ended.order, at, true));
            }
        }
        moments.sort_unstable();
        let mut now = self.node();
        for (_, at, is_end) in moments {
            if is_end {
                let next = self.node();
                self.connect(now, Why::Same, next);
                self.connect(at, Why::Later, next);
                now = next;
            } else {
                self.connect(now, Why::Same, at);
            }
        }
    }

    /// A shortest cycle that snapshots cannot explain.
    pub(super) fn shortest_cycle(&self) -> Option<Vec<Link<'a>>> {
        let parts = self.parts();
        let mut sizes: BTreeMap<usize, usize> = BTreeMap::new();
        for part in &parts {
            *sizes.entry(*part).or_default() += 1;
        }
        let is_start = |place: &Place| self.is_transaction(*place) && sizes[&parts[place.index()]] > 1;
        let starts = (0..2 * self.transactions).map(Place::of_index).filter(is_start);
        let mut shortest: Option<Vec<Link<'a>>> = None;
        for start in starts.take(STARTS_MAX) {
            let length_max = shortest.as_ref().map_or(usize::MAX, |cycle| cycle.len() - 1);
            // No transaction depends on itself.
            if length_max < 2 {
                break;
            }
            shortest = self.cycle_through(start, &parts, length_max).or(shortest);
        }
        shortest
    }

    /// A shortest cycle through `start`, in breadth and within its part.
    fn cycle_through(&self, start: Place, parts: &[usize], length_max: usize) -> Option<Vec<Link<'a>>> {
        let mut reached_by = BTreeMap::new();
        let mut queue = VecDeque::from([(start, 0)]);
        while let Some((from, length)) = queue.pop_front() {
            if length_max <= length {
                return None;
            }
            for (to, why) in self.onwards(from) {
                if parts[to.index()] != parts[start.index()] || reached_by.contains_key(&to) {
                    continue;
                }
                reached_by.insert(to, (from, why));
                if to == start {
                    return Some(self.links(start, &reached_by));
                }
                // Only transactions make a cycle longer, and the queue stays in the order of lengths.
                if self.is_transaction(to) {
                    queue.push_back((to, length + 1));
                } else {
                    queue.push_front((to, length));
                }
            }
        }
        None
    }

    /// The cycle back to `start`, without the nodes between transactions.
    fn links(&self, start: Place, reached_by: &BTreeMap<Place, (Place, Why<'a>)>) -> Vec<Link<'a>> {
        let mut links = Vec::new();
        let (mut at, mut to) = (start, start.node);
        loop {
            let (from, why) = reached_by[&at];
            if self.is_transaction(from) {
                links.push(Link { from: from.node, why, to });
                to = from.node;
            }
            if from == start {
                links.reverse();
                return links;
            }
            at = from;
        }
    }

    fn is_transaction(&self, place: Place) -> bool {
        place.node < self.transactions
    }

    fn onwards(&self, from: Place) -> impl Iterator<Item = (Place, Why<'a>)> {
        self.edges[from.node].iter().filter_map(move |(node, why)| {
            let has_missed = match why {
                Why::Missed(_) if from.has_missed => return None,
                Why::Missed(_) => true,
                Why::Behind(_) | Why::Saw(_) | Why::Later => false,
                Why::Same => from.has_missed,
            };
            Some((Place { node: *node, has_missed }, *why))
        })
    }

    /// For each place the number of its part. Two places are in one part if each leads to the other, so that every cycle is
    /// within one. The way to find them is that of Kosaraju.
    fn parts(&self) -> Vec<usize> {
        let places = 2 * self.edges.len();
        let mut onwards = vec![Vec::new(); places];
        let mut back = vec![Vec::new(); places];
        for (from, ends) in onwards.iter_mut().enumerate() {
            for (to, _) in self.onwards(Place::of_index(from)) {
                ends.push(to.index());
                back[to.index()].push(from);
            }
        }
        let mut is_visited = vec![false; places];
        let order: Vec<usize> = (0..places).flat_map(|from| visit(&onwards, from, &mut is_visited)).collect();
        is_visited.fill(false);
        let mut parts = vec![0; places];
        for from in order.into_iter().rev() {
            for place in visit(&back, from, &mut is_visited) {
                parts[place] = from;
            }
        }
        parts
    }
}

/// A node, and whether it was reached by a missed append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    node: usize,
    has_missed: bool,
}

impl Place {
    fn of_index(index: usize) -> Self {
        Self { node: index / 2, has_missed: index % 2 == 1 }
    }

    fn index(self) -> usize {
        2 * self.node + usize::from(self.has_missed)
    }
}

/// Everything that `from` leads to and that was not visited, itself included. Each comes after what it leads to.
fn visit(onwards: &[Vec<usize>], from: usize, is_visited: &mut [bool]) -> Vec<usize> {
    let mut left = Vec::new();
    // Not by recursion: a chain can be as long as the history.
    let mut path = Vec::new();
    if !std::mem::replace(&mut is_visited[from], true) {
        path.push((from, 0));
    }
    while let Some((at, next)) = path.last_mut() {
        if let Some(to) = onwards[*at].get(*next).copied() {
            *next += 1;
            if !std::mem::replace(&mut is_visited[to], true) {
                path.push((to, 0));
            }
        } else {
            left.push(*at);
            path.pop();
        }
    }
    left
}
