//! Crash points, and the strategies that choose which unsynced changes survive.

use std::ops::Range;

use fastrand::Rng;

use super::content::Time;
use super::files::{SimDisk, State};

/// A snapshot of the disk between two operations.
#[derive(Clone, Debug)]
pub(crate) struct CrashPoint {
    pub(super) state: State,
    /// The number of the last completed operation.
    pub(crate) operation: Time,
    /// The number of log calls that had been acknowledged. `issued` also counts those in flight.
    pub(crate) acknowledged: usize,
    pub(crate) issued: usize,
    /// A description of the last operation.
    pub(crate) what: String,
}

/// Which unsynced changes survive a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Survival {
    Nothing,
    Everything,
    /// Bit `i` says whether the `i`-th choice keeps its newest version.
    Combination(u64),
    /// The changes up to some time: writes reached the disk in order.
    Prefix(u64),
    /// The changes after some time: later writes overtook earlier ones.
    Suffix(u64),
    /// All but one sector or directory change.
    AllButOne(u64),
    /// Only one sector or directory change.
    OnlyOne(u64),
    /// A random version of each 512-byte sector.
    Sectors(u64),
    /// A random version of each 4096-byte page.
    Pages(u64),
    /// Like `Sectors`, but sectors are also torn internally.
    Pieces(u64),
}

impl Survival {
    /// About `most` ways to crash at `point`. Exhaustive if there are few enough combinations.
    pub(crate) fn sample(point: &CrashPoint, most: usize, random: &mut Rng) -> Vec<Self> {
        let choices = point.state.choices();
        if choices == 0 {
            return vec![Self::Nothing];
        }
        if choices < 12 && 1 << choices <= most {
            return (0..1 << choices).map(Self::Combination).collect();
        }
        let mut all = vec![Self::Nothing, Self::Everything];
        while all.len() < most.max(2) {
            let seed = random.u64(..);
            all.push(match all.len() % 7 {
                0 | 1 => Self::Sectors(seed),
                2 if all.len() % 2 == 0 => Self::Pages(seed),
                2 => Self::Pieces(seed),
                3 => Self::Prefix(seed),
                4 => Self::AllButOne(seed),
                5 => Self::Suffix(seed),
                _ => Self::OnlyOne(seed),
            });
        }
        all
    }
}

/// Chooses the surviving version of each sector, length and directory change. The order of the queries
/// depends only on the disk, so a seed is reproducible.
pub(super) struct Choice {
    survival: Survival,
    random: Rng,
    queries: u64,
    choices: u64,
    cutoff: Time,
    /// For [`Survival::Pages`]: the current page, and the time of its chosen version.
    page: Option<(usize, Option<Time>)>,
}

impl Choice {
    fn new(survival: Survival, state: &State, latest: Time) -> Self {
        let seed = match survival {
            Survival::Nothing | Survival::Everything | Survival::Combination(_) => 0,
            Survival::Prefix(seed)
            | Survival::Suffix(seed)
            | Survival::AllButOne(seed)
            | Survival::OnlyOne(seed)
            | Survival::Sectors(seed)
            | Survival::Pages(seed)
            | Survival::Pieces(seed) => seed,
        };
        let mut random = Rng::with_seed(seed);
        // Unsynced changes are recent, so pick the cutoff among the last operations.
        let cutoff = latest.saturating_sub(random.u64(0..40));
        let choices = state.choices() as u64;
        Self { survival, random, queries: 0, choices, cutoff, page: None }
    }

    /// Starts the choices for the next file.
    pub(super) fn begin_file(&mut self) {
        self.page = None;
    }

    /// Picks one of the versions written at `times`, or `None` for the durable one. `sector` is `None` for
    /// lengths and directory changes.
    pub(super) fn version(&mut self, sector: Option<usize>, times: &[Time]) -> Option<usize> {
        let newest = times.len().checked_sub(1)?;
        let number = self.queries;
        self.queries += 1;
        let is_chosen = |seed: u64| seed % self.choices.max(1) == number;
        match self.survival {
            Survival::Nothing => None,
            Survival::Everything => Some(newest),
            Survival::Combination(bits) => (bits >> number & 1 == 1).then_some(newest),
            Survival::Prefix(_) => times.iter().rposition(|time| *time <= self.cutoff),
            Survival::Suffix(_) => (self.cutoff < times[newest]).then_some(newest),
            Survival::AllButOne(seed) => (!is_chosen(seed)).then_some(newest),
            Survival::OnlyOne(seed) => is_chosen(seed).then_some(newest),
            Survival::Sectors(_) | Survival::Pieces(_) => self.any(times),
            Survival::Pages(_) => {
                let Some(page) = sector.map(|sector| sector / 8) else { return self.any(times) };
                let until = match self.page {
                    Some((same, until)) if same == page => until,
                    Some(_) | None => {
                        let until = self.any(times).map(|number| times[number]);
                        self.page = Some((page, until));
                        until
                    }
                };
                times.iter().rposition(|time| until.is_some_and(|until| *time <= until))
            }
        }
    }

    /// The bytes of a surviving sector version that reached the disk.
    pub(super) fn piece(&mut self, len: usize) -> Range<usize> {
        if let Survival::Pieces(_) = self.survival {
            let (a, b) = (self.random.usize(0..=len), self.random.usize(0..=len));
            return a.min(b)..a.max(b);
        }
        0..len
    }

    /// Picks the durable version half of the time.
    fn any(&mut self, times: &[Time]) -> Option<usize> {
        if self.random.bool() {
            return None;
        }
        // Favour the newest version.
        let newest = times.len() - 1;
        Some(if self.random.bool() { newest } else { self.random.usize(0..=newest) })
    }
}

impl CrashPoint {
    /// The disk after a power loss.
    pub(crate) fn survive(&self, survival: Survival) -> SimDisk {
        let mut choice = Choice::new(survival, &self.state, self.operation);
        SimDisk::of(self.state.crashed(&mut choice))
    }

    /// Whether a segment was renamed or removed since the last fsync of the directory.
    pub(crate) fn has_unsynced_segment_name(&self) -> bool {
        self.state.has_unsynced_segment_name()
    }

    /// The disk after a process kill: all writes are visible, and unsynced ones are still not durable.
    pub(crate) fn killed(&self) -> SimDisk {
        SimDisk::of(self.state.clone())
    }
}
