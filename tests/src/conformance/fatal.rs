//! Prints the reports of the running checks if the process dies, as it does when a store maps a file that a crash has cut short.

#![expect(unsafe_code, reason = "signal handlers have only a C interface")]

use std::fmt::{self, Write};
use std::mem::{transmute, zeroed};
use std::ptr::{null, null_mut};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use libc::{c_int, c_void, sigaction, siginfo_t};

use super::Report;
use crate::disk::Notes;

type Handler = extern "C" fn(c_int, *mut siginfo_t, *mut c_void);

const SIGNALS: [(c_int, &str); 5] = [
    (libc::SIGBUS, "SIGBUS, as from reading a mapped file beyond its end"),
    (libc::SIGSEGV, "SIGSEGV, as from a bad pointer or a stack overflow"),
    (libc::SIGABRT, "SIGABRT"),
    (libc::SIGILL, "SIGILL"),
    (libc::SIGFPE, "SIGFPE"),
];

const LOCK_WAIT_MS_MAX: u32 = 1000;

/// The actions that the signals had before.
static PREVIOUS: OnceLock<[sigaction; SIGNALS.len()]> = OnceLock::new();
/// For each running check, the start of its report, and its notes.
static RUNNING: Mutex<Vec<(String, Notes)>> = Mutex::new(Vec::new());

/// Registers a check until it is dropped.
pub(super) struct Running(Notes);

impl Running {
    pub(super) fn new(report: &Report, check: &str, contract: &[&str], notes: &Notes) -> Self {
        PREVIOUS.get_or_init(install);
        let thread = thread::current();
        let mut text =
            format!("\nin thread '{}', {report}  FAILED  {check}\n", thread.name().unwrap_or_default());
        text.extend(contract.iter().flat_map(|sentence| ["    contract: ", sentence, "\n"]));
        RUNNING.lock().unwrap_or_else(PoisonError::into_inner).push((text, notes.clone()));
        Self(notes.clone())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        RUNNING
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .retain(|(_, notes)| !Arc::ptr_eq(&notes.0, &self.0.0));
    }
}

fn install() -> [sigaction; SIGNALS.len()] {
    // SAFETY: zeros are a valid action, and the handlers neither allocate nor wait for ever.
    unsafe {
        libc::atexit(on_exit);
        SIGNALS.map(|(signal, _)| {
            let [mut action, mut previous]: [sigaction; 2] = zeroed();
            action.sa_sigaction = on_signal as Handler as usize;
            action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
            sigaction(signal, &raw const action, &raw mut previous);
            previous
        })
    }
}

extern "C" fn on_exit() {
    print_reports("a call of `exit`");
}

extern "C" fn on_signal(signal: c_int, info: *mut siginfo_t, context: *mut c_void) {
    let Some(at) = SIGNALS.iter().position(|(number, _)| *number == signal) else { return };
    let Some(previous) = PREVIOUS.get() else { return };
    // First, because Rust's handler for a stack overflow aborts, and the signal stack is too small for a second signal.
    let has_reported = print_reports(SIGNALS[at].1);
    // SAFETY: an action with `SA_SIGINFO` has a handler of this type, and the other calls are async-signal-safe.
    unsafe {
        for ((signal, _), action) in SIGNALS.iter().zip(previous) {
            sigaction(*signal, action, null_mut());
        }
        let mut action = previous[at];
        if action.sa_flags & libc::SA_SIGINFO != 0 && libc::SIG_IGN < action.sa_sigaction {
            // A language runtime may expect this fault. If not, it restores the default action, as Rust's does.
            transmute::<usize, Handler>(action.sa_sigaction)(signal, info, context);
            sigaction(signal, null(), &raw mut action);
            if action.sa_sigaction != libc::SIG_DFL {
                let _ = has_reported.then(|| {
                    Stderr.write_str("The program has handled that signal, so the check goes on.\n")
                });
                return;
            }
        }
        if has_reported {
            libc::_exit(1);
        }
        libc::raise(signal);
    }
}

/// Returns whether any check is running.
fn print_reports(cause: &str) -> bool {
    let Some(running) = lock_soon(&RUNNING) else { return false };
    for (text, notes) in running.iter() {
        let _ = write!(Stderr, "{text}    observed: the process ends by {cause}");
        let _ = lock_soon(&notes.0).map(|noted| write!(Stderr, "{noted}"));
        let _ = Stderr.write_str("\n    expected: every call returns\n");
    }
    if 1 < running.len() {
        let _ =
            Stderr.write_str("Any one of these checks may be the cause; `--test-threads 1` tells which.\n");
    }
    !running.is_empty()
}

/// The dying thread itself may hold the lock.
fn lock_soon<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    let pause = || thread::sleep(Duration::from_millis(1)); // paces the attempts
    (0..LOCK_WAIT_MS_MAX).find_map(|_| mutex.try_lock().inspect_err(|_| pause()).ok())
}

/// Standard error, without a lock or the harness's capture.
struct Stderr;

impl Write for Stderr {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        // SAFETY: the pointer and the length are those of `text`.
        let written = unsafe { libc::write(libc::STDERR_FILENO, text.as_ptr().cast(), text.len()) };
        if written < 0 { Err(fmt::Error) } else { Ok(()) }
    }
}
