//! `shards serve` as a real process.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use openconsensus_harness::{Process, eventually};
use tempfile::TempPath;

pub(crate) const SHARDS: &str = env!("CARGO_BIN_EXE_shards");

/// How long anything may take on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

/// A host process, which is killed on drop.
pub(crate) struct Host {
    process: Process,
    /// The line that it printed when it began to serve. `None` if it exited instead.
    pub(crate) ready: Option<String>,
    _log: TempPath,
}

impl Host {
    /// Runs `command` until the host serves or exits.
    pub(crate) fn spawn(command: &mut Command) -> Self {
        // The tests run many hosts.
        if !command.get_args().any(|arg| arg.to_string_lossy().starts_with("--disk-reserve-bytes")) {
            command.arg("--disk-reserve-bytes=0");
        }
        let log = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let mut process = Process::new(Path::new(SHARDS), log.to_path_buf());
        let ready = process.start_until_ready(command, TIMEOUT).unwrap();
        Self { process, ready, _log: log }
    }

    /// The address for clients and peers.
    pub(crate) fn address(&self) -> String {
        self.nth_address(0)
    }

    /// The address of `--metrics` or `--dashboard`.
    pub(crate) fn http_address(&self) -> String {
        self.nth_address(1)
    }

    pub(crate) fn nth_address(&self, n: usize) -> String {
        let ready = self.ready.as_deref().expect("the host starts");
        let address = ready.split([' ', ',', '/']).filter(|word| word.starts_with("127.")).nth(n);
        address.unwrap_or_else(|| panic!("too few addresses in {ready:?}")).to_owned()
    }

    /// Stops the process for `duration`.
    pub(crate) fn pause_for(&self, duration: Duration) {
        self.process.pause().unwrap();
        std::thread::sleep(duration); // paces the host
        self.process.resume().unwrap();
    }

    pub(crate) fn stderr(&self) -> String {
        self.process.read_log().unwrap()
    }

    /// Waits until the host exits by itself.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        self.process.take_child().unwrap().wait(TIMEOUT).unwrap().code()
    }

    /// Waits until the host exits with `code`, and returns its standard error.
    pub(crate) async fn exits_with(&mut self, code: i32) -> String {
        let status = eventually("the host to exit", || self.process.ended().unwrap().ok_or(())).await;
        assert_eq!(status.code(), Some(code), "{}", self.stderr());
        self.stderr()
    }
}
