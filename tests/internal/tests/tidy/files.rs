//! Finds the project's files. Paths start at its root, and use `/`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::{env, fs};

pub(crate) static FILES: LazyLock<BTreeSet<String>> = LazyLock::new(|| list(&root()));

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Whether `path` is a file or directory of the project.
pub(crate) fn exists(path: &str) -> bool {
    path.is_empty() || FILES.contains(path) || FILES.iter().any(|file| is_under(file, path))
}

/// Whether `file` is in `directory`, or is that module's own file.
pub(crate) fn is_under(file: &str, directory: &str) -> bool {
    file.strip_prefix(directory).is_some_and(|rest| rest == ".rs" || rest.starts_with('/'))
}

/// Resolves a path that `file` names. Returns `None` if it leaves the project.
pub(crate) fn relative_to(file: &str, path: &str) -> Option<String> {
    let mut names: Vec<&str> = file.split('/').collect();
    names.pop();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => _ = names.pop()?,
            _ => names.push(name),
        }
    }
    (!path.starts_with('/')).then(|| names.join("/"))
}

fn list(root: &Path) -> BTreeSet<String> {
    tracked(root).unwrap_or_else(|| walk(root, ""))
}

/// Returns `None` in a source archive, where git is missing, fails, or finds a repository without this
/// project.
fn tracked(root: &Path) -> Option<BTreeSet<String>> {
    let output = git(root, &["ls-files", "-z"])?;
    let present = output.split('\0').filter(|path| root.join(path).is_file());
    let files: BTreeSet<String> = present.map(str::to_owned).collect();
    files.contains("Cargo.toml").then_some(files)
}

fn git(directory: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    // In a hook, these select the hook's repository, whatever the directory.
    for (name, _) in env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("GIT_")) {
        command.env_remove(name);
    }
    let output = command.current_dir(directory).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy_owned(output.stdout))
}

/// The files under `directory`, except build output and the hidden files of other tools.
fn walk(directory: &Path, prefix: &str) -> BTreeSet<String> {
    const HIDDEN: &[&str] = &[".cargo", ".ci", ".dockerignore", ".gitattributes", ".github", ".gitignore"];
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display())) {
        let entry = entry.expect("a directory that was listed can be read");
        let name = entry.file_name().to_string_lossy().into_owned();
        if name == "target" || name.starts_with('.') && !HIDDEN.contains(&name.as_str()) {
            continue;
        }
        if entry.file_type().expect("a listed file has a type").is_dir() {
            files.extend(walk(&entry.path(), &format!("{prefix}{name}/")));
        } else {
            files.insert(format!("{prefix}{name}"));
        }
    }
    files
}

mod tests {
    use super::*;

    const PROJECT: [&str; 3] = [".ci/run", "Cargo.toml", "src/lib.rs"];

    fn create(root: &Path, files: &[&str]) {
        for path in files.iter().map(|file| root.join(file)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
    }

    fn track(root: &Path, files: &[&str]) {
        create(root, files);
        git(root, &["init"]).unwrap();
        git(root, &["add", "--force", "."]).unwrap();
    }

    #[test]
    fn an_archive_has_all_files_but_the_output_of_tools() {
        let root = tempfile::tempdir().unwrap();
        create(root.path(), &PROJECT);
        create(root.path(), &["target/log", ".idea/workspace.xml"]);
        assert_eq!(Vec::from_iter(list(root.path())), PROJECT);
    }

    #[test]
    #[ignore = "needs git"]
    fn untracked_and_deleted_files_are_not_checked() {
        let root = tempfile::tempdir().unwrap();
        create(root.path(), &["deleted.rs"]);
        track(root.path(), &PROJECT);
        create(root.path(), &["notes.txt"]);
        fs::remove_file(root.path().join("deleted.rs")).unwrap();
        assert_eq!(Vec::from_iter(list(root.path())), PROJECT);
    }

    #[test]
    #[ignore = "needs git"]
    fn an_archive_inside_another_repository_has_its_own_files() {
        let outer = tempfile::tempdir().unwrap();
        track(outer.path(), &["Cargo.toml", "vendor/src/lib.rs"]);
        let root = outer.path().join("vendor");
        create(&root, &PROJECT);
        assert_eq!(Vec::from_iter(list(&root)), PROJECT);
    }
}
