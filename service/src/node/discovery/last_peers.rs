//! The file `last-peers`, with the list with which the node has last served.
//!
//! It is not part of `fence-history`, whose presence waives the check of a node that joins a restored
//! cluster.

use std::io::{self, Write as _};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::node::fencing::check_file::parse_versioned;
use crate::process::atomic_file::AtomicFile;

pub(crate) const NAME: &str = "last-peers";
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct LastPeers {
    version: u32,
    peers: Vec<String>,
}

/// Empty if the file is missing or unusable. The list then counts as changed, which only makes the guards
/// stricter.
pub(super) fn load(data_dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(data_dir.join(NAME)).unwrap_or_default();
    parse_versioned(&text, VERSION).map_or_default(|file: LastPeers| file.peers)
}

pub(super) fn save(data_dir: &Path, peers: &[String]) -> io::Result<()> {
    let text = serde_json::to_string(&LastPeers { version: VERSION, peers: peers.to_vec() })? + "\n";
    let mut file = AtomicFile::create(&data_dir.join(NAME))?;
    file.write_all(text.as_bytes())?;
    file.commit()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_keeps_its_bytes() {
        let (directory, peers) = (tempfile::tempdir().unwrap(), ["a:1".to_owned(), "b:1".to_owned()]);
        save(directory.path(), &peers).unwrap();
        let text = std::fs::read_to_string(directory.path().join(NAME)).unwrap();
        assert_eq!(text, "{\"version\":1,\"peers\":[\"a:1\",\"b:1\"]}\n");
        assert_eq!(load(directory.path()), peers);
    }

    #[test]
    fn missing_corrupt_or_newer_file_names_no_address() {
        let directory = tempfile::tempdir().unwrap();
        assert!(load(directory.path()).is_empty());
        for text in ["{", r#"{"version":2,"peers":["a:1"]}"#] {
            std::fs::write(directory.path().join(NAME), text).unwrap();
            assert!(load(directory.path()).is_empty());
        }
    }
}
