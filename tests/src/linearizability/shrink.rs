//! Shrinks a violation: removes or relaxes operations as long as the history stays non-linearizable.
//!
//! Each step only relaxes the history, so shrinking never introduces a violation. A read-only operation is
//! removed. Any other gets an unknown outcome, and is removed if no operation observed it.

use std::ops::Range;
use std::time::Instant;

use super::check::{Limits, Work, linearize, without_unobserved};
use super::model::Model;
use super::search::{Deepest, Found, Item};

/// A subset of the operations that is still not linearizable.
pub(super) struct Shrunk<'a, M: Model> {
    pub(super) items: Vec<Item<'a, M>>,
    pub(super) deepest: Deepest<M::State>,
    pub(super) is_minimal: bool,
}

/// Shrinks the non-linearizable `items`. `deepest` is the result of their failed search.
pub(super) fn shrink<'a, M: Model>(
    model: &M,
    key: &M::Key,
    items: &[Item<'a, M>],
    deepest: Deepest<M::State>,
    limits: &Limits,
) -> Shrunk<'a, M> {
    let cut = until(items, deepest.ended);
    let best = Shrunk { items: without_unobserved(model, items), deepest, is_minimal: false };
    let deadline = Instant::now() + limits.time_max;
    let mut shrinking = Shrinking { model, key, limits, deadline, steps_max: limits.steps_max, best };
    // No linearization gets past this return, so later operations are usually irrelevant.
    shrinking.try_with(&cut);
    // Remove reads first. Unknown operations that only they observed disappear too, which makes later
    // attempts cheaper.
    shrinking.relax_chunks(Scope::Reads);
    shrinking.relax_chunks(Scope::Everything);
    shrinking.best
}

struct Shrinking<'m, 'a, M: Model> {
    model: &'m M,
    key: &'m M::Key,
    limits: &'m Limits,
    deadline: Instant,
    /// The budget of one attempt. A relaxed history can cost far more than the original, and is then better
    /// skipped.
    steps_max: u64,
    best: Shrunk<'a, M>,
}

/// The operations that a pass removes or relaxes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Reads,
    Everything,
}

impl<'a, M: Model> Shrinking<'_, 'a, M> {
    /// Adopts `items` if they are not linearizable either. Returns `false` if they are, or if the search
    /// exceeds its budget.
    fn try_with(&mut self, items: &[Item<'a, M>]) -> bool {
        let mut work = Work::new(&Limits { steps_max: self.steps_max, ..*self.limits }, self.deadline);
        match linearize(self.model, self.key, items, &mut work) {
            Found::Nothing(deepest) => {
                self.best =
                    Shrunk { items: without_unobserved(self.model, items), deepest, is_minimal: false };
                self.steps_max = self.limits.steps_max.min(10_000 + 10 * work.steps);
                true
            }
            Found::Order | Found::Exhausted => false,
        }
    }

    /// Relaxes ever smaller chunks, until no single operation can be relaxed.
    fn relax_chunks(&mut self, scope: Scope) {
        let mut size = self.best.items.len();
        loop {
            size = size.div_ceil(2);
            let mut begin = 0;
            let mut has_changed = false;
            while begin < self.best.items.len() {
                if self.deadline <= Instant::now() {
                    return;
                }
                let end = self.best.items.len().min(begin + size);
                // After a success, retry this position: it holds other operations now, or the same ones
                // cannot be relaxed again.
                match relaxed(self.model, &self.best.items, begin..end, scope) {
                    Some(items) if self.try_with(&items) => has_changed = true,
                    Some(_) | None => begin = end,
                }
            }
            if size == 1 && !has_changed {
                self.best.is_minimal = scope == Scope::Everything;
                return;
            }
        }
    }
}

/// The history as it was at position `end`.
fn until<'a, M: Model>(items: &[Item<'a, M>], end: u64) -> Vec<Item<'a, M>> {
    let called = items.iter().filter(|item| item.called <= end);
    called.map(|item| if item.ended <= end { *item } else { with_unknown_outcome(item) }).collect()
}

/// Removes or relaxes the operations in `range`. Returns `None` if that changes nothing.
fn relaxed<'a, M: Model>(
    model: &M,
    items: &[Item<'a, M>],
    range: Range<usize>,
    scope: Scope,
) -> Option<Vec<Item<'a, M>>> {
    let mut has_changed = false;
    let mut relaxed = Vec::new();
    for (at, item) in items.iter().enumerate() {
        let is_read = model.leaves(item.request, item.response).is_none();
        if !range.contains(&at) || item.response.is_none() || (scope == Scope::Reads && !is_read) {
            relaxed.push(*item);
            continue;
        }
        has_changed = true;
        if !is_read {
            relaxed.push(with_unknown_outcome(item));
        }
    }
    has_changed.then_some(relaxed)
}

fn with_unknown_outcome<'a, M: Model>(item: &Item<'a, M>) -> Item<'a, M> {
    Item { response: None, ended: u64::MAX, ..*item }
}
