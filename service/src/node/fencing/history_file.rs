//! The file `fence-history`, with what a node has learnt of other clusters. It is not part of `fence-check`,
//! because it must outlast that file: an operator waives the check by deleting it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::check_file::parse_versioned;
use crate::process::outcome::{Failure, Result};

pub(crate) const NAME: &str = "fence-history";
const VERSION: u32 = 1;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct HistoryFile {
    version: u32,
    /// The ids of the clusters from which this one was restored or recovered with `--no-fence`.
    pub(crate) sources: BTreeSet<String>,
    /// The addresses of each check that has failed, and stays refused while the other cluster is down.
    pub(crate) refused: BTreeSet<Vec<String>>,
    /// The ids of the clusters in its list that keep this node from serving, by address.
    pub(crate) foreign: BTreeMap<String, String>,
}

impl HistoryFile {
    pub(crate) fn new(sources: BTreeSet<String>) -> Self {
        Self { version: VERSION, sources, refused: BTreeSet::new(), foreign: BTreeMap::new() }
    }

    /// The history is empty if there is no file.
    pub(crate) fn load(data_dir: &Path) -> Result<Self> {
        let path = data_dir.join(NAME);
        let Some(text) = super::read(&path)? else { return Ok(Self::new(BTreeSet::new())) };
        parse_versioned(&text, VERSION).map_err(|reason| {
            Failure::refused(format!(
                "cannot use {}: {reason}. Delete it only if --peers has no node of the cluster that this one \
                 was restored or recovered from",
                path.display()
            ))
        })
    }

    /// Without this record, a restart during an outage of those clusters would let the node serve.
    pub(crate) fn save_foreign(data_dir: &Path, foreign: &BTreeMap<String, String>) {
        let save = |history| Ok(Self { foreign: foreign.clone(), ..history }.save_in(data_dir)?);
        if let Err(error) = Self::load(data_dir).and_then(save) {
            tracing::error!("cannot record the other clusters in {}: {error}", data_dir.display());
        }
    }

    pub(crate) fn save_in(&self, data_dir: &Path) -> io::Result<()> {
        super::write(&data_dir.join(NAME), &(serde_json::to_string(self)? + "\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_keeps_its_bytes() {
        let directory = tempfile::tempdir().unwrap();
        let mut file = HistoryFile::new(["07".into()].into());
        file.refused.insert(vec!["a:1".into(), "b:1".into()]);
        file.foreign.insert("c:1".into(), "08".into());
        file.save_in(directory.path()).unwrap();
        let golden = r#"{"version":1,"sources":["07"],"refused":[["a:1","b:1"]],"foreign":{"c:1":"08"}}"#;
        assert_eq!(std::fs::read_to_string(directory.path().join(NAME)).unwrap(), format!("{golden}\n"));
        assert_eq!(HistoryFile::load(directory.path()).unwrap(), file);
    }
}
