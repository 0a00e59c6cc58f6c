//! Chooses the kills and power losses of a scenario, and checks what each leaves.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use fastrand::Rng;
use openconsensus_tests::disk::tree::{Loss, Tree};

use super::recording::{Acknowledged, Point, record};

/// A program under test.
pub(super) trait Scenario {
    /// Writes the files that are durable from the start.
    fn prepare(_root: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Recovers what is in `root`, changes it, and calls [`acknowledge`](super::acknowledge).
    fn run(root: &Path) -> io::Result<()>;

    /// Recovers what a power loss has left in `root`, and fails if something is missing.
    fn check(root: &Path, acknowledged: &Acknowledged) -> io::Result<()>;

    /// Whether `run` must also make an unsynced copy of its files durable.
    const IS_COPIED: bool = true;
}

/// Where the first process crashes.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Effort {
    /// At one random point.
    Sample,
    /// Once at each distinct directory fsync that has unsynced names, and at a few random points.
    EachSite,
    /// At every point.
    Points,
    /// At every point, combined with every point of the second process.
    Pairs,
}

pub(super) fn assert_survives<S: Scenario>(effort: Effort) {
    let seed = std::env::var("POWER_LOSS_SEED").map_or(0, |seed| seed.parse().expect("a seed is a number"));
    let asked = std::env::var("POWER_LOSS_EFFORT").unwrap_or_default();
    let effort = match asked.as_str() {
        "" => effort,
        "points" => Effort::Points,
        "pairs" => Effort::Pairs,
        other => panic!("POWER_LOSS_EFFORT is `points` or `pairs`, not {other:?}"),
    };
    if let Err(error) = explore::<S>(effort, seed) {
        panic!(
            "{error}\n\nRepeat it with:\n  POWER_LOSS_EFFORT={asked} POWER_LOSS_SEED={seed} cargo test -p {} \
             --test {} -- --include-ignored {}\n",
            env!("CARGO_PKG_NAME"),
            env!("CARGO_CRATE_NAME"),
            std::thread::current().name().unwrap_or_default()
        );
    }
}

pub(super) fn explore<S: Scenario>(effort: Effort, seed: u64) -> io::Result<()> {
    let initial = temporary()?;
    let mut random = Rng::with_seed(seed);
    S::prepare(initial.path())?;
    let points = record(Tree::of(initial.path())?, Acknowledged::default(), S::run)?;
    let (exit, fsyncs) = points.split_last().expect("the exit is a point");
    ensure(!fsyncs.is_empty(), "no fsync was recorded")?;
    lose_power::<S>(exit, Loss::All)?;
    let mut checks = 1;
    let crashes = choose(fsyncs, effort, &mut random);
    for point in &crashes {
        if matches!(effort, Effort::Points | Effort::Pairs) {
            lose_power::<S>(point, Loss::All)?;
            checks += 1;
        }
        lose_power::<S>(point, Loss::Random(random.u64(..)))?;
        let restarted = record(point.disk.clone(), point.acknowledged.clone(), S::run);
        checks += 1 + restarted
            .and_then(|later| lose_power_later::<S>(&later, &point.acknowledged, effort, &mut random))
            .map_err(|error| {
                io::Error::other(format!("killed {}, and restarted:\n{error}", describe(point)))
            })?;
    }
    if S::IS_COPIED && effort != Effort::Sample {
        let nothing = Acknowledged::default();
        let mut later = record(exit.disk.copied(), nothing.clone(), S::run)?;
        later.retain(|point| point.acknowledged != nothing);
        checks += lose_power_later::<S>(&later, &nothing, effort, &mut random)
            .map_err(|error| io::Error::other(format!("started on an unsynced copy:\n{error}")))?;
    }
    println!("{} fsyncs, {} kills, {checks} power losses", fsyncs.len(), crashes.len());
    Ok(())
}

fn choose<'a>(points: &'a [Point], effort: Effort, random: &mut Rng) -> Vec<&'a Point> {
    match effort {
        Effort::Sample => random.choose_multiple(points, 1),
        Effort::Points | Effort::Pairs => points.iter().collect(),
        Effort::EachSite => {
            let mut seen = BTreeSet::new();
            let is_new_site = |point: &&Point| {
                let (names, next) = (point.disk.unsynced_names(), point.next_fsync.as_deref());
                let mut names: Vec<_> = names.iter().filter(|name| name.parent() == next).collect();
                names.sort();
                !names.is_empty() && seen.insert(format!("{names:?}").replace(char::is_numeric, ""))
            };
            points.iter().filter(is_new_site).chain(random.choose_multiple(points, 2)).collect()
        }
    }
}

/// Simulates power losses of the restarted process, and returns their number.
fn lose_power_later<S: Scenario>(
    points: &[Point],
    before: &Acknowledged,
    effort: Effort,
    random: &mut Rng,
) -> io::Result<usize> {
    let losses: Vec<_> = if effort == Effort::Pairs {
        let mut losses =
            |point| [Loss::All, Loss::Inherited, Loss::Random(random.u64(..))].map(|loss| (point, loss));
        points.iter().flat_map(&mut losses).collect()
    } else {
        // An unrelated later fsync may cover what recovery failed to fsync, so the last point before it
        // matters most.
        let exit = points.len() - 1;
        let first = points.iter().position(|point| point.acknowledged != *before).unwrap_or(exit);
        let exposed = points.iter().rposition(|point| point.disk.has_unsynced_inherited_name()).unwrap_or(0);
        vec![
            (&points[first.max(exposed)], Loss::All),
            (&points[exposed], Loss::Inherited),
            (&points[random.usize(..=exit)], Loss::Random(random.u64(..))),
        ]
    };
    losses.iter().try_for_each(|(point, loss)| lose_power::<S>(point, *loss))?;
    Ok(losses.len())
}

fn lose_power<S: Scenario>(point: &Point, loss: Loss) -> io::Result<()> {
    let root = temporary()?;
    point.disk.after(loss).mount(root.path())?;
    S::check(root.path(), &point.acknowledged)
        .map_err(|error| io::Error::other(format!("power loss ({loss:?}) {}:\n{error}", describe(point))))
}

/// A directory on tmpfs if that has enough space, so that the checks do not wait for real fsyncs.
pub(super) fn temporary() -> io::Result<tempfile::TempDir> {
    let has_space =
        rustix::fs::statvfs("/dev/shm").is_ok_and(|found| 1 << 30 < found.f_bavail * found.f_frsize);
    has_space.then(|| tempfile::tempdir_in("/dev/shm").ok()).flatten().map_or_else(tempfile::tempdir, Ok)
}

fn describe(point: &Point) -> String {
    let when = point
        .next_fsync
        .as_ref()
        .map_or("after the exit".into(), |path| format!("before an fsync of {path:?}"));
    format!("{when}, with the unsynced names {:?}", point.disk.unsynced_names())
}

pub(super) fn ensure(condition: bool, otherwise: impl Into<String>) -> io::Result<()> {
    condition.ok_or_else(|| io::Error::other(otherwise.into()))
}
