//! A host in a process of its own, which gets its orders by lines.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use openconsensus_bench::Failure;

pub(crate) struct Process {
    child: Child,
    answers: BufReader<ChildStdout>,
}

impl Process {
    /// Returns when all groups that the host has had before run.
    pub(crate) fn start(program: &Path, folder: &Path, id: u16, ports: &[u16]) -> Result<Self, Failure> {
        let folder = folder.join(id.to_string());
        std::fs::create_dir_all(&folder)?;
        let mut child = Command::new(program)
            .arg("--host")
            .arg(id.to_string())
            .args(ports.iter().map(u16::to_string))
            .current_dir(folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("{}: {error}", program.display()))?;
        let answers = BufReader::new(child.stdout.take().ok_or("a process without output")?);
        let mut process = Self { child, answers };
        process.answer()?;
        Ok(process)
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn tell(&mut self, order: &str) -> Result<(), Failure> {
        let input = self.child.stdin.as_mut().ok_or("a process without input")?;
        Ok(writeln!(input, "{order}")?)
    }

    /// The answer to the earliest order that has none.
    pub(crate) fn answer(&mut self) -> Result<u64, Failure> {
        let mut line = String::new();
        self.answers.read_line(&mut line)?;
        Ok(line.trim().parse().map_err(|_| format!("a host has stopped and left {line:?}"))?)
    }

    pub(crate) fn ask(&mut self, order: &str) -> Result<u64, Failure> {
        self.tell(order)?;
        self.answer()
    }

    pub(crate) fn kill(&mut self) -> Result<(), Failure> {
        self.child.kill()?;
        self.child.wait()?;
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.kill();
    }
}
