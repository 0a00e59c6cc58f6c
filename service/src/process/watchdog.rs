//! Ends a server whose shutdown hangs. It has its own thread and runtime, because a stalled store can block
//! all of the server's.

use std::io;
use std::time::Duration;

use tokio::sync::mpsc;

use super::outcome::Failure;
use super::signals::Listener;
use super::{program, stderr};

/// How long a server may take to exit after a signal or a failure.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// Starts the watchdog, which runs until the process exits. A signal or one of `failures` starts its timer.
///
/// The server learns of the first signal from `forward`. With a listener of its own it could report its
/// shutdown before the watchdog has run, which would then take two signals for one.
pub(crate) fn start(
    forward: mpsc::Sender<&'static str>,
    failures: mpsc::Receiver<Failure>,
) -> io::Result<()> {
    let (started, outcome) = std::sync::mpsc::channel();
    let run = move || -> io::Result<Failure> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
            let signals = Listener::new()?;
            let _ = started.send(());
            Ok(wait(signals, forward, failures).await)
        })
    };
    let thread = std::thread::Builder::new().name("watchdog".into());
    let thread = thread.spawn(move || -> io::Result<()> { exit(&run()?) })?;
    if outcome.recv().is_err() {
        thread.join().map_err(|_| io::Error::other("the watchdog thread panicked"))??;
    }
    Ok(())
}

/// Resolves when the process must exit.
async fn wait(
    mut signals: Listener,
    forward: mpsc::Sender<&'static str>,
    mut failures: mpsc::Receiver<Failure>,
) -> Failure {
    let failure = tokio::select! {
        signal = signals.next() => {
            // The server may have returned already.
            let _ = forward.try_send(signal);
            None
        }
        Some(failure) = failures.recv() => Some(failure),
    };
    let forced = tokio::select! {
        signal = signals.next() => Failure::negative(format!("{signal} again: stopped at once")),
        () = tokio::time::sleep(STOP_TIMEOUT) => {
            Failure::fatal(format!("not stopped within {} s", STOP_TIMEOUT.as_secs()))
        }
    };
    failure.unwrap_or(forced)
}

/// To the stores this is a crash, so it loses no acknowledged write.
fn exit(failure: &Failure) -> ! {
    program::report(failure);
    stderr::flush(stderr::FLUSH_TIMEOUT);
    // Skips the exit handlers, which could wait for a blocked thread.
    cfg_select! {
        unix => signal_hook::low_level::exit(failure.exit as i32),
        _ => std::process::exit(failure.exit as i32),
    }
}
