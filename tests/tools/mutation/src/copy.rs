//! A scratch copy of the workspace, to which mutants are applied.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A copy of every file that git does not ignore, including uncommitted changes.
#[derive(Debug)]
pub(crate) struct Copy {
    root: PathBuf,
    target: PathBuf,
}

impl Copy {
    /// Updates the copy in `root`. Unchanged files are not rewritten, so that cargo does not rebuild them.
    pub(crate) fn of(workspace: &Path, root: &Path, target: &Path) -> Result<Self, Box<dyn Error>> {
        let list = Command::new("git")
            .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
            .current_dir(workspace)
            .output()?;
        if !list.status.success() {
            return Err(
                format!("git cannot list the files: {}", String::from_utf8_lossy(&list.stderr)).into()
            );
        }
        let copy = Self { root: root.to_path_buf(), target: target.to_path_buf() };
        let list = String::from_utf8(list.stdout)?;
        // A module that has moved would otherwise exist twice in the copy.
        let previous_list = root.join(".copied");
        for file in fs::read_to_string(&previous_list).unwrap_or_default().split_terminator('\0') {
            if !workspace.join(file).is_file() && root.join(file).is_file() {
                fs::remove_file(root.join(file))?;
            }
        }
        fs::create_dir_all(root)?;
        fs::write(previous_list, &list)?;
        for file in list.split_terminator('\0') {
            let from = workspace.join(file);
            // git still lists a file whose deletion is not yet staged.
            if !from.is_file() {
                continue;
            }
            let (text, to) = (fs::read(&from)?, root.join(file));
            if fs::read(&to).ok().as_ref() != Some(&text) {
                fs::create_dir_all(to.parent().expect("a file has a parent directory"))?;
                fs::write(to, text)?;
            }
        }
        Ok(copy)
    }

    pub(crate) fn read(&self, file: &str) -> Result<String, Box<dyn Error>> {
        Ok(fs::read_to_string(self.root.join(file))?)
    }

    pub(crate) fn write(&self, file: &str, text: &str) -> Result<(), Box<dyn Error>> {
        Ok(fs::write(self.root.join(file), text)?)
    }

    /// Returns a cargo command that runs in the copy.
    pub(crate) fn cargo(&self) -> Command {
        let mut command = Command::new(env!("CARGO"));
        // The child must not inherit the variables that cargo set for this program.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("CARGO_PKG_") || name == "CARGO_MANIFEST_DIR" {
                command.env_remove(name);
            }
        }
        command.current_dir(&self.root).env("CARGO_TARGET_DIR", &self.target);
        command
    }
}
