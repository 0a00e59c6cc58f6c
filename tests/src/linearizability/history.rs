//! `History`: client operations and their outcomes, in real-time order.

use std::io::{self, BufRead, Write};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// One client request and its outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation<O, R> {
    /// The client, for display only.
    pub client: u64,
    /// The time of the call, at or before the moment the request was sent.
    pub called: Moment,
    /// The request.
    pub request: O,
    /// The time of the return, at or after the moment the response arrived. `None` if the operation is still
    /// pending.
    pub ended: Option<Moment>,
    /// The outcome.
    pub outcome: Outcome<R>,
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome<R> {
    /// It took effect, and this was the response.
    Returned(R),
    /// It certainly did not take effect and never will.
    Absent,
    /// It may have taken effect, may still do so at any time, or never.
    Unknown,
}

/// A moment of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    /// Its position among all moments of the history. Only this defines the order, because clocks may be
    /// coarse.
    pub order: u64,
    /// Nanoseconds since the start, for display only.
    pub at_ns: u64,
}

/// Client operations and their outcomes, in the order of their calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct History<O, R> {
    operations: Vec<Operation<O, R>>,
    next_order: u64,
    counts: Counts,
}

/// Identifies an operation of a [`History`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationId(usize);

/// The number of operations with each outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Operations with a response.
    pub returned: usize,
    /// Operations that certainly did not take effect.
    pub absent: usize,
    /// Operations with an unknown outcome, including pending ones.
    pub unknown: usize,
}

impl Counts {
    fn of<R>(&mut self, outcome: &Outcome<R>) -> &mut usize {
        match outcome {
            Outcome::Returned(_) => &mut self.returned,
            Outcome::Absent => &mut self.absent,
            Outcome::Unknown => &mut self.unknown,
        }
    }
}

impl<O, R> Default for History<O, R> {
    fn default() -> Self {
        Self { operations: Vec::new(), next_order: 0, counts: Counts::default() }
    }
}

impl<O, R> History<O, R> {
    /// An empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records a call, before its request is sent. Its outcome is unknown until [`end`](Self::end).
    pub fn call(&mut self, client: u64, at: Duration, request: O) -> OperationId {
        let called = self.moment(at);
        self.operations.push(Operation { client, called, request, ended: None, outcome: Outcome::Unknown });
        self.counts.unknown += 1;
        OperationId(self.operations.len() - 1)
    }

    /// Records the outcome of an operation, after its response has arrived.
    ///
    /// # Panics
    ///
    /// If the operation has already ended, or belongs to another history.
    pub fn end(&mut self, id: OperationId, at: Duration, outcome: Outcome<R>) {
        let ended = self.moment(at);
        let operation = &mut self.operations[id.0];
        assert!(operation.ended.is_none(), "operation {} was ended twice", id.0);
        operation.ended = Some(ended);
        self.counts.unknown -= 1;
        *self.counts.of(&outcome) += 1;
        operation.outcome = outcome;
    }

    /// All operations, in the order of their calls.
    pub fn operations(&self) -> &[Operation<O, R>] {
        &self.operations
    }

    /// The number of operations with each outcome.
    pub fn counts(&self) -> Counts {
        self.counts
    }

    fn moment(&mut self, at: Duration) -> Moment {
        let order = self.next_order;
        self.next_order += 1;
        Moment { order, at_ns: u64::try_from(at.as_nanos()).unwrap_or(u64::MAX) }
    }
}

impl<O: Serialize, R: Serialize> History<O, R> {
    /// Writes the history as JSON, one operation per line.
    ///
    /// # Errors
    ///
    /// Those of `to`.
    pub fn write(&self, to: impl Write) -> io::Result<()> {
        let mut to = io::BufWriter::new(to);
        for operation in &self.operations {
            serde_json::to_writer(&mut to, operation)?;
            to.write_all(b"\n")?;
        }
        to.flush()
    }
}

impl<O: DeserializeOwned, R: DeserializeOwned> History<O, R> {
    /// Reads what [`write`](Self::write) has written.
    ///
    /// # Errors
    ///
    /// Those of `from`, and [`io::ErrorKind::InvalidData`] with the number of an invalid line.
    pub fn read(from: impl BufRead) -> io::Result<Self> {
        let mut history = Self::new();
        let mut last_call = None;
        for (line, number) in from.lines().zip(1_u64..) {
            let invalid =
                |what: String| io::Error::new(io::ErrorKind::InvalidData, format!("line {number}: {what}"));
            let operation: Operation<O, R> =
                serde_json::from_str(&line?).map_err(|error| invalid(error.to_string()))?;
            let called = operation.called.order;
            if last_call.is_some_and(|last| called <= last) {
                return Err(invalid(format!("its call, {called}, is not after that of the line before")));
            }
            last_call = Some(called);
            history.next_order = history.next_order.max(called + 1);
            match (&operation.ended, &operation.outcome) {
                (Some(ended), _) if ended.order <= called => {
                    return Err(invalid(format!(
                        "it ends at {}, not after its call at {called}",
                        ended.order
                    )));
                }
                (Some(ended), _) => history.next_order = history.next_order.max(ended.order + 1),
                (None, Outcome::Unknown) => {}
                (None, Outcome::Returned(_) | Outcome::Absent) => {
                    return Err(invalid("it has an outcome and no end".to_string()));
                }
            }
            *history.counts.of(&operation.outcome) += 1;
            history.operations.push(operation);
        }
        Ok(history)
    }
}

/// Records the operations of many clients in one [`History`]. Clones record in the same history.
pub struct Recorder<O, R> {
    history: Arc<Mutex<History<O, R>>>,
    clock: Arc<dyn Fn() -> Duration + Send + Sync>,
}

/// A pending operation. Dropping it records an unknown outcome.
#[must_use = "record the outcome"]
#[derive(Debug)]
pub struct Call<O, R> {
    recorder: Recorder<O, R>,
    id: OperationId,
    outcome: Outcome<R>,
}

impl<O, R> Clone for Recorder<O, R> {
    fn clone(&self) -> Self {
        Self { history: Arc::clone(&self.history), clock: Arc::clone(&self.clock) }
    }
}

impl<O, R> Default for Recorder<O, R> {
    fn default() -> Self {
        Self::new()
    }
}

impl<O, R> std::fmt::Debug for Recorder<O, R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Recorder").field("counts", &self.lock().counts()).finish()
    }
}

impl<O, R> Recorder<O, R> {
    /// An empty history, timed by the monotonic clock from now on.
    pub fn new() -> Self {
        let begin = Instant::now();
        Self::with_clock(move || begin.elapsed())
    }

    /// An empty history with a custom clock, such as a simulation's. The clock must not call the recorder.
    pub fn with_clock(clock: impl Fn() -> Duration + Send + Sync + 'static) -> Self {
        Self { history: Arc::new(Mutex::new(History::new())), clock: Arc::new(clock) }
    }

    /// Records a call. Call this before sending the request.
    pub fn call(&self, client: u64, request: O) -> Call<O, R> {
        let id = self.lock().call(client, (self.clock)(), request);
        Call { recorder: self.clone(), id, outcome: Outcome::Unknown }
    }

    /// The history so far. Pending operations have an unknown outcome in it.
    pub fn history(&self) -> History<O, R>
    where
        O: Clone,
        R: Clone,
    {
        self.lock().clone()
    }

    /// The number of operations with each outcome so far.
    pub fn counts(&self) -> Counts {
        self.lock().counts()
    }

    fn lock(&self) -> MutexGuard<'_, History<O, R>> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<O, R> Call<O, R> {
    /// Modifies the recorded request, for operations that are not fully known at their call.
    #[doc(hidden)]
    pub fn amend(&self, change: impl FnOnce(&mut O)) {
        change(&mut self.recorder.lock().operations[self.id.0].request);
    }

    /// It took effect, and this is the response. To be called after the response has arrived.
    pub fn returned(self, response: R) {
        self.ended(Outcome::Returned(response));
    }

    /// It certainly did not take effect and never will.
    pub fn absent(self) {
        self.ended(Outcome::Absent);
    }

    /// It may have taken effect, may still do so, or never.
    pub fn unknown(self) {
        self.ended(Outcome::Unknown);
    }

    /// Records the outcome.
    pub fn ended(mut self, outcome: Outcome<R>) {
        self.outcome = outcome;
    }
}

impl<O, R> Drop for Call<O, R> {
    fn drop(&mut self) {
        let outcome = std::mem::replace(&mut self.outcome, Outcome::Unknown);
        let at = (self.recorder.clock)();
        self.recorder.lock().end(self.id, at, outcome);
    }
}
