//! A host in a process of its own, which gets its orders by lines.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use openconsensus_bench::Failure;
use openconsensus_harness::Child;

pub(crate) struct Process {
    child: Child,
}

impl Process {
    /// Returns when all groups that the host has had before run.
    pub(crate) fn start(program: &Path, folder: &Path, id: u16, ports: &[u16]) -> Result<Self, Failure> {
        let folder = folder.join(id.to_string());
        std::fs::create_dir_all(&folder)?;
        let mut command = Command::new(program);
        command
            .arg("--host")
            .arg(id.to_string())
            .args(ports.iter().map(u16::to_string))
            .current_dir(folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let child = Child::spawn(&mut command).map_err(|error| format!("{}: {error}", program.display()))?;
        let mut process = Self { child };
        process.answer()?;
        Ok(process)
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn tell(&mut self, order: &str) -> Result<(), Failure> {
        Ok(self.child.write_line(order)?)
    }

    /// The answer to the earliest order that has none.
    pub(crate) fn answer(&mut self) -> Result<u64, Failure> {
        let line = self.child.read_line(Duration::MAX)?.unwrap_or_default();
        Ok(line.trim().parse().map_err(|_| format!("a host has stopped and left {line:?}"))?)
    }

    pub(crate) fn ask(&mut self, order: &str) -> Result<u64, Failure> {
        self.tell(order)?;
        self.answer()
    }

    pub(crate) fn kill(&mut self) -> Result<(), Failure> {
        Ok(self.child.kill()?)
    }
}
