//! Tests with the simulator: random runs find no violation in the engine, and detect every injected bug.
//!
//! A seed determines the whole run. A failing run prints its seed, its trace and the command that reproduces
//! it. `SEEDS=n` runs the first `n` seeds and `SEED=n` only that one; the `simulate` binary runs many more.

mod found;

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use openconsensus_internal_tests::simulation::{
    CAMPAIGN_SEEDS_MIN, Count, Effort, Report, Run, Sabotage, Story, campaign, command, failover_times,
    replay, run, seed_command,
};
use openconsensus_tests::verdict::Verdict;

/// The budget for minimising a failing run.
const EFFORT: Effort = Effort { replays_max: 30, time_max: Duration::from_secs(20) };

/// None of these seeds may be late. Only longer runs have a budget.
const SEEDS: u64 = 80;

fn seeds() -> Range<u64> {
    let number = |name| std::env::var(name).ok().map(|value| value.parse().expect("a seed is a number"));
    match (number("SEED"), number("SEEDS")) {
        (Some(seed), _) => seed..seed + 1,
        (None, count) => 0..count.unwrap_or(SEEDS),
    }
}

fn fail(run: &Run) -> ! {
    let story = Story::of(run, EFFORT);
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("simulation");
    let files = story.save(&dir).map_or_else(
        |error| error.to_string(),
        |(text, html)| format!("trace: {}\ndiagram: {}", text.display(), html.display()),
    );
    panic!("{}\n{files}", story.summary);
}

/// A named seed must meet the bound for one fault, even if it has several.
fn check_seed(seed: u64) {
    let run = run(seed, None);
    if run.violation.is_some() {
        fail(&run);
    }
    assert_eq!(run.delay(), None, "repeat with: {}", command(&run));
}

/// Leadership returns to a node that could not reach a zone, and its state machine hangs later.
#[test]
fn back_off_for_another_fault_does_not_keep_a_hung_leader() {
    check_seed(90_000_989);
}

/// The only other full voter needs a snapshot, and the invitation of the witness waits on a thin link.
#[test]
fn hung_leader_gives_up_although_its_witness_is_hard_to_reach() {
    check_seed(91_001_073);
}

/// The request for a further zone comes when that zone has every entry in a snapshot, but not in its log.
#[test]
fn zone_that_has_installed_a_snapshot_does_not_lag() {
    check_seed(268);
}

/// Checks at every step the properties of figure 3, durability, the membership change rules, linearizable
/// reads and correct client replies. Meanwhile messages are lost, duplicated and reordered, disks stall or
/// fail, clocks drift, nodes crash, memberships change, leadership is transferred, and snapshots are built
/// and sent. Once the faults stop, the cluster must converge (5.5, 5.6). Each seed draws its features, and
/// some end with faults that never heal.
#[test]
fn safety_and_liveness_hold_under_random_faults() {
    let seeds = seeds();
    let threads = std::thread::available_parallelism().map_or(1, |threads| threads.get());
    let report = campaign(seeds.clone(), threads, None, &|_| {});
    let tally = report.tally();
    println!("{}", tally.describe(|seed| seed_command(seed, None)));
    if let Some(run) = report.violations.first() {
        fail(run);
    }
    assert_eq!(tally.verdict(), Verdict::Passed);
    assert!(SEEDS < report.runs || tally.late_runs() == 0, "a run is late");
    assert_eq!(report.missing(), Vec::<&str>::new(), "events not covered in {} runs", report.runs);
    assert_eq!(report.coverage.snapshots_repeated_by_new_leaders, 0);
    if 40 <= report.runs {
        let often = [
            (Count::CommandsCommitted, 200),
            (Count::ElectionsWon, 2),
            (Count::Crashes, 2),
            (Count::MembershipsCommitted, 1),
            (Count::ReadsServed, 5),
        ];
        for (count, times) in often {
            let seen = report.coverage.of(count);
            assert!(times * report.runs <= seen, "{count:?}: only {seen} in {} runs", report.runs);
        }
        let some = [
            Count::Truncations,
            Count::SnapshotsInstalled,
            Count::JointLeft,
            Count::TransfersDone,
            Count::CatchUpReads,
            Count::DiskFailures,
            Count::CrashesWithWrites,
        ];
        for count in some {
            assert!(0 < report.coverage.of(count), "no {count:?} in {} runs", report.runs);
        }
        let seen = &report.coverage;
        let checks =
            [seen.priority_transfers, seen.promises_checked, seen.sick_leaders_replaced, seen.leases_checked];
        assert!(!checks.contains(&0), "an oracle had nothing to check:\n{seen}");
    }
}

#[test]
fn priorities_do_not_change_failover_time() {
    for seed in seeds().step_by(3) {
        let [with, without] = failover_times(seed);
        assert_eq!(with, without, "microseconds with and without priorities, SEED={seed}");
    }
}

#[test]
fn seed_determines_run() {
    let mut hashes = Vec::new();
    for seed in [3, 17, 29] {
        let (first, second) = (run(seed, None), run(seed, None));
        assert_eq!(first.hash, second.hash, "seed {seed} is not deterministic");
        assert_eq!(first.events, second.events);
        assert_eq!((first.steps, &first.coverage), (second.steps, &second.coverage));
        hashes.push(first.hash);
        // The event list alone reproduces the run.
        let replayed = replay(seed, None, &first.events, true, false);
        assert_eq!((replayed.hash, replayed.steps), (first.hash, first.steps));
    }
    hashes.dedup();
    assert_eq!(hashes.len(), 3, "different seeds must give different runs");
}

/// Any subsequence of a run's events must be a valid run. Otherwise minimisation could turn one violation
/// into another.
#[test]
#[ignore = "needs a long run"]
fn subsequence_of_events_is_a_valid_run() {
    for seed in 0..6 {
        let whole = run(seed, None);
        for part in 2..5 {
            let events: Vec<_> = (0..)
                .zip(&whole.events)
                // Keep the first two events, which bootstrap the cluster. Without them it cannot converge.
                .filter(|(place, _)| *place < 2 || !((place * 2_654_435_761_u64) >> 7).is_multiple_of(part))
                .map(|(_, event)| *event)
                .collect();
            let replayed = replay(seed, None, &events, true, false);
            assert_eq!(replayed.violation, None, "seed {seed}, omitting one in {part} events");
        }
    }
}

/// The first run that detects the injected bug.
fn detect(sabotage: Sabotage) -> Run {
    detect_by(sabotage, "")
}

/// The same for the check whose message contains `text`.
fn detect_by(sabotage: Sabotage, text: &str) -> Run {
    let is_detected = |run: &Run| run.violation.as_ref().is_some_and(|it| it.message.contains(text));
    let found = (0..200).map(|seed| run(seed, Some(sabotage))).find(is_detected);
    found.unwrap_or_else(|| panic!("{sabotage} was not detected in 200 runs"))
}

/// The first run that detects the injected bug, and its minimised report.
fn story(sabotage: Sabotage, effort: Effort) -> (Run, Story) {
    story_of(sabotage, detect(sabotage), effort)
}

fn story_of(sabotage: Sabotage, run: Run, effort: Effort) -> (Run, Story) {
    let story = Story::of(&run, effort);
    let minimal = &story.minimised.run;
    assert_eq!(
        minimal.violation.as_ref().map(|violation| &violation.place),
        run.violation.as_ref().map(|violation| &violation.place),
        "{sabotage}: the minimised run must fail the same check"
    );
    assert!(minimal.events.len() <= run.events.len());
    let repeat = format!("--seed {} --sabotage {sabotage}", run.seed);
    assert!(command(&run).ends_with(&repeat), "{}", command(&run));
    assert!(story.summary.contains(&repeat), "{}", story.summary);
    assert!(story.html.contains("<svg") && story.html.ends_with("</html>\n"));
    assert!(!story.html.contains("http-equiv") && !story.html.contains("src="), "the page is self-contained");
    (run, story)
}

fn message(run: &Run) -> &str {
    &run.violation.as_ref().expect("the run has a violation").message
}

#[test]
fn detects_ack_before_flush() {
    let run = detect(Sabotage::AckBeforeFlush);
    let expected =
        ["before it is durable", "no quorum", "its disk", "before its own is durable", "has saved"];
    assert!(expected.iter().any(|part| message(&run).contains(part)), "{}", message(&run));
}

#[test]
fn detects_lost_write() {
    detect(Sabotage::LoseCompletedWrite);
}

#[test]
fn detects_forgotten_vote() {
    let run = detect(Sabotage::ForgetVote);
    assert!(message(&run).contains("has forgotten it"), "{}", message(&run));
}

#[test]
fn detects_skipped_command() {
    let run = detect(Sabotage::SkipCommand);
    assert!(message(&run).contains("State Machine Safety"), "{}", message(&run));
}

#[test]
fn detects_stale_read() {
    let (run, story) = story(Sabotage::ReadAtOnce, EFFORT);
    assert!(message(&run).contains("was committed before"), "{}", message(&run));
    assert!(story.minimised.run.events.len() < 60, "{}", story.summary);
}

#[test]
fn detects_wrong_client_reply() {
    let run = detect(Sabotage::AnswerByIndex);
    assert!(message(&run).contains("a client was told"), "{}", message(&run));
}

#[test]
fn detects_failure_to_converge() {
    // Each replay runs until the deadline for convergence.
    let (run, _) = story(Sabotage::StayCut, Effort { replays_max: 5, ..EFFORT });
    assert!(run.violation.is_some_and(|violation| violation.in_calm));
}

/// Leases are safe only within the configured clock drift. The same drift also fails the checks of log time.
#[test]
#[ignore = "needs a long run"]
fn detects_excessive_clock_drift() {
    let stale_read = detect_by(Sabotage::SkewClocks, "was committed when it was asked for");
    story_of(Sabotage::SkewClocks, stale_read, EFFORT);
}

#[test]
#[ignore = "needs a long run"]
fn detects_unreported_suspension() {
    let (run, story) = story(Sabotage::MissSuspensions, EFFORT);
    assert!(message(&run).contains("was committed when it was asked for"), "{}", message(&run));
    assert!(story.trace.contains("suspended"), "{}", story.trace);
}

/// The minimised run has no event that can be removed.
#[test]
#[ignore = "needs a long run"]
fn detects_stolen_vote_with_minimal_trace() {
    let run = detect(Sabotage::StealVotes);
    // Expect two leaders in one term, or a consequence: a read on one that misses the other's commit.
    let expected = ["no quorum", "lead", "committed when it was asked for"];
    assert!(expected.iter().any(|part| message(&run).contains(part)), "{}", message(&run));
    // The result is minimal only if the search does not exhaust its budget.
    let story = Story::of(&run, Effort { replays_max: 20_000, time_max: Duration::from_mins(2) });
    assert!(story.trace.contains("vote Normal granted"), "{}", story.trace);
    let minimal = &story.minimised.run;
    assert!(minimal.events.len() < run.events.len() / 2, "{}", story.summary);
    for place in 0..minimal.events.len() {
        let mut events = minimal.events.clone();
        events.remove(place);
        let replayed = replay(run.seed, run.sabotage, &events, false, false);
        let is_same = replayed.violation.is_some_and(|violation| {
            Some(violation.place) == minimal.violation.as_ref().map(|violation| violation.place.clone())
        });
        assert!(!is_same, "event {place} is redundant:\n{}", story.summary);
    }
}

#[test]
fn detects_missing_coverage() {
    let mut report = Report { runs: CAMPAIGN_SEEDS_MIN, ..Report::default() };
    assert!(report.missing().contains(&"elections won"));
    assert!(report.missing().contains(&"crashes in the middle of a write"));
    report.coverage.add(Count::ElectionsWon);
    assert!(!report.missing().contains(&"elections won"));
    report.runs = CAMPAIGN_SEEDS_MIN - 1;
    assert!(report.missing().is_empty(), "short soak tests need not cover every event");
}
