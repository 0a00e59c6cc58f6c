//! `SmallDisk`: a file system with little room, for tests of what a full one does.

use std::io::{self, BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// A small disk, which stays as it is when whoever writes to it is killed. Its data goes with this value.
#[derive(Debug)]
pub struct SmallDisk {
    /// Only this process sees where the disk is mounted. All others reach it through its working folder.
    keeper: Child,
}

impl SmallDisk {
    /// A disk of so many MiB at `dir`, which does not exist yet. `None` where the system does not allow it: some let only administrators
    /// mount disks.
    ///
    /// # Errors
    ///
    /// The way to the disk cannot be made at `dir`.
    pub fn mount(dir: &Path, mib: u32) -> io::Result<Option<Self>> {
        let Some(disk) = Self::keep(dir, mib) else { return Ok(None) };
        #[cfg(unix)]
        std::os::unix::fs::symlink(format!("/proc/{}/cwd", disk.keeper.id()), dir)?;
        Ok(Some(disk))
    }

    fn keep(dir: &Path, mib: u32) -> Option<Self> {
        if !cfg!(target_os = "linux") {
            return None;
        }
        let script =
            format!("mount -t tmpfs -o size={mib}m tmpfs . && cd \"$PWD\" && echo mounted && exec cat");
        let mut command = Command::new("unshare");
        command.args(["-rm", "/bin/sh", "-c", &script]).current_dir(dir.parent()?);
        // The keeper ends with its input, and that ends with this process.
        let keeper = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().ok()?;
        let mut disk = Self { keeper };
        let mut line = String::new();
        BufReader::new(disk.keeper.stdout.take()?).read_line(&mut line).ok()?;
        (!line.is_empty()).then_some(disk)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.keeper.kill();
        let _ = self.keeper.wait();
    }
}
