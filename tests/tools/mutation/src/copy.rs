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
        let list = git(workspace, &["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
        let copy = Self { root: root.to_path_buf(), target: target.to_path_buf() };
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
        command.current_dir(&self.root).env("CARGO_TARGET_DIR", &self.target).env("CARGO_INCREMENTAL", "1");
        // Most mutants rebuild this crate, and fail long before its optimization has paid off.
        command.args(["--config", "profile.dev.package.openconsensus-tests.opt-level=0"]);
        command
    }
}

/// Runs git in `workspace`, and returns its standard output.
pub(crate) fn git(workspace: &Path, args: &[&str]) -> Result<String, Box<dyn Error>> {
    let output = Command::new("git").args(args).current_dir(workspace).output()?;
    if !output.status.success() {
        return Err(
            format!("git {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim()).into()
        );
    }
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn update_removes_moved_files_and_keeps_files_that_it_did_not_copy() {
        let temporary = tempfile::tempdir().unwrap();
        let [workspace, root, target] =
            ["workspace", "copy", "target"].map(|name| temporary.path().join(name));
        fs::create_dir_all(workspace.join("log")).unwrap();
        let git = |args: &[&str]| git(&workspace, args).unwrap();
        git(&["init"]);
        for file in ["log/mod.rs", "untracked.rs", "lib.rs"] {
            fs::write(workspace.join(file), file).unwrap();
        }
        git(&["add", "log/mod.rs", "lib.rs"]);
        let copy = Copy::of(&workspace, &root, &target).unwrap();
        assert!(root.join("log/mod.rs").exists() && root.join("untracked.rs").exists());
        copy.write("lib.rs", "a mutant").unwrap();
        copy.write("generated", "by a build").unwrap();

        // The move is not staged, so git still lists the old path.
        fs::rename(workspace.join("log/mod.rs"), workspace.join("log.rs")).unwrap();
        fs::remove_file(workspace.join("untracked.rs")).unwrap();
        // The second update finds the old path in the list, but no longer in the copy.
        for _ in 0..2 {
            let copy = Copy::of(&workspace, &root, &target).unwrap();
            assert!(!root.join("log/mod.rs").exists() && !root.join("untracked.rs").exists());
            assert_eq!(copy.read("log.rs").unwrap(), "log/mod.rs");
            assert_eq!(copy.read("lib.rs").unwrap(), "lib.rs");
            assert_eq!(copy.read("generated").unwrap(), "by a build");
        }
    }
}
