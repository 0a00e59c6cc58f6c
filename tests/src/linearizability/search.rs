//! The search for a linearization of one key's operations.
//!
//! A *configuration* is a set of linearized operations and the state after them. An operation may come next
//! if no remaining operation returned before it was called. The search is depth-first, and never revisits a
//! configuration (Lowe). Three rules prune it:
//!
//! - *Read-only operations are taken greedily.* If one may come next and is valid, any linearization from
//!   here stays valid with it moved to the front, so no alternative needs to be tried. This does not hold for
//!   a write that merely leaves this state unchanged, such as deleting an absent key: it may be needed later.
//! - *Operations with an unknown outcome are tried last, and only before a completed one.* A linearization
//!   need not contain them, so trailing ones can be dropped, and each remaining one precedes a completed
//!   operation. Among equal ones, the first is as good as any. One that leaves the state unchanged is
//!   unnecessary. So is one that the next operation does not observe: it can be dropped, or moved after that
//!   operation.
//! - *Subsumption.* Of two configurations with the same completed operations and state, one that has used a
//!   subset of the other's unknown operations can do everything the other can. The other is not visited.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;

use super::check::Work;
use super::model::{Marks, Model};

/// An operation as the search sees it.
pub(super) struct Item<'a, M: Model> {
    pub(super) request: &'a M::Request,
    /// `None`: the outcome is unknown.
    pub(super) response: Option<&'a M::Response>,
    /// The position of its call.
    pub(super) called: u64,
    /// The position of its return, or `u64::MAX` if the outcome is unknown.
    pub(super) ended: u64,
    /// Its index in the history.
    pub(super) index: usize,
}

impl<M: Model> Clone for Item<'_, M> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<M: Model> Copy for Item<'_, M> {}

/// The result of a search.
pub(super) enum Found<S> {
    /// A linearization exists.
    Order,
    /// No linearization exists.
    Nothing(Deepest<S>),
    /// The search exceeded a limit.
    Exhausted,
}

/// The longest linearization that a failed search reached.
pub(super) struct Deepest<S> {
    /// The linearized operations in order, as indexes into the history.
    pub(super) order: Vec<usize>,
    /// The state after them.
    pub(super) state: S,
    /// The return position of the operation that could not be linearized in time.
    pub(super) ended: u64,
}

/// Searches for a linearization of `items`, which must be sorted by call.
pub(super) fn search<M: Model>(
    model: &M,
    initial: M::State,
    items: &[Item<'_, M>],
    work: &mut Work,
) -> Found<M::State> {
    let (completed, unknown): (Vec<_>, Vec<_>) =
        items.iter().copied().partition(|item| item.response.is_some());
    let twins = unknown
        .iter()
        .enumerate()
        .map(|(at, item)| unknown[..at].iter().rposition(|earlier| earlier.request == item.request))
        .collect();
    let sees = |items: &[Item<'_, M>]| {
        items.iter().map(|item| model.sees(item.request, item.response)).collect::<Vec<_>>()
    };
    let (completed_sees, unknown_sees) = (sees(&completed), sees(&unknown));
    let unknown_leaves: Vec<_> =
        unknown.iter().map(|item| model.leaves(item.request, item.response)).collect();
    let mut leaving: BTreeMap<Option<M::Mark>, Vec<usize>> = BTreeMap::new();
    for (at, leaves) in unknown_leaves.iter().enumerate() {
        match leaves {
            Marks::Any => leaving.entry(None).or_default().push(at),
            Marks::These(marks) => {
                for mark in marks {
                    leaving.entry(Some(mark.clone())).or_default().push(at);
                }
            }
        }
    }
    let is_read = completed.iter().map(|item| model.leaves(item.request, item.response).is_none()).collect();
    let done = vec![false; completed.len()];
    let visited = HashMap::new();
    let mut search = Search {
        model,
        completed,
        completed_sees,
        is_read,
        unknown,
        unknown_sees,
        unknown_leaves,
        leaving,
        twins,
        done,
        first: 0,
        visited,
        work,
    };
    search.run(initial)
}

struct Search<'a, M: Model> {
    model: &'a M,
    /// The completed operations, which must take effect, sorted by call.
    completed: Vec<Item<'a, M>>,
    /// The marks that each completed operation observes.
    completed_sees: Vec<Marks<M::Mark>>,
    /// Whether each completed operation is read-only.
    is_read: Vec<bool>,
    /// The operations with an unknown outcome, which may take effect, sorted by call.
    unknown: Vec<Item<'a, M>>,
    /// The marks that each unknown operation observes.
    unknown_sees: Vec<Marks<M::Mark>>,
    /// The marks that each unknown operation leaves.
    unknown_leaves: Vec<Marks<M::Mark>>,
    /// The unknown operations that leave each mark. Those under `None` may leave any.
    leaving: BTreeMap<Option<M::Mark>, Vec<usize>>,
    /// For each unknown operation, the last earlier one with an equal request.
    twins: Vec<Option<usize>>,
    /// Whether each completed operation is linearized.
    done: Vec<bool>,
    /// The first completed operation that is not linearized.
    first: usize,
    /// The visited configurations, each with the minimal sets of unknown operations that were used to reach
    /// it.
    visited: HashMap<Configuration<M::State>, Vec<Set>>,
    work: &'a mut Work,
}

/// A bit set without trailing zero words, so that equal sets compare equal.
type Set = Vec<u64>;

#[derive(PartialEq, Eq, Hash)]
struct Configuration<S> {
    /// The first completed operation that is not linearized.
    first: usize,
    /// The linearized operations after `first`, relative to it.
    window: Set,
    state: S,
}

/// A step of the search: the unknown operations `through`, and then the completed operation `next`.
struct Move<S> {
    through: Vec<usize>,
    next: usize,
    state: S,
    used: Set,
}

/// A configuration on the search stack, with its untried moves.
struct Frame<S> {
    state: S,
    used: Set,
    /// With `by`, the move that led here. Empty for the root.
    through: Vec<usize>,
    by: Option<usize>,
    first_before: usize,
    moves: std::vec::IntoIter<Move<S>>,
    /// Whether moves through unknown operations remain to be tried.
    is_unknown_untried: bool,
}

impl<M: Model> Search<'_, M> {
    fn run(&mut self, initial: M::State) -> Found<M::State> {
        let mut deepest: Option<Deepest<M::State>> = None;
        let root = Move { through: Vec::new(), next: usize::MAX, state: initial, used: Set::new() };
        let mut frames = vec![self.frame(root, None, 0)];
        loop {
            if self.first == self.completed.len() {
                return Found::Order;
            }
            if self.work.is_exhausted() {
                return Found::Exhausted;
            }
            let Some(frame) = frames.last_mut() else {
                return Found::Nothing(deepest.expect("the root has been visited"));
            };
            if let Some(next) = frame.moves.next() {
                let (at, first_before) = (next.next, self.first);
                self.take(at);
                if self.visit(&next.state, &next.used) {
                    frames.push(self.frame(next, Some(at), first_before));
                } else {
                    self.undo(at, first_before);
                }
            } else if frame.is_unknown_untried {
                frame.is_unknown_untried = false;
                let (state, used) = (frame.state.clone(), frame.used.clone());
                frame.moves = self.moves_through_unknown(&state, &used).into_iter();
            } else {
                let ended = self.horizon().1;
                if deepest.as_ref().is_none_or(|deepest| deepest.ended < ended) {
                    deepest = Some(Deepest { order: self.order(&frames), state: state_of(&frames), ended });
                }
                let frame = frames.pop().expect("the stack is not empty");
                if let Some(at) = frame.by {
                    self.undo(at, frame.first_before);
                }
            }
        }
    }

    fn frame(&mut self, by: Move<M::State>, at: Option<usize>, first_before: usize) -> Frame<M::State> {
        let (moves, is_enough) = self.moves(&by.state, &by.used);
        Frame {
            state: by.state,
            used: by.used,
            through: by.through,
            by: at,
            first_before,
            moves: moves.into_iter(),
            is_unknown_untried: !is_enough && !self.unknown.is_empty(),
        }
    }

    fn take(&mut self, at: usize) {
        self.done[at] = true;
        while self.first < self.done.len() && self.done[self.first] {
            self.first += 1;
        }
    }

    fn undo(&mut self, at: usize, first_before: usize) {
        self.done[at] = false;
        self.first = first_before;
    }

    /// Marks the current configuration as visited. Returns `false` if a visited one subsumes it.
    fn visit(&mut self, state: &M::State, used: &Set) -> bool {
        let window = self.window();
        let visited = self
            .visited
            .entry(Configuration { first: self.first, window, state: state.clone() })
            .or_default();
        if visited.iter().any(|before| is_subset(before, used)) {
            return false;
        }
        visited.retain(|before| !is_subset(used, before));
        visited.push(used.clone());
        self.work.configurations += 1;
        true
    }

    /// The end of the range of `completed` that may come next, and the earliest return among the remaining
    /// operations. They are sorted by call, so no later operation can have returned before one in the range
    /// was called.
    fn horizon(&self) -> (usize, u64) {
        let mut least_end = u64::MAX;
        let mut at = self.first;
        while at < self.completed.len() && self.completed[at].called <= least_end {
            if !self.done[at] {
                least_end = least_end.min(self.completed[at].ended);
            }
            at += 1;
        }
        (at, least_end)
    }

    /// The linearized operations after `first`. All lie before the horizon, because each was a candidate when
    /// it was taken.
    fn window(&self) -> Set {
        let mut window = Set::new();
        for at in self.first..self.horizon().0 {
            if self.done[at] {
                insert(&mut window, at - self.first);
            }
        }
        window
    }

    /// The completed operations that may come next, earliest return first.
    fn candidates(&self) -> (Vec<usize>, u64) {
        let (end, least_end) = self.horizon();
        let mut candidates: Vec<usize> = (self.first..end).filter(|at| !self.done[*at]).collect();
        candidates.sort_by_key(|at| self.completed[*at].ended);
        (candidates, least_end)
    }

    /// The moves without unknown operations, and whether they make all other moves unnecessary.
    fn moves(&mut self, state: &M::State, used: &Set) -> (Vec<Move<M::State>>, bool) {
        let mut moves = Vec::new();
        for next in self.candidates().0 {
            let Some(after) = self.step(state, self.completed[next]) else {
                continue;
            };
            let is_read = self.is_read[next];
            let this = Move { through: Vec::new(), next, state: after, used: used.clone() };
            if is_read {
                return (vec![this], true);
            }
            moves.push(this);
        }
        (moves, false)
    }

    /// The moves that first take unknown operations, shortest first.
    fn moves_through_unknown(&mut self, state: &M::State, used: &Set) -> Vec<Move<M::State>> {
        let (candidates, least_end) = self.candidates();
        let mut relevant = self.relevant(&candidates);
        relevant.retain(|unknown| self.unknown[*unknown].called <= least_end && !contains(used, *unknown));
        let mut reached = vec![(state.clone(), used.clone(), Vec::new())];
        let mut moves = Vec::new();
        let mut at = 0;
        while at < reached.len() && !self.work.is_exhausted() {
            let (before, used, through) = reached[at].clone();
            for unknown in relevant.iter().copied() {
                let is_twin_left = self.twins[unknown].is_some_and(|twin| !contains(&used, twin));
                let sees_last =
                    |last: &usize| is_seen(&self.unknown_leaves[*last], &self.unknown_sees[unknown]);
                if is_twin_left || contains(&used, unknown) || !through.last().is_none_or(sees_last) {
                    continue;
                }
                let Some(after) = self.step(&before, self.unknown[unknown]) else {
                    continue;
                };
                let mut used = used.clone();
                insert(&mut used, unknown);
                // This also skips operations that leave the state unchanged.
                if reached.iter().any(|(state, before, _)| *state == after && is_subset(before, &used)) {
                    continue;
                }
                let mut through = through.clone();
                through.push(unknown);
                for next in candidates.iter().copied() {
                    if is_seen(&self.unknown_leaves[unknown], &self.completed_sees[next])
                        && let Some(state) = self.step(&after, self.completed[next])
                    {
                        moves.push(Move { through: through.clone(), next, state, used: used.clone() });
                    }
                }
                reached.push((after, used, through));
            }
            at += 1;
        }
        moves
    }

    /// The unknown operations that a candidate observes, directly or through other unknown operations.
    fn relevant(&self, candidates: &[usize]) -> BTreeSet<usize> {
        let mut relevant = BTreeSet::new();
        let mut to_explain: Vec<_> = candidates.iter().map(|at| &self.completed_sees[*at]).collect();
        while let Some(sees) = to_explain.pop() {
            let Marks::These(marks) = sees else {
                return (0..self.unknown.len()).collect();
            };
            let named = marks.iter().map(|mark| Some(mark.clone())).chain([None]);
            for unknown in named.filter_map(|mark| self.leaving.get(&mark)).flatten() {
                if relevant.insert(*unknown) {
                    to_explain.push(&self.unknown_sees[*unknown]);
                }
            }
        }
        relevant
    }

    fn step(&mut self, state: &M::State, item: Item<'_, M>) -> Option<M::State> {
        self.work.steps += 1;
        self.model.step(state, item.request, item.response)
    }

    fn order(&self, frames: &[Frame<M::State>]) -> Vec<usize> {
        let unknown = |at: &usize| self.unknown[*at].index;
        let indexes = frames.iter().flat_map(|frame| {
            frame.through.iter().map(unknown).chain(frame.by.map(|at| self.completed[at].index))
        });
        indexes.collect()
    }
}

fn is_seen<M: Ord>(leaves: &Marks<M>, sees: &Marks<M>) -> bool {
    match (leaves, sees) {
        (Marks::These(leaves), Marks::These(sees)) => leaves.iter().any(|mark| sees.contains(mark)),
        (Marks::Any, _) | (_, Marks::Any) => true,
    }
}

fn state_of<S: Clone>(frames: &[Frame<S>]) -> S {
    frames.last().expect("the stack is not empty").state.clone()
}

fn contains(set: &Set, member: usize) -> bool {
    set.get(member / 64).is_some_and(|word| word & (1 << (member % 64)) != 0)
}

fn insert(set: &mut Set, member: usize) {
    let word = member / 64;
    if set.len() <= word {
        set.resize(word + 1, 0);
    }
    set[word] |= 1 << (member % 64);
}

fn is_subset(small: &Set, large: &Set) -> bool {
    small.iter().enumerate().all(|(at, word)| word & !large.get(at).copied().unwrap_or(0) == 0)
}
