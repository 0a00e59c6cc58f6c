//! The simulators run all their seeds, and tell wrong runs from late ones.

use std::process::Command;

use openconsensus_tests::panics::catch;
use openconsensus_tests::sim_runtime::{Sim, for_seeds_with_budget, selected_seeds};
use openconsensus_tests::verdict::Delay;

#[test]
fn every_wrong_and_every_late_seed_is_listed_with_its_command() {
    let simulation = |sim: &Sim| {
        assert!(sim.seed().is_multiple_of(2), "odd");
        Some(Delay::late("even"))
    };
    let message = catch(|| for_seeds_with_budget("again", 4, &simulation)).unwrap_err().message;
    for seed in selected_seeds(4) {
        let kind = if seed.is_multiple_of(2) { "late" } else { "wrong" };
        assert!(message.contains(&format!("{kind}: seed {seed}: ")), "{message}");
        assert!(message.contains(&format!("SEED={seed} again")), "{message}");
    }
}

#[test]
fn late_runs_beyond_the_budget_fail() {
    let failure = catch(|| for_seeds_with_budget("again", 60, &|_| Some(Delay::late("slow")))).unwrap_err();
    assert!(failure.message.contains(" 0 wrong"), "{}", failure.message);
}

#[test]
fn engine_simulator_continues_after_a_wrong_run_and_exits_with_1() {
    let args = ["--seeds", "3", "--threads", "1", "--list", "--sabotage", "ack-before-flush"];
    let output = Command::new(env!("CARGO_BIN_EXE_simulate")).args(args).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("3 seeds: 3 wrong") && text.contains("--seed 2 --sabotage"), "{text}");
}
