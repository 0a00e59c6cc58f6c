//! Child processes, re-exported from the process harness, and the directory for their files.

use std::path::Path;
use std::{fs, io};

use cli_common::new_directory::LOST_AND_FOUND;
pub use openconsensus_harness::{Process, free_addresses, tail};

/// Creates the directory `folder` if it is missing, and checks that it is empty.
///
/// # Errors
///
/// It is not empty, or cannot be created.
pub fn claim_empty_folder(folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    if fs::read_dir(folder)?.any(|entry| !entry.is_ok_and(|entry| entry.file_name() == LOST_AND_FOUND)) {
        return Err(io::Error::new(
            io::ErrorKind::AlreadyExists,
            format!("the directory {} is not empty: name a new or an empty one", folder.display()),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn non_empty_directory_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("new").join("inner");
        claim_empty_folder(&inner).unwrap();
        fs::create_dir(inner.join(LOST_AND_FOUND)).unwrap();
        claim_empty_folder(&inner).unwrap();
        let error = claim_empty_folder(dir.path()).unwrap_err();
        assert!(error.to_string().ends_with("is not empty: name a new or an empty one"), "{error}");
    }
}
