//! The demo's progress output: a line per phase and, on a terminal, a progress bar for the import.

use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::outcome::{Failure, Result};
use crate::progress::Progress;

/// Prints progress to standard error.
#[derive(Debug)]
pub(super) struct Ui {
    started: Instant,
    import: Progress,
}

impl Ui {
    /// Starts the clock.
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), import: Progress::new("lines", None) }
    }

    /// The time since the demo started.
    pub(super) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Shows the progress of the import.
    pub(super) fn follow(&self, lines: usize, mut done: watch::Receiver<usize>) {
        let import = self.import.clone();
        import.expect(lines as u64);
        tokio::spawn(async move {
            let mut shown = 0;
            while done.changed().await.is_ok() {
                let done = *done.borrow_and_update();
                import.advance((done - shown) as u64);
                shown = done;
            }
        });
    }

    /// Runs a phase, and prints its duration.
    ///
    /// # Errors
    ///
    /// The error of the phase, prefixed with its name.
    pub(super) async fn phase<T>(&self, name: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
        let began = Instant::now();
        let outcome = work.await;
        let took = began.elapsed().as_secs_f64();
        match &outcome {
            Ok(_) => self.print(&format!("{name} ({took:.2} s)")),
            Err(_) => self.print(&format!("{name}: FAILED after {took:.2} s")),
        }
        outcome.map_err(|failure| Failure::negative(format!("{name}: {failure}")))
    }

    /// Prints a line with the elapsed time.
    pub(super) fn print(&self, text: &str) {
        self.import.say(&format!("{:6.1} s  {text}", self.elapsed().as_secs_f64()));
    }
}
