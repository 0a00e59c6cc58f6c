//! What is measured in a cell.

use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};

use clap::ValueEnum;

/// One number of a cell. Less is better, except for the throughput.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Figure {
    /// The longest time for which a group had open calls and acknowledged none. The calls are writes, unless
    /// a cause says otherwise.
    Gap,
    /// The 90th percentile of the time that a call took, with its retries. In an operation for hosts, the
    /// 99th.
    Wait,
    /// Acknowledged calls per second. If there is a hot group, its writes.
    Throughput,
    /// Calls that were rejected for good, timed out, or have an unknown outcome. Also the failed transfers of
    /// a hand-over.
    Failed,
    /// Changes of leader. After a hand-over, also those that an even spread would still take.
    Leaders,
    /// Calls of `build_snapshot`. If those of the neighbours are long, the most that a host runs at once.
    Builds,
    /// Calls of `install_snapshot`, or likewise the most at once.
    Snapshots,
    /// The most entries in one log. On a disk that can fill, the most KiB in all its logs. Beside a slow
    /// host, the most KiB that host 1 has in memory.
    Log,
    /// The kinds of health fault that were raised on healthy nodes.
    Faults,
    /// The operation's duration, without the time for which it keeps a node away or a fault going.
    Time,
}

impl Figure {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    pub(crate) fn is_worse(self, value: u64, than: u64) -> bool {
        if self == Self::Throughput { value < than } else { than < value }
    }
}

/// A value for each figure.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Figures<T = u64>([T; Figure::Time as usize + 1]);

impl<T> Index<Figure> for Figures<T> {
    type Output = T;

    fn index(&self, figure: Figure) -> &T {
        &self.0[figure as usize]
    }
}

impl<T> IndexMut<Figure> for Figures<T> {
    fn index_mut(&mut self, figure: Figure) -> &mut T {
        &mut self.0[figure as usize]
    }
}

/// The result of one cell with one seed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcome {
    pub figures: Figures,
    /// The names of the faults and errors.
    pub notes: BTreeSet<String>,
    /// The operation failed, or ran out of time.
    pub is_unfinished: bool,
}

/// The quartiles of a figure over the seeds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Spread {
    pub low: u64,
    pub median: u64,
    pub high: u64,
}

impl Spread {
    pub(crate) fn of(outcomes: &[Outcome], figure: Figure) -> Self {
        let values = sorted(outcomes, figure);
        let (quarter, last) = (values.len() / 4, values.len() - 1);
        Self { low: values[quarter], median: values[last / 2], high: values[last - quarter] }
    }
}

/// The values of a figure in these outcomes, in ascending order.
pub(crate) fn sorted(outcomes: &[Outcome], figure: Figure) -> Vec<u64> {
    let mut values = Vec::from_iter(outcomes.iter().map(|outcome| outcome.figures[figure]));
    values.sort_unstable();
    values
}
