//! Applies each mutant of `breaks/` to a copy of the workspace and reports which test layers catch it.
//!
//! A mutant is a plausible bug that compiles and usually works. Each names the layers that must catch it. The
//! command fails if one of them misses it, if it does not compile, or if its text is no longer in the source.
//! At the end, the tests that caught a mutant must pass without one.

mod breaks;
mod copy;
mod layers;
mod program;
mod selection;

use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;

use breaks::Mutant;
use copy::Copy;
use layers::{Layer, Runner};
use program::Verdict;
use selection::Selection;

/// Applies mutants one at a time to a copy of the workspace, and runs the test layers that must catch them.
#[derive(Debug, Parser)]
struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Run these layers too, although they need not catch it.
    #[arg(long, value_name = "LAYERS", value_delimiter = ',')]
    also: Vec<Layer>,
    /// List the mutants and exit.
    #[arg(long)]
    list: bool,
    /// Check only that the mutants compile.
    #[arg(long)]
    check: bool,
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether every mutant was caught by each layer that must catch it.
fn run(args: &Args) -> Result<bool, Box<dyn Error>> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").canonicalize()?;
    let mutants = breaks::load(&workspace)?;
    let chosen = args.selection.choose(&workspace, &mutants)?;
    if chosen.is_empty() {
        println!("the changed files have no mutants");
        return Ok(true);
    }
    if args.list {
        for mutant in &chosen {
            println!("{}: {}", mutant.name, mutant.rule);
        }
        return Ok(true);
    }
    // Use a separate target directory, or cargo would treat artifacts built from mutated code as fresh.
    let dir = workspace.join("target/breaks");
    let copy = Copy::of(&workspace, &dir.join("tree"), &dir.join("target"))?;
    if args.check {
        check(&copy, chosen)?;
        return Ok(true);
    }
    let (mut missed, mut catches) = (Vec::new(), Vec::new());
    for (number, mutant) in chosen.iter().enumerate() {
        let begin = Instant::now();
        let wanted = mutant.caught_by.iter().chain(&args.also).copied().collect();
        let verdicts = run_mutant(&copy, mutant, &wanted)?;
        let is_caught =
            mutant.caught_by.iter().all(|layer| verdicts.iter().any(|(l, v)| l == layer && v.is_caught()));
        let outcome = if is_caught { "caught" } else { "MISSED" };
        let seconds = begin.elapsed().as_secs();
        println!(
            "{:>3}/{} {outcome} {} ({seconds} s)\n        {}",
            number + 1,
            chosen.len(),
            mutant.name,
            mutant.rule
        );
        for (layer, verdict) in &verdicts {
            println!("        {layer}: {verdict}");
        }
        if !is_caught {
            missed.push(mutant.name.as_str());
        }
        catches.extend(verdicts.into_iter().filter(|(_, verdict)| verdict.is_caught()));
    }
    check_without_mutants(&copy, &catches)?;
    println!("{} of {} mutants caught", chosen.len() - missed.len(), chosen.len());
    for name in &missed {
        println!("missed: {name}");
    }
    Ok(missed.is_empty())
}

/// A test that fails anyway, as for lack of a tool, would seem to catch every mutant.
fn check_without_mutants(copy: &Copy, catches: &[(Layer, Verdict)]) -> Result<(), Box<dyn Error>> {
    let mut runner = Runner::new(copy);
    for (layer, verdict) in catches {
        if !matches!(runner.repeat(*layer, verdict)?, Verdict::Passed(_)) {
            return Err(format!(
                "layer `{layer}` also fails without a mutant ({verdict}); make it pass first"
            )
            .into());
        }
    }
    Ok(())
}

/// Type-checks the mutants. Each round applies all that still match the mutated source.
fn check(copy: &Copy, mut mutants: Vec<&Mutant>) -> Result<(), Box<dyn Error>> {
    while !mutants.is_empty() {
        let mut originals = Vec::new();
        for mutant in std::mem::take(&mut mutants) {
            let before = copy.read(&mutant.file)?;
            match mutant.apply(&before) {
                Ok(after) => {
                    copy.write(&mutant.file, &after)?;
                    originals.push((mutant, before));
                }
                Err(_) => mutants.push(mutant),
            }
        }
        let output = copy
            .cargo()
            .args(["check", "--quiet", "--workspace", "--lib", "--keep-going", "--message-format=short"])
            .output()?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(format!(
                "a mutant does not compile; target/breaks/tree has the mutated files:\n{errors}"
            )
            .into());
        }
        println!("{} mutants compile", originals.len());
        originals.iter().rev().try_for_each(|(mutant, text)| copy.write(&mutant.file, text))?;
    }
    Ok(())
}

/// Applies a mutant and runs the layers. Restores the file even if the build or the run fails.
fn run_mutant(
    copy: &Copy,
    mutant: &Mutant,
    wanted: &BTreeSet<Layer>,
) -> Result<Vec<(Layer, Verdict)>, Box<dyn Error>> {
    let before = copy.read(&mutant.file)?;
    copy.write(&mutant.file, &mutant.apply(&before)?)?;
    let mut runner = Runner::new(copy);
    let verdicts: Result<_, Box<dyn Error>> =
        wanted.iter().map(|layer| Ok((*layer, runner.run(*layer)?))).collect();
    copy.write(&mutant.file, &before)?;
    verdicts.map_err(|error| format!("{}: {error}", mutant.name).into())
}
