//! `Progress`: a progress line on the terminal.

use std::io::{self, IsTerminal, Write};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::outcome::inert;

/// The minimum interval between redraws.
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
/// Returns the cursor to the start of the line, and clears it.
const CLEAR: &str = "\r\x1b[K";

/// A line on standard error that is redrawn in place, and cleared at the end. Clones share it. It is drawn
/// only if standard error is a terminal.
#[derive(Clone, Debug)]
pub struct Progress(Option<Arc<Mutex<Option<Line>>>>);

#[derive(Debug)]
struct Line {
    /// Replaces the count.
    activity: Option<String>,
    unit: &'static str,
    done: u64,
    total: Option<u64>,
    started: Instant,
    drawn: Instant,
}

impl Progress {
    /// Counts up to `total` in `unit`, such as bytes or lines. `total` is `None` if it is unknown.
    pub fn new(unit: &'static str, total: Option<u64>) -> Self {
        let started = Instant::now();
        // Dropping a `Line` writes an escape sequence, so only a terminal gets one.
        let line = || Line { activity: None, unit, done: 0, total, started, drawn: started };
        Self(io::stderr().is_terminal().then(|| Arc::new(Mutex::new(Some(line())))))
    }

    /// Shows `activity` and the elapsed time until `work` ends. A thread redraws the line, so `work` may
    /// block.
    pub async fn during<T>(activity: &str, work: impl AsyncFnOnce(&Self) -> T) -> T {
        let progress = Self::begin(activity);
        let result = work(&progress).await;
        progress.finish();
        result
    }

    /// Shows `activity`, and starts the thread that redraws it.
    fn begin(activity: &str) -> Self {
        let progress = Self::new("", None);
        progress.describe(activity);
        if let Some(line) = progress.0.as_ref().map(Arc::downgrade) {
            let redraw = move || {
                while line.upgrade().map(|line| Self(Some(line)).advance(0)).is_some() {
                    std::thread::sleep(REDRAW_INTERVAL);
                }
            };
            // The work does not depend on its progress line.
            let _ = std::thread::Builder::new().name("progress".into()).spawn(redraw);
        }
        progress
    }

    /// Shows `activity` and the elapsed time in place of a count.
    pub fn describe(&self, activity: impl std::fmt::Display) {
        self.with(|line| line.activity = Some(inert(activity)));
    }

    /// Whether anything is drawn.
    pub fn is_visible(&self) -> bool {
        self.0.is_some()
    }

    /// A progress line that is never drawn.
    pub fn hidden() -> Self {
        Self(None)
    }

    /// Sets the total, and restarts the clock for the estimate of the remaining time.
    pub fn expect(&self, total: u64) {
        self.with(|line| (line.total, line.started) = (Some(total), Instant::now()));
    }

    /// Adds `more` to the count.
    pub fn advance(&self, more: u64) {
        self.with(|line| {
            line.done += more;
            if REDRAW_INTERVAL <= line.drawn.elapsed() {
                line.drawn = Instant::now();
                write(format_args!("{CLEAR}{}", line.text(line.started.elapsed())));
            }
        });
    }

    /// Prints a permanent line above the progress line, even if that is hidden.
    pub fn say(&self, text: &str) {
        let text = inert(text);
        if self.with(|_| write(format_args!("{CLEAR}{text}\n"))).is_none() {
            write(format_args!("{text}\n"));
        }
    }

    /// Clears the line for all clones.
    pub fn finish(&self) {
        if let Some(line) = &self.0 {
            line.lock().unwrap_or_else(PoisonError::into_inner).take();
        }
    }

    fn with<T>(&self, work: impl FnOnce(&mut Line) -> T) -> Option<T> {
        let line = self.0.as_ref()?;
        line.lock().unwrap_or_else(PoisonError::into_inner).as_mut().map(work)
    }
}

impl Line {
    fn text(&self, elapsed: Duration) -> String {
        let Self { activity, unit, done, total, .. } = self;
        if let Some(activity) = activity {
            return format!("{activity} ({} s)", elapsed.as_secs());
        }
        let Some(total) = total else { return format!("{done} {unit}") };
        let share = *done as f64 / (*total).max(1) as f64;
        let left = elapsed.as_secs_f64() * (1.0 / share - 1.0);
        format!("{:.0} % of {total} {unit}, {left:.0} s left", share * 100.0)
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        write(format_args!("{CLEAR}"));
    }
}

/// Ignores errors: a closed standard error must not stop the command.
fn write(text: std::fmt::Arguments<'_>) {
    let _ = io::stderr().write_fmt(text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_shows_progress_and_remaining_time() {
        let now = Instant::now();
        let mut line =
            Line { activity: None, unit: "lines", done: 50, total: None, started: now, drawn: now };
        assert_eq!(line.text(Duration::from_secs(3)), "50 lines");
        line.total = Some(200);
        assert_eq!(line.text(Duration::from_secs(3)), "25 % of 200 lines, 9 s left");
        line.activity = Some("copying".into());
        assert_eq!(line.text(Duration::from_secs(3)), "copying (3 s)");
    }
}
