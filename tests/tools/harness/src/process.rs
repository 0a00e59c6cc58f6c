//! A program that can be started, paused, stopped and restarted, with one log file for all its runs.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use crate::child::{Child, Signal};

/// [`tail`] reads at most this much.
const TAIL_BYTES_MAX: u64 = 64 << 10;

/// A program that runs as a child of this one. Dropping it kills the process; during a panic, it also prints
/// the end of the log.
#[derive(Debug)]
pub struct Process {
    program: PathBuf,
    log: PathBuf,
    child: Option<Child>,
}

impl Process {
    /// A program that is not running yet. Its output will be appended to `log`.
    pub fn new(program: &Path, log: PathBuf) -> Self {
        Self { program: program.to_owned(), log, child: None }
    }

    /// Logs the command line, and starts the program in a process group of its own. A Ctrl-C at the terminal
    /// then reaches only the caller, which decides how to stop its children. The program does not inherit its
    /// own `NAME_*` variables, except `NAME_LOG`: they describe another cluster.
    ///
    /// # Errors
    ///
    /// The log file cannot be written, or the program cannot be started.
    ///
    /// # Panics
    ///
    /// If it is already running.
    pub fn start(&mut self, args: &[OsString]) -> io::Result<()> {
        let mut log = self.open_log()?;
        let shown: Vec<_> = args.iter().map(|arg| arg.to_string_lossy()).collect();
        writeln!(log, "--- {} {}", self.program.display(), shown.join(" "))?;
        let mut command = Command::new(&self.program);
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        for (name, _) in std::env::vars_os().filter(|(name, _)| self.is_setting(&name.to_string_lossy())) {
            command.env_remove(name);
        }
        self.spawn(command.args(args).stdout(log)).map(drop)
    }

    /// Whether an environment variable configures the program, as `KV_PEERS` does `kv`. Its log filter does
    /// not count.
    fn is_setting(&self, variable: &str) -> bool {
        let program = self.program.file_stem().unwrap_or_default().to_string_lossy().to_uppercase();
        variable.strip_prefix(&format!("{program}_")).is_some_and(|setting| setting != "LOG")
    }

    /// Starts `command`, which runs the program directly or through a wrapper, and blocks until it prints its
    /// first line. Servers print that line when they are ready. Only standard error goes to the log.
    ///
    /// Returns the line, or `None` if the process exits without one.
    ///
    /// # Errors
    ///
    /// As for [`start`](Self::start), or no line arrives within `timeout`.
    ///
    /// # Panics
    ///
    /// If it is already running.
    pub fn start_until_ready(
        &mut self,
        command: &mut Command,
        timeout: Duration,
    ) -> io::Result<Option<String>> {
        self.spawn(command.stdout(Stdio::piped()))?.read_line(timeout)
    }

    fn spawn(&mut self, command: &mut Command) -> io::Result<&mut Child> {
        assert!(self.child.is_none(), "{} is already running", self.program.display());
        let child = Child::spawn(command.stdin(Stdio::null()).stderr(self.open_log()?))?;
        Ok(self.child.insert(child))
    }

    fn open_log(&self) -> io::Result<File> {
        File::options().create(true).append(true).open(&self.log)
    }

    /// Returns the exit status if the process has exited by itself. It can then be started again.
    ///
    /// # Errors
    ///
    /// The system call fails.
    #[doc(alias = "try_wait")]
    pub fn ended(&mut self) -> io::Result<Option<ExitStatus>> {
        let Some(child) = &mut self.child else { return Ok(None) };
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    /// Whether it was started, and has since been neither killed, terminated nor found to have exited.
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Takes the running process, for the blocking operations of [`Child`]. The program can then be started
    /// again.
    ///
    /// # Errors
    ///
    /// It is not running.
    pub fn take_child(&mut self) -> io::Result<Child> {
        self.child.take().ok_or_else(|| io::Error::other("it was not running"))
    }

    /// Sends SIGKILL, and returns when the process is gone. Does nothing if it is not running.
    ///
    /// # Errors
    ///
    /// The signal cannot be sent.
    pub async fn kill(&mut self) -> io::Result<()> {
        match self.child.take() {
            Some(mut child) => child.kill_async().await,
            None => Ok(()),
        }
    }

    /// Sends SIGTERM, and returns the exit status.
    ///
    /// # Errors
    ///
    /// It is not running, or does not exit within `timeout`, in which case it is killed.
    pub async fn terminate(&mut self, timeout: Duration) -> io::Result<ExitStatus> {
        let mut child = self.take_child()?;
        child.signal(Signal::Terminate)?;
        match child.wait_async(timeout).await {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                child.kill_async().await?;
                let message = format!("it had not stopped {} s after SIGTERM", timeout.as_secs_f32());
                Err(io::Error::new(io::ErrorKind::TimedOut, message))
            }
            exited => exited,
        }
    }

    /// Sends SIGSTOP. Its connections stay open. Does nothing if it is not running.
    ///
    /// # Errors
    ///
    /// The signal cannot be sent.
    pub fn pause(&self) -> io::Result<()> {
        self.child.as_ref().map_or(Ok(()), |child| child.signal(Signal::Stop))
    }

    /// Sends SIGCONT. Does nothing if it is not running.
    ///
    /// # Errors
    ///
    /// The signal cannot be sent.
    pub fn resume(&self) -> io::Result<()> {
        self.child.as_ref().map_or(Ok(()), |child| child.signal(Signal::Continue))
    }

    /// The process id, while it runs.
    pub fn id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// The path of the log file.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Reads the whole log.
    ///
    /// # Errors
    ///
    /// The file cannot be read. It does not exist before the first start.
    pub fn read_log(&self) -> io::Result<String> {
        Ok(String::from_utf8_lossy_owned(std::fs::read(&self.log)?))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.child = None;
        if std::thread::panicking()
            && let Ok(log) = tail(&self.log, usize::MAX)
        {
            eprintln!("--- {}\n{log}", self.log.display());
        }
    }
}

/// Returns the last `lines` lines of a file, from at most its last 64 KiB.
///
/// # Errors
///
/// The file cannot be read.
pub fn tail(path: &Path, lines: usize) -> io::Result<String> {
    let mut file = File::open(path)?;
    let skipped = file.metadata()?.len().saturating_sub(TAIL_BYTES_MAX);
    file.seek(SeekFrom::Start(skipped))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let all: Vec<&str> = text.lines().collect();
    Ok(all[all.len().saturating_sub(lines)..].join("\n"))
}
