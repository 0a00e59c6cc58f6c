//! Runs a binary as a command or as a server.

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::time::Duration;

use openconsensus_harness::{Process, free_addresses, poll};
use tokio::process::Command;

/// Generous, for debug builds on a busy machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(90);

/// Keeps the data directory of a node small.
pub(crate) const SMALL: &str = "--log-segment-bytes 1048576 --disk-reserve-bytes 0";

/// A command of `lease`.
pub(crate) const ACQUIRE: &str = r#"{"Acquire":{"name":"a","holder":"h","seconds":600}}"#;

pub(crate) fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name)
}

pub(crate) fn addresses<const N: usize>() -> [String; N] {
    let free = free_addresses(N).unwrap();
    std::array::from_fn(|n| free[n].to_string())
}

/// Repeats `attempt` until it succeeds.
pub(crate) async fn until<T, E: Debug>(what: &str, attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let result = poll(DEADLINE, Duration::from_millis(50), attempt).await;
    result.unwrap_or_else(|error| panic!("timed out waiting for {what}: {error:?}"))
}

/// A binary and the directory that holds its files. Arguments are separated by spaces.
pub(crate) struct Program {
    binary: PathBuf,
    directory: PathBuf,
}

impl Program {
    pub(crate) fn from_env(variable: &str, directory: &Path) -> Self {
        let binary = std::env::var_os(variable)
            .unwrap_or_else(|| panic!("{variable} is not set: run `.ci/run compat upgrade`"));
        Self { binary: binary.into(), directory: directory.into() }
    }

    pub(crate) fn command(&self, args: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(args.split_whitespace()).current_dir(&self.directory).kill_on_drop(true);
        command
    }

    /// Standard output, or all output if the command fails.
    pub(crate) async fn try_run(&self, args: &str) -> Result<String, String> {
        let output = self.command(args).output().await.unwrap();
        let [out, error] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        if output.status.success() { Ok(out) } else { Err(out + &error) }
    }

    pub(crate) async fn run(&self, args: &str) -> String {
        self.try_run(args).await.unwrap_or_else(|error| panic!("`{args}` failed: {error}"))
    }

    /// Starts a server on the data directory `name` and waits until it is ready.
    pub(crate) async fn serve(&self, name: &str, args: &str) -> Server {
        let log = self.directory.join(format!("{name}.log"));
        std::fs::write(&log, "").unwrap();
        let mut all = vec!["serve".into(), "--data-dir".into(), self.directory.join(name).into()];
        all.extend(args.split_whitespace().map(Into::into));
        let mut server = Server { process: Process::new(&self.binary, log), ready: String::new() };
        server.process.start(&all).unwrap();
        server.ready = until("the server to be ready", async || {
            assert_eq!(server.process.ended().unwrap(), None, "{name} did not start");
            let text = server.process.read_log().unwrap();
            text.lines()
                .find(|line| line.starts_with("ready") || line.starts_with('{'))
                .map(String::from)
                .ok_or(name)
        })
        .await;
        server
    }
}

/// Killed on drop. A failing test prints the end of its log.
pub(crate) struct Server {
    pub(crate) process: Process,
    /// The line with which it announced itself.
    pub(crate) ready: String,
}

impl Server {
    pub(crate) async fn stop(&mut self) {
        let status = self.process.terminate(DEADLINE).await.unwrap();
        assert!(status.success(), "graceful shutdown ended with {status}");
    }
}
