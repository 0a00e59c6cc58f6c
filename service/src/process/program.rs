//! The start and end of a process.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io;
use std::panic::PanicHookInfo;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use super::outcome::printable;
use super::outcome::{Exit, Failure, Result};
use super::{logging, signals, stderr};

static NAME: OnceLock<String> = OnceLock::new();

/// Runs `command` with private files, signal handlers and a log, and prints its error after `name`. Call it
/// once per process.
pub fn run(
    name: &str,
    log_filter: &str,
    runtime: impl FnOnce() -> io::Result<Runtime>,
    command: impl Future<Output = Result<Exit>>,
) -> ExitCode {
    NAME.get_or_init(|| name.to_owned());
    let result = prepare(log_filter).and_then(|()| {
        let runtime =
            runtime().map_err(|error| Failure::negative(format!("cannot start threads: {error}")))?;
        let result = runtime.block_on(command);
        // A thread may be blocked in a read of standard input.
        runtime.shutdown_timeout(Duration::from_secs(1));
        result
    });
    let exit = result.unwrap_or_else(|failure| {
        report(&failure);
        failure.exit
    });
    // Wait for a slow reader only if a signal can end the wait.
    stderr::flush(if signals::is_graceful() { stderr::FLUSH_TIMEOUT } else { Duration::MAX });
    exit.into()
}

/// A runtime with this many threads. The default suits a server: one per core, but one on two cores.
///
/// # Errors
///
/// The threads cannot be started.
pub fn runtime(threads: Option<usize>) -> io::Result<Runtime> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    // One thread runs tasks in the order of their wake-ups, so a connection writes all ready responses at
    // once. On two cores, a second thread costs more in wake-ups, and takes more from the disk's threads,
    // than it gains.
    match threads.unwrap_or(if cores <= 2 { 1 } else { cores }) {
        0 | 1 => Builder::new_current_thread().enable_all().build(),
        threads => Builder::new_multi_thread().worker_threads(threads).enable_all().build(),
    }
}

/// Prints the error that ends the process.
pub(crate) fn report(failure: &Failure) {
    if !failure.text.is_empty() {
        let lines: Vec<String> = failure.text.lines().map(printable).collect();
        stderr::line(format_args!("{}: {}", NAME.get().map_or("error", String::as_str), lines.join("\n")));
    }
}

fn prepare(log_filter: &str) -> Result<()> {
    #[cfg(unix)]
    {
        rustix::process::umask(rustix::fs::Mode::RWXG | rustix::fs::Mode::RWXO);
        signals::exit_on_signal()?;
    }
    std::panic::set_hook(Box::new(report_panic));
    logging::start(logging::parse(log_filter).map_err(Failure::usage)?);
    Ok(())
}

/// The default hook blocks on a full pipe, so a failed node would never exit.
fn report_panic(panic: &PanicHookInfo<'_>) {
    stderr::line(format_args!("thread '{}' {panic}", std::thread::current().name().unwrap_or("<unnamed>")));
    let backtrace = Backtrace::capture();
    if backtrace.status() == BacktraceStatus::Captured {
        stderr::line(backtrace);
    }
    stderr::flush(stderr::FLUSH_TIMEOUT);
}
