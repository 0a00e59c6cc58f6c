//! Runs one test binary, and judges whether it catches the mutant.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

/// How often to read the output of a test binary.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A mutant may make a test allocate without bound.
const MEMORY_KIB_MAX: u64 = 8 * 1024 * 1024;

/// The tests of one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tests {
    are_ignored: bool,
    /// The binary is killed if no test ends for this long.
    timeout: Duration,
}

impl Tests {
    pub(crate) const DEFAULT: Self = Self { are_ignored: false, timeout: Duration::from_mins(3) };
    pub(crate) const IGNORED: Self = Self { are_ignored: true, timeout: Duration::from_mins(15) };
}

/// The result of running tests on a mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// This test failed first.
    Failed(String),
    /// The binary failed without naming a test.
    Crashed,
    /// A default test timed out.
    Hung,
    /// An ignored test timed out. That proves nothing, because some take minutes without a mutant.
    Unfinished,
    /// This many tests ran, and all passed.
    Passed(usize),
}

impl Verdict {
    pub(crate) fn is_caught(&self) -> bool {
        match self {
            Self::Failed(_) | Self::Crashed | Self::Hung => true,
            Self::Unfinished | Self::Passed(_) => false,
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(test) => write!(f, "caught by {test}"),
            Self::Crashed => write!(f, "caught: the tests exited without a result"),
            Self::Hung => write!(f, "caught: a test timed out"),
            Self::Unfinished => write!(f, "no test failed, and an ignored one timed out"),
            Self::Passed(count) => write!(f, "{count} tests passed"),
        }
    }
}

/// A test binary, and the directory in which cargo would run it.
#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) executable: PathBuf,
    pub(crate) dir: PathBuf,
}

impl Program {
    /// Runs the `tests` whose names contain `names`, until one fails.
    pub(crate) fn run(&self, names: &str, tests: Tests) -> io::Result<Verdict> {
        // The log is next to the binary, so that `cargo clean` removes both.
        let log = self.executable.with_extension("breaks.log");
        // Killed tests do not remove their files.
        let temporary = tempfile::tempdir()?;
        let mut child = Command::new("sh")
            .args(["-c", &format!("ulimit -v {MEMORY_KIB_MAX}; exec \"$0\" \"$@\"")])
            .arg(&self.executable)
            .arg(names)
            .args(tests.are_ignored.then_some("--ignored"))
            .env("TMPDIR", temporary.path())
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(File::create(&log)?)
            .stderr(Stdio::null())
            .spawn()?;
        let (mut passed, mut progress_at) = (0, Instant::now());
        let verdict = loop {
            let status = child.try_wait()?;
            let output = String::from_utf8_lossy_owned(fs::read(&log)?);
            if let Some(test) = ended(&output, " ... FAILED").next() {
                break Verdict::Failed(test.into());
            }
            let count = ended(&output, " ... ok").count();
            if passed < count {
                (passed, progress_at) = (count, Instant::now());
            }
            match status {
                Some(status) => {
                    break if status.success() { Verdict::Passed(passed) } else { Verdict::Crashed };
                }
                None if progress_at.elapsed() <= tests.timeout => thread::sleep(POLL_INTERVAL),
                None => break if tests.are_ignored { Verdict::Unfinished } else { Verdict::Hung },
            }
        };
        child.kill()?;
        child.wait()?;
        Ok(verdict)
    }
}

/// The names of the tests that have ended with `result`.
fn ended<'a>(output: &'a str, result: &'a str) -> impl Iterator<Item = &'a str> {
    output.lines().filter_map(move |line| line.strip_prefix("test ")?.strip_suffix(result))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a shell script as the test binary. The filter is the path of the script.
    fn run(script: &str, tests: Tests) -> Verdict {
        let directory = tempfile::tempdir().unwrap();
        let executable = directory.path().join("sh");
        std::os::unix::fs::symlink("/bin/sh", &executable).unwrap();
        fs::write(directory.path().join("script"), script).unwrap();
        Program { executable, dir: directory.path().into() }.run("script", tests).unwrap()
    }

    const HANG: &str = "exec tail -f /dev/null";

    #[test]
    fn run_ends_at_the_first_failure() {
        let script = format!("echo 'test a ... ok'; echo 'test b ... FAILED'; {HANG}");
        assert_eq!(run(&script, Tests::DEFAULT), Verdict::Failed("b".into()));
        assert_eq!(run("echo 'test a ... ok'; exit 1", Tests::DEFAULT), Verdict::Crashed);
        assert_eq!(run("echo \"test a ... ok$1\"", Tests::DEFAULT), Verdict::Passed(1));
    }

    #[test]
    fn slow_ignored_test_catches_nothing() {
        let timeout = Duration::ZERO;
        assert!(run(HANG, Tests { timeout, ..Tests::DEFAULT }).is_caught());
        assert!(!run(HANG, Tests { timeout, ..Tests::IGNORED }).is_caught());
    }
}
