//! A small file system that a test can fill.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::child::Child;

/// A tmpfs that outlives the processes that write to it. Dropping it discards its data.
#[derive(Debug)]
pub struct SmallDisk {
    /// Holds the mount namespace. Other processes reach the mount through this one's working directory in
    /// `/proc`.
    _keeper: Child,
}

impl SmallDisk {
    /// Mounts a disk of `mib` MiB at `dir`, which must not exist yet. Returns `None` if the system does not
    /// let this user mount.
    ///
    /// # Errors
    ///
    /// The symbolic link `dir` cannot be created.
    pub fn mount(dir: &Path, mib: u32) -> io::Result<Option<Self>> {
        let Some(keeper) = spawn_keeper(dir, mib) else { return Ok(None) };
        #[cfg(unix)]
        std::os::unix::fs::symlink(format!("/proc/{}/cwd", keeper.id()), dir)?;
        Ok(Some(Self { _keeper: keeper }))
    }
}

fn spawn_keeper(dir: &Path, mib: u32) -> Option<Child> {
    if !cfg!(target_os = "linux") {
        return None;
    }
    let script = format!("mount -t tmpfs -o size={mib}m tmpfs . && cd \"$PWD\" && echo mounted && exec cat");
    let mut command = Command::new("unshare");
    command.args(["-rm", "/bin/sh", "-c", &script]).current_dir(dir.parent()?);
    // `cat` exits when its input closes, so the keeper cannot outlive this process.
    let mut keeper = Child::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped())).ok()?;
    keeper.read_line(Duration::MAX).ok()??;
    Some(keeper)
}
