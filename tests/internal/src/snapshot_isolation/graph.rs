//! `Graph`: the dependencies between transactions, and the search for a shortest cycle that snapshot
//! isolation forbids.
//!
//! A transaction *depends* on one that must have committed before its snapshot was taken: it read that one's
//! element (write-read), appended after it (write-write; concurrent writers cannot both commit), or began
//! after it was acknowledged (real time). An *anti-dependency* (read-write) leads from a reader to the writer
//! of an append that it missed: the reader's snapshot precedes that commit.
//!
//! A dependency followed by an anti-dependency orders two commits. Two consecutive anti-dependencies imply no
//! order; that is write skew. By Cerone and Gotsman, "Analysing Snapshot Isolation", a history satisfies
//! snapshot isolation if and only if every cycle has two consecutive anti-dependencies.
//!
//! The search therefore uses two vertices per transaction: one reached by an anti-dependency, from which no
//! anti-dependency leaves, and one reached otherwise. Every cycle in that graph is a violation.

use std::collections::{BTreeMap, VecDeque};

use openconsensus_tests::linearizability::Outcome;

use super::lists::Lists;

/// The search for a shortest cycle starts from at most this many transactions. If more lie on cycles,
/// violations are everywhere, and a short one is among the first.
const STARTS_MAX: usize = 500;

/// The kind of an edge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EdgeKind<'a> {
    /// The target appended to this key after the source.
    WriteWrite(&'a str),
    /// The target read the source's append to this key.
    WriteRead(&'a str),
    /// An anti-dependency: the source read this key without the target's append.
    ReadWrite(&'a str),
    /// The target began after the source was acknowledged.
    RealTime,
    /// An edge out of an auxiliary node, which continues the edge that led into it.
    Auxiliary,
}

/// One edge of a cycle, between two transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link<'a> {
    pub(super) from: usize,
    pub(super) kind: EdgeKind<'a>,
    pub(super) to: usize,
}

/// The first nodes are the transactions, by index in the history. The rest are auxiliary nodes that connect
/// many transactions to many others, which keeps the number of edges linear.
pub(super) struct Graph<'a> {
    transactions: usize,
    edges: Vec<Vec<(usize, EdgeKind<'a>)>>,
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

    fn connect(&mut self, from: usize, kind: EdgeKind<'a>, to: usize) {
        if from != to {
            self.edges[from].push((to, kind));
        }
    }

    fn connect_by_lists(&mut self, lists: &Lists<'a>) {
        // For each key: its writers in list order, and an auxiliary node that leads to the writers of unread
        // elements.
        let mut all = BTreeMap::new();
        for (key, writers) in lists.writers() {
            let end = self.node();
            for &[writer, next] in writers.in_order.array_windows() {
                self.connect(writer, EdgeKind::WriteWrite(key), next);
            }
            if let Some(last) = writers.in_order.last() {
                self.connect(*last, EdgeKind::WriteWrite(key), end);
            }
            for writer in writers.last {
                self.connect(end, EdgeKind::Auxiliary, writer);
            }
            all.insert(key, (writers.in_order, end));
        }
        for reader in lists.committed.iter().copied() {
            for (key, list) in &lists.operations[reader].request.reads {
                let Some((in_order, end)) = all.get(key.as_str()) else {
                    continue;
                };
                if let Some(last) = list.len().checked_sub(1) {
                    self.connect(in_order[last], EdgeKind::WriteRead(key), reader);
                }
                self.connect(
                    reader,
                    EdgeKind::ReadWrite(key),
                    in_order.get(list.len()).copied().unwrap_or(*end),
                );
            }
        }
    }

    /// Adds real-time edges through a chain of auxiliary nodes: each acknowledgement enters the chain, and
    /// each later begin leaves it.
    fn connect_by_time(&mut self, lists: &Lists<'a>) {
        let mut moments = Vec::new();
        for at in lists.committed.iter().copied() {
            let operation = &lists.operations[at];
            moments.push((operation.called.order, at, false));
            // A transaction with an unknown outcome may have committed at any later time.
            if let (Some(ended), Outcome::Returned(())) = (operation.ended, &operation.outcome) {
                moments.push((ended.order, at, true));
            }
        }
        moments.sort_unstable();
        let mut now = self.node();
        for (_, at, is_end) in moments {
            if is_end {
                let next = self.node();
                self.connect(now, EdgeKind::Auxiliary, next);
                self.connect(at, EdgeKind::RealTime, next);
                now = next;
            } else {
                self.connect(now, EdgeKind::Auxiliary, at);
            }
        }
    }

    /// A shortest cycle that snapshot isolation forbids.
    pub(super) fn shortest_cycle(&self) -> Option<Vec<Link<'a>>> {
        let components = self.components();
        let mut sizes: BTreeMap<usize, usize> = BTreeMap::new();
        for component in &components {
            *sizes.entry(*component).or_default() += 1;
        }
        let is_start =
            |vertex: &Vertex| self.is_transaction(*vertex) && sizes[&components[vertex.index()]] > 1;
        let starts = (0..2 * self.transactions).map(Vertex::of_index).filter(is_start);
        let mut shortest: Option<Vec<Link<'a>>> = None;
        for start in starts.take(STARTS_MAX) {
            let length_max = shortest.as_ref().map_or(usize::MAX, |cycle| cycle.len() - 1);
            // No transaction depends on itself.
            if length_max < 2 {
                break;
            }
            shortest = self.cycle_through(start, &components, length_max).or(shortest);
        }
        shortest
    }

    /// A shortest cycle through `start`, by breadth-first search within its component.
    fn cycle_through(&self, start: Vertex, components: &[usize], length_max: usize) -> Option<Vec<Link<'a>>> {
        let mut reached_by = BTreeMap::new();
        let mut queue = VecDeque::from([(start, 0)]);
        while let Some((from, length)) = queue.pop_front() {
            if length_max <= length {
                return None;
            }
            for (to, kind) in self.successors(from) {
                if components[to.index()] != components[start.index()] || reached_by.contains_key(&to) {
                    continue;
                }
                reached_by.insert(to, (from, kind));
                if to == start {
                    return Some(self.links(start, &reached_by));
                }
                // A 0-1 search: only transactions add to the length, and the queue stays sorted by length.
                if self.is_transaction(to) {
                    queue.push_back((to, length + 1));
                } else {
                    queue.push_front((to, length));
                }
            }
        }
        None
    }

    /// The cycle back to `start`, without auxiliary nodes.
    fn links(&self, start: Vertex, reached_by: &BTreeMap<Vertex, (Vertex, EdgeKind<'a>)>) -> Vec<Link<'a>> {
        let mut links = Vec::new();
        let (mut at, mut to) = (start, start.node);
        loop {
            let (from, kind) = reached_by[&at];
            if self.is_transaction(from) {
                links.push(Link { from: from.node, kind, to });
                to = from.node;
            }
            if from == start {
                links.reverse();
                return links;
            }
            at = from;
        }
    }

    fn is_transaction(&self, vertex: Vertex) -> bool {
        vertex.node < self.transactions
    }

    fn successors(&self, from: Vertex) -> impl Iterator<Item = (Vertex, EdgeKind<'a>)> {
        self.edges[from.node].iter().filter_map(move |(node, kind)| {
            let has_missed = match kind {
                EdgeKind::ReadWrite(_) if from.has_missed => return None,
                EdgeKind::ReadWrite(_) => true,
                EdgeKind::WriteWrite(_) | EdgeKind::WriteRead(_) | EdgeKind::RealTime => false,
                EdgeKind::Auxiliary => from.has_missed,
            };
            Some((Vertex { node: *node, has_missed }, *kind))
        })
    }

    /// The strongly connected component of each vertex, by Kosaraju's algorithm. Every cycle lies within one
    /// component.
    fn components(&self) -> Vec<usize> {
        let vertices = 2 * self.edges.len();
        let mut successors = vec![Vec::new(); vertices];
        let mut predecessors = vec![Vec::new(); vertices];
        for (from, ends) in successors.iter_mut().enumerate() {
            for (to, _) in self.successors(Vertex::of_index(from)) {
                ends.push(to.index());
                predecessors[to.index()].push(from);
            }
        }
        let mut is_visited = vec![false; vertices];
        let order: Vec<usize> =
            (0..vertices).flat_map(|from| visit(&successors, from, &mut is_visited)).collect();
        is_visited.fill(false);
        let mut components = vec![0; vertices];
        for from in order.into_iter().rev() {
            for vertex in visit(&predecessors, from, &mut is_visited) {
                components[vertex] = from;
            }
        }
        components
    }
}

/// A node, and whether it was reached by an anti-dependency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Vertex {
    node: usize,
    has_missed: bool,
}

impl Vertex {
    fn of_index(index: usize) -> Self {
        Self { node: index / 2, has_missed: index % 2 == 1 }
    }

    fn index(self) -> usize {
        2 * self.node + usize::from(self.has_missed)
    }
}

/// The unvisited vertices that are reachable from `from`, including itself, in post-order.
fn visit(successors: &[Vec<usize>], from: usize, is_visited: &mut [bool]) -> Vec<usize> {
    let mut post_order = Vec::new();
    // Iterative, because a path can be as long as the history.
    let mut path = Vec::new();
    if !std::mem::replace(&mut is_visited[from], true) {
        path.push((from, 0));
    }
    while let Some((at, next)) = path.last_mut() {
        if let Some(to) = successors[*at].get(*next).copied() {
            *next += 1;
            if !std::mem::replace(&mut is_visited[to], true) {
                path.push((to, 0));
            }
        } else {
            post_order.push(*at);
            path.pop();
        }
    }
    post_order
}
