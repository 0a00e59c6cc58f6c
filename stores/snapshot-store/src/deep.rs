//! Runs the recursive code of a state on a stack that is large enough for it.
//!
//! Commands can nest a state without bound, and `Clone`, `PartialEq`, serde and `Drop` recurse once per
//! level. A stack overflow would abort the process, on every node and again after each restart.

use std::ops::{Deref, DerefMut};
use std::panic::resume_unwind;
use std::time::{Duration, Instant};
use std::{mem, thread};

use openconsensus::MessagePackOptions;
use openconsensus_store_state::catch_panic;

use crate::state::State;

/// How deep the state of a snapshot may be nested.
const LEVELS_MAX: u32 = 16_384;
/// Several times what a debug build needs. It is address space: only the part in use takes memory.
const STACK_BYTES_PER_LEVEL: usize = 16 << 10;
/// Writes wait for the clone, and would wait for a check of its depth too. Up to this many entries after a
/// snapshot none is needed: the stack has 1 KiB for the levels that each of them added.
const UNCHECKED_ENTRIES_MAX: u64 = 1 << 18;

/// Calls `work` with options whose depth limit fits the stack that it runs on.
pub(crate) fn on_large_stack<T: Send>(work: impl FnOnce(MessagePackOptions) -> T + Send) -> T {
    let (mut work, mut result) = (Some(work), None);
    run_on_large_stack(&mut |options| result = work.take().map(|work| work(options)));
    result.expect("the work runs once")
}

/// Not generic, so that the code of the thread is compiled once.
fn run_on_large_stack(mut run: &mut (dyn FnMut(MessagePackOptions) + Send)) {
    let joined = thread::scope(|scope| {
        let mut options = MessagePackOptions::default();
        options.levels_max = LEVELS_MAX;
        let thread = thread::Builder::new().name("state codec".into());
        let (thread, run) = (thread.stack_size(LEVELS_MAX as usize * STACK_BYTES_PER_LEVEL), &mut run);
        thread.spawn_scoped(scope, move || run(options)).map(|thread| thread.join())
    });
    match joined {
        Ok(result) => result.unwrap_or_else(|panic| resume_unwind(panic)),
        Err(error) => {
            tracing::warn!(%error, "cannot start a thread with a large stack, so the state may be nested less deep");
            run(MessagePackOptions::default())
        }
    }
}

/// A state that any thread may drop.
pub(crate) struct Deep<S> {
    state: S,
    /// A pointer, because `Drop` can have no bound that `StateReader` lacks.
    discard: fn(&mut S),
}

impl<S: State> Deep<S> {
    pub(crate) fn new(state: S) -> Self {
        Self { state, discard: discard::<S> }
    }

    /// Clones a state that has applied `entries` since its last snapshot. After very many, it first checks
    /// that the state is not too deep. Also returns how long all that took.
    pub(crate) fn clone_of(state: &S, entries: u64) -> Result<(Self, Duration), String> {
        on_large_stack(|options| {
            let began = Instant::now();
            if UNCHECKED_ENTRIES_MAX < entries {
                options.encoded_bytes(state).map_err(|error| format!("it cannot be encoded: {error}"))?;
            }
            Ok((Self::new(state.clone()), began.elapsed()))
        })
    }

    /// Drops a state on the calling thread, whose stack was large enough to clone or encode it.
    pub(crate) fn drop_here(mut self) {
        self.discard = |_| {};
    }
}

/// Leaks a state that is nested too deep to be dropped.
fn discard<S: State>(state: &mut S) {
    on_large_stack(|options| {
        let (encoded, state) = (catch_panic(|| options.encoded_bytes(state)), mem::take(state));
        if matches!(encoded, Ok(Err(error)) if error.0.contains("nested too deep")) {
            mem::forget(state);
        }
    });
}

impl<S> Drop for Deep<S> {
    fn drop(&mut self) {
        (self.discard)(&mut self.state);
    }
}

impl<S: State> Default for Deep<S> {
    fn default() -> Self {
        Self::new(S::default())
    }
}

impl<S> Deref for Deep<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.state
    }
}

impl<S> DerefMut for Deep<S> {
    fn deref_mut(&mut self) -> &mut S {
        &mut self.state
    }
}
