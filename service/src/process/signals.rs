//! Signals. The kernel discards SIGTERM and SIGINT for PID 1 unless it has handlers, so every command
//! installs some.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

use super::outcome::{Failure, Result};
use super::watchdog;

static IS_GRACEFUL: AtomicBool = AtomicBool::new(false);
static TEMPORARY_FILES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// The signals that ask a server for a graceful stop. On Windows, Ctrl-C.
///
/// If the process still runs 15 s after the first signal, it exits with code 6, whichever thread hangs. A
/// second signal makes it exit at once, with code 1.
///
/// The server ignores SIGHUP. Hooks send it to all nodes at once after they rotate logs or certificates, and
/// systemd does not restart a service that has died of it.
#[derive(Debug)]
pub struct Signals {
    first: mpsc::Receiver<&'static str>,
    failures: mpsc::Sender<Failure>,
}

impl Signals {
    /// From now on the first signal does not end the process: the caller must.
    ///
    /// # Errors
    ///
    /// The handlers cannot be installed, or a thread cannot be started.
    pub fn new() -> io::Result<Self> {
        let ((forward, first), (failures, received)) = (mpsc::channel(1), mpsc::channel(1));
        #[cfg(unix)]
        signal_hook::flag::register(signal_hook::consts::SIGHUP, std::sync::Arc::default())?;
        watchdog::start(forward, received)?;
        IS_GRACEFUL.store(true, Ordering::SeqCst);
        Ok(Self { first, failures })
    }

    /// Waits for the first signal, and returns its name.
    pub async fn next(&mut self) -> &'static str {
        match self.first.recv().await {
            Some(signal) => signal,
            // The watchdog is ending the process.
            None => std::future::pending().await,
        }
    }

    /// Bounds a shutdown that `failure` has caused: the process exits with it after 15 s, or at the next
    /// signal.
    pub fn limit_shutdown(&self, failure: &Failure) {
        self.shutdown_limiter()(failure);
    }

    /// [`limit_shutdown`](Self::limit_shutdown), for a caller that also awaits a signal.
    pub(crate) fn shutdown_limiter(&self) -> impl Fn(&Failure) + use<> {
        let failures = self.failures.clone();
        // The channel is full only if the timer is running already.
        move |failure| drop(failures.try_send(failure.clone()))
    }
}

/// Receives the signals on the current runtime.
#[derive(Debug)]
pub(crate) struct Listener {
    #[cfg(unix)]
    terminate: Signal,
    #[cfg(unix)]
    interrupt: Signal,
    #[cfg(windows)]
    interrupt: tokio::signal::windows::CtrlC,
}

impl Listener {
    pub(crate) fn new() -> io::Result<Self> {
        #[cfg(unix)]
        let signals =
            Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? };
        #[cfg(windows)]
        let signals = Self { interrupt: tokio::signal::windows::ctrl_c()? };
        Ok(signals)
    }

    /// Waits for a signal, and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
        #[cfg(unix)]
        tokio::select! {
            biased;
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
        #[cfg(windows)]
        {
            self.interrupt.recv().await;
            "Ctrl-C"
        }
    }
}

/// Drops `work` at SIGTERM, SIGINT or SIGHUP, so that its destructors can stop child processes.
///
/// # Errors
///
/// That of `work`, or one that names the signal.
pub async fn unless_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    #[cfg(unix)]
    let mut hangup = signal(SignalKind::hangup())?;
    #[cfg(windows)]
    let mut hangup = tokio::signal::windows::ctrl_close()?;
    let mut signals = Listener::new()?;
    let was_graceful = IS_GRACEFUL.swap(true, Ordering::SeqCst);
    let name = tokio::select! {
        biased;
        name = signals.next() => name,
        _ = hangup.recv() => "SIGHUP",
        result = work => {
            IS_GRACEFUL.store(was_graceful, Ordering::SeqCst);
            return result;
        }
    };
    Err(Failure::negative(format!("interrupted by {name}")))
}

/// Whether the command handles signals itself.
pub(crate) fn is_graceful() -> bool {
    IS_GRACEFUL.load(Ordering::SeqCst)
}

/// The files to remove when a signal ends the process. The guard delays that end.
pub(crate) fn temporary_files() -> MutexGuard<'static, Vec<PathBuf>> {
    TEMPORARY_FILES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Ends the process at a signal, unless the command handles signals itself. Uses a thread, because the
/// command may be blocked on a pipe.
#[cfg(unix)]
pub(crate) fn exit_on_signal() -> io::Result<()> {
    use signal_hook::consts::{SIGINT, SIGTERM};
    use signal_hook::low_level::{emulate_default_handler, exit};

    let mut signals = signal_hook::iterator::Signals::new([SIGTERM, SIGINT])?;
    let wait = move || {
        let Some(signal) = signals.forever().find(|_| !is_graceful()) else { return };
        let files = temporary_files();
        for file in files.iter() {
            // The next run removes what is left.
            let _ = std::fs::remove_file(file);
        }
        // A shell leaves its loop only if the child died of the signal, which PID 1 cannot.
        if std::process::id() != 1 {
            let _ = emulate_default_handler(signal);
        }
        exit(128 + signal);
    };
    std::thread::Builder::new().name("signals".into()).spawn(wait).map(drop)
}
