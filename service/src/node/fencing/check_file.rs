//! The file `fence-check`, which marks a node that must not start beside a serving cluster. A restore or
//! recovery creates it, unless it was told to replace a live cluster. A node that joins such a cluster
//! creates it together with its first targets or sources.

use std::io;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{NO_ADDRESS, Targets};
pub(crate) use crate::process::data_dir::FENCE_CHECK as NAME;
use crate::process::outcome::{Failure, Result};

const VERSION: u32 = 1;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct CheckFile {
    version: u32,
    /// The id of the new cluster.
    pub(crate) cluster_id: String,
    /// The addresses of the old cluster's members, which this node asks whether it has taken the address of
    /// one. A node that has joined has only [`NO_ADDRESS`] here.
    pub(crate) former_members: Vec<String>,
    pub(crate) last_check: Check,
}

/// An outcome holds for the addresses of its check: the node's own, followed by those that it expects.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Check {
    Pending,
    /// The node has started. The list is empty if a probe was inconclusive, so that the next start checks
    /// again.
    Passed(Vec<String>),
    /// Another cluster was serving.
    Refused(Vec<String>),
}

impl CheckFile {
    pub(crate) fn new(cluster_id: String, former_members: Vec<String>) -> Self {
        Self { version: VERSION, cluster_id, former_members, last_check: Check::Pending }
    }

    /// For a node that has joined the new cluster at these `addresses`.
    pub(crate) fn joined(cluster_id: String, addresses: Vec<String>) -> Self {
        Self { last_check: Check::Passed(addresses), ..Self::new(cluster_id, vec![NO_ADDRESS.to_owned()]) }
    }

    /// The addresses of the last conclusive check, or `None` if the node has never started.
    pub(crate) fn passed(&self) -> Option<Vec<String>> {
        match &self.last_check {
            Check::Passed(addresses) => Some(addresses.clone()),
            Check::Pending | Check::Refused(_) => (self.former_members == [NO_ADDRESS]).then(Vec::new),
        }
    }

    /// The record of a node that starts, if it differs. `checked` is `None` after an inconclusive probe.
    pub(crate) fn pass(mut self, checked: Option<Vec<String>>, targets: &Targets) -> Option<Self> {
        if checked.as_ref().is_some_and(|checked| 1 < checked.len()) && !targets.nodes.is_empty() {
            // A node with a list no longer asks them. After a rollback, they could keep it from starting with
            // another list.
            self.former_members.retain(|at| at == NO_ADDRESS);
        }
        let last_check = Check::Passed(checked.or_else(|| self.passed()).unwrap_or_default());
        (last_check != self.last_check).then_some(Self { last_check, ..self })
    }

    pub(crate) fn load(data_dir: &Path) -> Result<Option<Self>> {
        let path = data_dir.join(NAME);
        let unusable = |reason| {
            Failure::refused(format!(
                "cannot use {}: {reason}. Without it, this node stops the cluster that it was restored or \
                 recovered from, so delete it only if that is intended",
                path.display()
            ))
        };
        super::read(&path)?.map(|text| parse_versioned(&text, VERSION).map_err(unusable)).transpose()
    }

    pub(crate) fn save_in(&self, data_dir: &Path) -> io::Result<()> {
        super::write(&data_dir.join(NAME), &(serde_json::to_string(self)? + "\n"))
    }
}

/// Parses a JSON object whose `version` must be the `supported` one.
pub(crate) fn parse_versioned<T: DeserializeOwned>(text: &str, supported: u32) -> Result<T, String> {
    let corrupt = |error| format!("it is corrupt ({error})");
    let fields: serde_json::Value =
        serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(corrupt)?;
    match fields["version"].as_u64() {
        Some(version) if version != u64::from(supported) => {
            Err(format!("it has version {version}, and this release reads only {supported}"))
        }
        _ => serde_json::from_value(fields).map_err(corrupt),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_keeps_its_bytes() {
        let directory = tempfile::tempdir().unwrap();
        let addresses = || vec!["a:1".to_owned(), "b:1".to_owned()];
        for (last_check, golden) in [
            (Check::Pending, r#""pending""#),
            (Check::Passed(addresses()), r#"{"passed":["a:1","b:1"]}"#),
            (Check::Passed(Vec::new()), r#"{"passed":[]}"#),
            (Check::Refused(addresses()), r#"{"refused":["a:1","b:1"]}"#),
        ] {
            let file = CheckFile { last_check, ..CheckFile::new("07".into(), vec!["c:1".into()]) };
            file.save_in(directory.path()).unwrap();
            let fields = r#""version":1,"cluster_id":"07","former_members":["c:1"],"last_check""#;
            let text = std::fs::read_to_string(directory.path().join(NAME)).unwrap();
            assert_eq!(text, format!("{{{fields}:{golden}}}\n"));
            assert_eq!(CheckFile::load(directory.path()).unwrap(), Some(file));
        }
    }

    #[test]
    fn corrupt_or_newer_file_is_an_error() {
        for (text, reason) in
            [("", "corrupt"), (r#"{"version":1}"#, "corrupt"), (r#"{"version":2}"#, "version 2")]
        {
            let error = parse_versioned::<CheckFile>(text, VERSION).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
