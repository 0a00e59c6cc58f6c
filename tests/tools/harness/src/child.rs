//! A child process that never outlives its handle.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::process::{Command, ExitStatus, Output};
use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use crate::eventually::{poll, poll_blocking};

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// One run of a command. Dropping it kills the process and reaps it, also during a panic.
#[derive(Debug)]
pub struct Child {
    inner: std::process::Child,
    /// Set once the process is reaped. Its id may then belong to another process.
    status: Option<ExitStatus>,
    /// The lines of standard output, from the first call of `read_line` on. The mutex only makes `Child`
    /// `Sync`.
    lines: Option<Mutex<Receiver<io::Result<String>>>>,
}

impl Child {
    /// Starts `command`, with the standard streams that it configures.
    ///
    /// # Errors
    ///
    /// The program cannot be started.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        Ok(Self { inner: command.spawn()?, status: None, lines: None })
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.inner.id()
    }

    /// Sends `signal`, unless the process has been reaped.
    ///
    /// # Errors
    ///
    /// The signal cannot be sent.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        if self.status.is_some() { Ok(()) } else { send_signal(self.id(), signal) }
    }

    /// Returns the exit status, if the process has exited.
    ///
    /// # Errors
    ///
    /// The system call fails.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.status = self.inner.try_wait()?;
        Ok(self.status)
    }

    /// Blocks until the process exits.
    ///
    /// # Errors
    ///
    /// [`TimedOut`](io::ErrorKind::TimedOut) if it still runs after `timeout`.
    pub fn wait(&mut self, timeout: Duration) -> io::Result<ExitStatus> {
        let exited = poll_blocking(timeout, EXIT_POLL_INTERVAL, || self.try_wait().transpose().ok_or(()));
        exited.unwrap_or_else(|()| Err(timed_out("the process did not exit", timeout)))
    }

    /// Like [`wait`](Self::wait), without blocking the thread.
    pub(crate) async fn wait_async(&mut self, timeout: Duration) -> io::Result<ExitStatus> {
        let exited = poll(timeout, EXIT_POLL_INTERVAL, async || self.try_wait().transpose().ok_or(())).await;
        exited.unwrap_or_else(|()| Err(timed_out("the process did not exit", timeout)))
    }

    /// Sends SIGKILL, and blocks until the process is gone.
    ///
    /// # Errors
    ///
    /// The signal cannot be sent.
    pub fn kill(&mut self) -> io::Result<()> {
        self.inner.kill()?;
        self.status = Some(self.inner.wait()?);
        Ok(())
    }

    /// Like [`kill`](Self::kill), without blocking the thread.
    pub(crate) async fn kill_async(&mut self) -> io::Result<()> {
        self.inner.kill()?;
        self.wait_async(Duration::MAX).await.map(drop)
    }

    /// Returns the next line of standard output without its line ending, or `None` once the process has
    /// closed the pipe.
    ///
    /// # Errors
    ///
    /// Standard output is not piped, the line is not UTF-8, or no line arrives within `timeout`.
    pub fn read_line(&mut self, timeout: Duration) -> io::Result<Option<String>> {
        if let Some(stdout) = self.inner.stdout.take() {
            // Pipes have no read timeout, so a thread reads. It exits when the pipe closes.
            let (sender, lines) = mpsc::channel();
            thread::spawn(move || {
                BufReader::new(stdout).lines().try_for_each(|line| sender.send(line)).is_ok()
            });
            self.lines = Some(Mutex::new(lines));
        }
        let lines = self.lines.as_mut().ok_or_else(|| io::Error::other("standard output is not piped"))?;
        match lines.get_mut().expect("the mutex is never locked").recv_timeout(timeout) {
            Ok(line) => line.map(Some),
            Err(RecvTimeoutError::Disconnected) => Ok(None),
            Err(RecvTimeoutError::Timeout) => Err(timed_out("the process printed no line", timeout)),
        }
    }

    /// Writes `line` and a newline to standard input.
    ///
    /// # Errors
    ///
    /// Standard input is not piped, or is closed.
    pub fn write_line(&mut self, line: &str) -> io::Result<()> {
        let stdin =
            self.inner.stdin.as_mut().ok_or_else(|| io::Error::other("standard input is not piped"))?;
        writeln!(stdin, "{line}")
    }

    /// Closes standard input.
    pub fn close_stdin(&mut self) {
        self.inner.stdin = None;
    }

    /// Blocks until the process exits, and collects its piped output, unless [`read_line`](Self::read_line)
    /// has taken the pipe.
    ///
    /// # Errors
    ///
    /// It still runs after `timeout`. It is then killed, and the error quotes its standard error.
    pub fn output(mut self, timeout: Duration) -> io::Result<Output> {
        self.close_stdin();
        // Read concurrently, or a full pipe would block the process.
        let readers = [drain(self.inner.stdout.take()), drain(self.inner.stderr.take())];
        let status = self.wait(timeout);
        drop(self);
        let [stdout, stderr] = readers.map(|reader| reader.join().expect("reading a pipe does not panic"));
        let (stdout, stderr) = (stdout?, stderr?);
        let status = status.map_err(|error| {
            io::Error::new(error.kind(), format!("{error}: {}", String::from_utf8_lossy(&stderr)))
        })?;
        Ok(Output { status, stdout, stderr })
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // There is no caller to report a failure to.
        let _ = self.kill();
    }
}

fn drain(pipe: Option<impl Read + Send + 'static>) -> thread::JoinHandle<io::Result<Vec<u8>>> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        pipe.map(|mut pipe| pipe.read_to_end(&mut bytes)).transpose()?;
        Ok(bytes)
    })
}

fn timed_out(what: &str, timeout: Duration) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, format!("{what} within {timeout:?}"))
}

/// The Unix signals that the harness sends, other than SIGKILL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Signal {
    /// SIGHUP.
    Hangup,
    /// SIGINT.
    Interrupt,
    /// SIGTERM.
    Terminate,
    /// SIGSTOP. The process keeps its connections open while it is paused.
    Stop,
    /// SIGCONT.
    Continue,
}

/// Sends `signal` to the process `pid`. For a direct child, use [`Child::signal`].
///
/// # Errors
///
/// The signal cannot be sent, or the system is not Unix.
pub fn send_signal(pid: u32, signal: Signal) -> io::Result<()> {
    #[cfg(unix)]
    {
        use rustix::process::{self, Pid, kill_process};
        let signal = match signal {
            Signal::Hangup => process::Signal::HUP,
            Signal::Interrupt => process::Signal::INT,
            Signal::Terminate => process::Signal::TERM,
            Signal::Stop => process::Signal::STOP,
            Signal::Continue => process::Signal::CONT,
        };
        // Zero and negative ids would address process groups.
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidInput)?;
        Ok(kill_process(pid, signal)?)
    }
    #[cfg(not(unix))]
    {
        let message = format!("sending {signal:?} to process {pid} needs Unix");
        Err(io::Error::new(io::ErrorKind::Unsupported, message))
    }
}
