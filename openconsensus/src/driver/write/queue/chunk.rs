//! The unit in which the write queue stores commands.

use std::ops::{AddAssign, SubAssign};
use std::time::Instant;

use crate::driver::write::load::Load;
use crate::driver::write::responders::Responder;
use crate::engine::driving::pending::Run;
use crate::types::{Commands, TypeConfig};

use super::write_bytes;

/// One or more consecutive commands with the same enqueue mode.
pub(super) struct Chunk<C: TypeConfig> {
    pub(super) commands: Commands<C>,
    pub(super) responder: Responder<C>,
    pub(super) bytes: u64,
    /// When the first command was queued.
    pub(super) since: Instant,
    pub(super) mode: EnqueueMode,
}

/// How the commands of a chunk were submitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnqueueMode {
    /// Each command has its own caller.
    Single,
    /// Each command is one item of a stream.
    Streamed,
    /// One caller submitted all commands, and waits for capacity.
    Batch,
    /// A batch whose caller has already written a part of its commands.
    LaterBatch,
    /// One caller submitted all commands, and is rejected if they would have to wait.
    TryBatch,
}

impl EnqueueMode {
    /// Whether the commands may be appended separately.
    pub(super) fn may_split(self) -> bool {
        matches!(self, Self::Single | Self::Streamed)
    }

    /// Whether the queue may reject the commands to stay short. That would leave a gap in a stream or a large
    /// call, which also bound themselves.
    pub(super) fn may_shed(self) -> bool {
        !matches!(self, Self::Streamed | Self::LaterBatch)
    }

    /// How many calls the `commands` of one chunk are, as evidence of how long callers wait. A stream is
    /// none: it may be dropped at any item, and bounds itself.
    pub(crate) fn calls(self, commands: u64) -> u64 {
        match self {
            Self::Single => commands,
            Self::Batch | Self::LaterBatch | Self::TryBatch => commands.min(1),
            Self::Streamed => 0,
        }
    }
}

/// What some chunks hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) all: Load,
    /// The part that the queue may reject. Only that fills a short queue, or a stream would keep out all
    /// other callers.
    pub(super) sheddable: Load,
    pub(super) calls: u64,
}

impl Tally {
    pub(super) fn new(mode: EnqueueMode, all: Load) -> Self {
        let sheddable = if mode.may_shed() { all } else { Load::default() };
        Self { all, sheddable, calls: mode.calls(all.commands) }
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.all += other.all;
        self.sheddable += other.sheddable;
        self.calls += other.calls;
    }
}

impl SubAssign for Tally {
    fn sub_assign(&mut self, other: Self) {
        self.all -= other.all;
        self.sheddable -= other.sheddable;
        self.calls -= other.calls;
    }
}

impl<C: TypeConfig> Chunk<C> {
    pub(super) fn load(&self) -> Load {
        Load { commands: self.commands.len() as u64, bytes: self.bytes }
    }

    pub(super) fn tally(&self) -> Tally {
        Tally::new(self.mode, self.load())
    }

    /// Those that wait for a response before they write again.
    pub(super) fn callers(&self) -> u64 {
        match self.mode {
            EnqueueMode::Single => self.commands.len() as u64,
            EnqueueMode::Batch | EnqueueMode::TryBatch => 1,
            EnqueueMode::Streamed | EnqueueMode::LaterBatch => 0,
        }
    }

    /// How many commands fit into `room`. One caller's batch is never split.
    pub(super) fn count_within(&self, room: Load) -> usize {
        if self.load().fits(room) {
            return self.commands.len();
        }
        if !self.mode.may_split() {
            return 0;
        }
        let mut load = Load::default();
        let fits = |bytes: &&u64| {
            load += Load { commands: 1, bytes: write_bytes(**bytes) };
            load.fits(room)
        };
        self.commands.sizes().iter().take_while(fits).count()
    }

    /// The fewest commands that can be taken.
    pub(super) fn min_count(&self) -> usize {
        if self.mode.may_split() { 1 } else { self.commands.len() }
    }

    /// Keeps the first `count` commands and returns the others.
    pub(super) fn split_off(&mut self, count: usize) -> Self {
        let commands = self.commands.split_off(count.min(self.commands.len()));
        let bytes = commands.sizes().iter().copied().map(write_bytes).sum();
        self.bytes -= bytes;
        let responder = self.responder.split_off(self.commands.len());
        Self { commands, responder, bytes, since: self.since, mode: self.mode }
    }
}
