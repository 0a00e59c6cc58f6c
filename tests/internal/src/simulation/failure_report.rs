//! The failure report for a violation: how to reproduce it, the minimised events, and their trace.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::minimise::{Effort, Minimised, minimise};
use super::plan::Plan;
use super::run::Run;
use super::sabotage::Sabotage;

/// The maximum number of trace entries in a diagram.
const SIGHTS_MAX: usize = 600;
/// The summary shows only this many events, the last ones. The saved text has all of them.
const EVENTS_MAX: usize = 150;

/// A human-readable report of a violation.
#[doc(alias = "FailureReport")]
#[derive(Clone, Debug)]
pub struct Story {
    /// The seed, the failed check, the command that reproduces it, and the last of the minimised events.
    pub summary: String,
    /// All minimised events, one per line.
    pub events: String,
    /// The trace of these events, as text.
    pub trace: String,
    /// The trace as a sequence diagram in a self-contained HTML page.
    pub html: String,
    /// The result of shrinking.
    pub minimised: Minimised,
}

impl Story {
    /// Shrinks the violation of `run` and builds its report.
    ///
    /// # Panics
    ///
    /// As [`minimise`] does.
    pub fn of(run: &Run, effort: Effort) -> Self {
        let minimised = minimise(run, effort);
        let found = &minimised.run;
        let violation = found.violation.as_ref().expect("the minimised run still fails");
        let mut summary = String::new();
        let when = if violation.in_calm { "in the calm phase" } else { "in the fault phase" };
        let lines = [
            format!("seed {} violates an oracle {when}, at {}:", run.seed, violation.place),
            violation.message.clone(),
            String::new(),
            format!("features: {:?}", Plan::of(run.seed).features),
            format!("repeat with: {}", command(run)),
            format!(
                "{} of {} events are needed ({} lists were tried):",
                found.events.len(),
                minimised.events_before,
                minimised.replays
            ),
        ];
        for line in lines {
            writeln!(summary, "{line}").expect("writing to a String cannot fail");
        }
        let lines: Vec<String> = found.events.iter().map(|event| format!("{event}\n")).collect();
        let skipped = lines.len().saturating_sub(EVENTS_MAX);
        if 0 < skipped {
            writeln!(summary, "({skipped} earlier ones)").expect("writing to a String cannot fail");
        }
        summary.extend(lines[skipped..].iter().map(String::as_str));
        let events = lines.concat();
        let trace = found.trace.clone().unwrap_or_default();
        let nodes = Plan::of(run.seed).layout.nodes;
        let html = trace.html(&format!("Seed {}", run.seed), &summary, nodes, SIGHTS_MAX);
        Self { summary, events, trace: trace.text(), html, minimised }
    }

    /// Writes the text and the diagram into the directory `folder`, and returns their paths.
    ///
    /// # Errors
    ///
    /// If the directory or a file cannot be written.
    pub fn save(&self, folder: &Path) -> io::Result<(PathBuf, PathBuf)> {
        fs::create_dir_all(folder)?;
        let seed = self.minimised.run.seed;
        let text = folder.join(format!("seed-{seed}.txt"));
        let html = folder.join(format!("seed-{seed}.html"));
        fs::write(&text, format!("{}\nevents:\n{}\ntrace:\n{}", self.summary, self.events, self.trace))?;
        fs::write(&html, &self.html)?;
        Ok((text, html))
    }
}

/// The shell command that reproduces a run.
pub fn command(run: &Run) -> String {
    seed_command(run.seed, run.sabotage)
}

/// The shell command that runs `seed`.
pub fn seed_command(seed: u64, sabotage: Option<Sabotage>) -> String {
    let sabotage = sabotage.map_or_default(|sabotage| format!(" --sabotage {sabotage}"));
    format!("cargo run --release -p openconsensus-internal-tests --bin simulate -- --seed {seed}{sabotage}")
}
