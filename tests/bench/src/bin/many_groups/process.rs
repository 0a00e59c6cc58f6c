//! A handle to a host process, which takes one request per line.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use openconsensus_bench::Failure;
use openconsensus_harness::Child;

pub(crate) struct Process {
    child: Child,
}

impl Process {
    /// Returns once the host has restarted all of its stored groups.
    pub(crate) fn start(directory: &Path, id: u16, ports: &[u16]) -> Result<Self, Failure> {
        let directory = directory.join(id.to_string());
        std::fs::create_dir_all(&directory)?;
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("--host")
            .arg(id.to_string())
            .args(ports.iter().map(u16::to_string))
            .current_dir(directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let child = Child::spawn(&mut command)?;
        let mut process = Self { child };
        process.receive()?;
        Ok(process)
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn send(&mut self, request: &str) -> Result<(), Failure> {
        Ok(self.child.write_line(request)?)
    }

    /// Waits for the response to the oldest pending request.
    pub(crate) fn receive(&mut self) -> Result<u64, Failure> {
        let line = self.child.read_line(Duration::MAX)?.unwrap_or_default();
        Ok(line.trim().parse().map_err(|_| format!("host exited or sent an invalid response: {line:?}"))?)
    }

    pub(crate) fn call(&mut self, request: &str) -> Result<u64, Failure> {
        self.send(request)?;
        self.receive()
    }

    pub(crate) fn kill(&mut self) -> Result<(), Failure> {
        Ok(self.child.kill()?)
    }
}
