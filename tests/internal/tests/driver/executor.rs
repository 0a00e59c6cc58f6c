//! The simulation executor: determinism, virtual time, clocks, and killing and pausing processes.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::channel::oneshot;
use openconsensus::AsyncRuntime;
use openconsensus_tests::sim_runtime::{NodeClock, Sim, SimRuntime, TraceText, for_seeds, run_seed};

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Runs ten tasks that each sleep five times at random. Returns the order in which they woke.
fn run_random_tasks(sim: &Sim) -> Vec<u64> {
    let order = Arc::new(Mutex::new(Vec::new()));
    let world = sim.world();
    for number in 0..10 {
        let (order, task_world) = (order.clone(), world.clone());
        world.spawn(async move {
            let mut random = task_world.generator();
            for _ in 0..5 {
                task_world.let_pass(ms(random.u64(0..4))).await;
                task_world.note(format_args!("turn of {number}"));
                order.lock().unwrap().push(number);
            }
        });
    }
    sim.run(world.let_pass(ms(100)));
    Arc::try_unwrap(order).unwrap().into_inner().unwrap()
}

#[test]
fn seed_determines_the_run() {
    let run = |seed| {
        let sim = Sim::new(seed);
        let order = run_random_tasks(&sim);
        assert_eq!(order.len(), 50);
        (order, sim.trace_hash(), sim.decisions())
    };
    assert_eq!(run(1), run(1));
    assert_ne!(run(1).0, run(2).0);
    assert_ne!(run(1).1, run(2).1);
}

#[test]
fn tracing_does_not_change_the_run() {
    let run = |text| {
        let sim = Sim::with_trace(3, text);
        run_random_tasks(&sim);
        (sim.trace_hash(), sim.trace())
    };
    let (hash, nothing) = run(TraceText::None);
    let (hash_of_events, events) = run(TraceText::Events);
    let (hash_of_all, all) = run(TraceText::All);
    assert_eq!((hash_of_events, hash_of_all), (hash, hash));
    assert_eq!((nothing.as_str(), events.lines().count()), ("", 50));
    assert!(events.lines().count() < all.lines().count() && all.contains("run world#"), "{all}");
}

#[test]
fn time_jumps_to_next_timer_only_when_idle() {
    let sim = Sim::new(1);
    let world = sim.world();
    sim.run(async {
        let begin = world.now();
        for _ in 0..100 {
            let (sender, receiver) = oneshot::channel();
            world.spawn(async move { sender.send(()).unwrap() });
            receiver.await.unwrap();
        }
        assert_eq!(world.now(), begin);
        world.sleep_until(begin + Duration::from_hours(1)).await;
        assert_eq!(world.now(), begin + Duration::from_hours(1));
        assert_eq!(sim.elapsed(), Duration::from_hours(1));
    });
}

#[test]
fn each_process_has_its_own_clock() {
    let sim = Sim::new(1);
    let world = sim.world();
    let fast = world.process("fast", NodeClock { drift_ppm: 500_000, ..NodeClock::exact() });
    let ahead = world.process("ahead", NodeClock { offset: ms(7), ..NodeClock::exact() });
    assert_eq!(ahead.now() - world.now(), ms(7));
    sim.run(async {
        let begin = fast.now();
        fast.sleep_until(begin + ms(1500)).await;
        assert_eq!((sim.elapsed(), fast.now() - begin), (ms(1000), ms(1500)));
        assert_eq!(ahead.now() - world.now(), ms(7));
    });
}

#[test]
fn inexact_timers_fire_early_or_boundedly_late() {
    let sim = Sim::new(5);
    let clock = NodeClock { lateness_max: ms(5), early_share: 0.2, ..NodeClock::exact() };
    let node = sim.world().process("node", clock);
    sim.run(async {
        let (mut early, mut late) = (0, 0);
        for _ in 0..500 {
            let deadline = node.now() + ms(20);
            node.sleep_until(deadline).await;
            early += u32::from(node.now() < deadline);
            late += u32::from(deadline < node.now());
            assert!(node.now() <= deadline + ms(5));
        }
        assert!((50..200).contains(&early), "{early} of 500 early");
        assert!(300 < late, "{late} of 500 late");
    });
}

/// Spawns a task that increments the returned counter once per millisecond, forever.
fn spawn_counter(runtime: &SimRuntime) -> Arc<AtomicU64> {
    let counter = Arc::new(AtomicU64::new(0));
    let (task_counter, task_runtime) = (counter.clone(), runtime.clone());
    runtime.spawn(async move {
        loop {
            task_counter.fetch_add(1, Ordering::SeqCst);
            task_runtime.let_pass(ms(1)).await;
        }
    });
    counter
}

#[test]
fn killing_a_process_drops_its_tasks() {
    let sim = Sim::new(1);
    let world = sim.world();
    let node = world.process("node", NodeClock::exact());
    let (counter, other) = (spawn_counter(&node), spawn_counter(&world));
    let (sender, mut receiver) = oneshot::channel::<()>();
    node.spawn(async move {
        std::future::pending::<()>().await;
        drop(sender);
    });
    sim.run(world.let_pass(ms(10)));
    assert_eq!(receiver.try_recv(), Ok(None));
    node.kill();
    assert!(node.is_killed() && receiver.try_recv().is_err());
    let counted = counter.load(Ordering::SeqCst);
    assert_eq!(Arc::strong_count(&counter), 1);
    let never = spawn_counter(&node);
    sim.run(world.let_pass(ms(10)));
    assert_eq!((counter.load(Ordering::SeqCst), never.load(Ordering::SeqCst)), (counted, 0));
    assert!(15 < other.load(Ordering::SeqCst));
}

#[test]
fn task_that_kills_its_process_finishes_current_poll() {
    let sim = Sim::new(1);
    let node = sim.world().process("node", NodeClock::exact());
    let (steps, task_node) = (Arc::new(AtomicU64::new(0)), node.clone());
    let task_steps = steps.clone();
    node.spawn(async move {
        task_node.kill();
        task_steps.fetch_add(1, Ordering::SeqCst);
        task_node.let_pass(ms(1)).await;
        task_steps.fetch_add(1, Ordering::SeqCst);
    });
    sim.run(sim.world().let_pass(ms(10)));
    assert_eq!((steps.load(Ordering::SeqCst), Arc::strong_count(&steps)), (1, 1));
}

#[test]
fn paused_process_does_not_run_while_time_passes() {
    let sim = Sim::new(1);
    let world = sim.world();
    let node = world.process("node", NodeClock::exact());
    let counter = spawn_counter(&node);
    sim.run(world.let_pass(ms(10)));
    node.pause();
    let before = counter.load(Ordering::SeqCst);
    sim.run(world.let_pass(ms(100)));
    assert_eq!(counter.load(Ordering::SeqCst), before);
    node.resume();
    sim.run(world.let_pass(ms(10)));
    let after = counter.load(Ordering::SeqCst) - before;
    assert!((9..=12).contains(&after), "{after} ticks after resuming; missed ticks must not be replayed");
}

#[test]
fn dropping_the_simulation_drops_its_tasks() {
    let sim = Sim::new(1);
    let counter = spawn_counter(&sim.world());
    sim.run(sim.world().let_pass(ms(3)));
    assert_eq!(Arc::strong_count(&counter), 2);
    drop(sim);
    assert_eq!(Arc::strong_count(&counter), 1);
}

fn panic_message(simulation: impl Fn(&Sim)) -> String {
    let sim = Sim::new(1);
    let panic = catch_unwind(AssertUnwindSafe(|| simulation(&sim))).expect_err("the simulation should panic");
    panic
        .downcast_ref::<String>()
        .cloned()
        .unwrap_or_else(|| panic.downcast_ref::<&str>().unwrap().to_string())
}

#[test]
fn deadlock_and_livelock_are_reported() {
    let deadlock = panic_message(|sim| sim.run(std::future::pending()));
    assert!(deadlock.contains("nothing can happen any more"), "{deadlock}");
    let livelock = panic_message(|sim| {
        sim.run(async {
            loop {
                let (sender, receiver) = oneshot::channel();
                sim.world().spawn(async move { sender.send(()).unwrap() });
                receiver.await.unwrap();
            }
        });
    });
    assert!(livelock.contains("wake each other for ever"), "{livelock}");
}

#[test]
fn slow_thread_is_not_a_deadlock_within_the_timeout() {
    let sim = Sim::new(1).with_deadlock_timeout(Duration::from_mins(1));
    let (wake, woken) = oneshot::channel();
    let thread = std::thread::spawn(move || {
        std::thread::sleep(ms(1000)); // paces: longer than the default timeout
        wake.send(7).unwrap();
    });
    assert_eq!(sim.run(woken), Ok(7));
    thread.join().unwrap();
}

#[test]
fn failed_seed_reports_trace_and_replay_command() {
    let simulation = |sim: &Sim| {
        run_random_tasks(sim);
        assert!(sim.seed() != 2, "seed 2 is bad");
    };
    assert_eq!(run_seed(1, simulation).unwrap().seed, 1);
    let failure = run_seed(2, simulation).unwrap_err();
    let text = failure.describe("cargo test bad");
    assert_eq!(failure.trace.lines().count(), 50);
    for part in ["turn of 7", "seed 2 failed", "seed 2 is bad", "SEED=2 cargo test bad"] {
        assert!(text.contains(part), "{part:?} is missing from {text}");
    }
}

#[test]
fn nondeterministic_simulation_is_detected() {
    if std::env::var("SEED").is_ok() || std::env::var("SEEDS").is_ok() {
        return;
    }
    let runs = RefCell::new(0);
    let nondeterministic = |sim: &Sim| {
        *runs.borrow_mut() += 1;
        sim.world().note(format_args!("run {}", runs.borrow()));
    };
    let panic = catch_unwind(AssertUnwindSafe(|| for_seeds("cargo test", 1, nondeterministic)));
    assert!(panic.is_err());
}
