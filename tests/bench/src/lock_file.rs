//! Looks up dependency versions in a lock file.

/// Returns the first version of the crate `name` in the text of a `Cargo.lock`.
///
/// # Panics
///
/// If the crate is missing, so that a result never records a wrong version.
pub fn version_in(lock_file: &str, name: &str) -> String {
    let line = format!("name = \"{name}\"\nversion = \"");
    let (_, after) =
        lock_file.split_once(&line).unwrap_or_else(|| panic!("no crate {name} in the lock file"));
    after.split('"').next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_version_by_exact_name() {
        let text = "[[package]]\nname = \"raft-engine\"\nversion = \"0.4.2\"\n\n[[package]]\nname = \"raft\"\nversion = \"0.7.0\"\n";
        assert_eq!(version_in(text, "raft"), "0.7.0");
        assert_eq!(version_in(text, "raft-engine"), "0.4.2");
    }
}
