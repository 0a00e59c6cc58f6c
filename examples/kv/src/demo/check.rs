//! Compares the nodes' contents with the expected state, to find lost and differing keys.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use super::imported::Imported;
use super::written::Written;

/// Maximum faults listed per node. All are counted.
const LISTED_MAX: usize = 20;

/// The whole contents of a state machine, read through one node.
pub(super) type Contents = BTreeMap<String, Vec<u8>>;

/// The kind of a consistency violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FaultKind {
    /// A state older than one that was already acknowledged.
    Outdated,
    /// A value that no acknowledged write has.
    Foreign,
    /// A write was applied twice.
    Twice,
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Outdated => "outdated",
            Self::Foreign => "foreign",
            Self::Twice => "twice",
        })
    }
}

/// A consistency violation on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) key: String,
    /// What was expected and what was observed.
    pub(super) detail: String,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} ({})", self.key, self.detail, self.kind)
    }
}

/// The result of checking one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Findings {
    /// Keys that were compared.
    pub(super) keys: u64,
    /// Keys that lack an acknowledged write.
    pub(super) lost: u64,
    /// Keys that are wrong in any other way.
    pub(super) differing: u64,
    /// The first [`LISTED_MAX`] faults.
    pub(super) faults: Vec<Fault>,
}

impl Findings {
    /// Whether no fault was found.
    pub(super) fn is_clean(&self) -> bool {
        self.lost == 0 && self.differing == 0
    }

    fn record(&mut self, verdict: Result<(), Fault>) {
        self.keys += 1;
        let Err(fault) = verdict else { return };
        match fault.kind {
            FaultKind::Outdated => self.lost += 1,
            FaultKind::Foreign | FaultKind::Twice => self.differing += 1,
        }
        if self.faults.len() < LISTED_MAX {
            self.faults.push(fault);
        }
    }
}

/// The expected state: the imported lines and the clients' keys.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expected<'a> {
    pub(super) imported: &'a Imported,
    pub(super) written: &'a Written,
}

impl Expected<'_> {
    /// Checks that `value` is allowed for `key`.
    pub(super) fn check_value(&self, key: &str, value: Option<&[u8]>) -> Result<(), Fault> {
        if self.imported.contains(key) {
            self.imported.check_value(key, value)
        } else {
            self.written.check_value(key, value)
        }
    }

    /// Every key that the import or a client has written.
    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.imported.keys().chain(self.written.keys())
    }

    /// Checks the full contents of a node: all expected keys must be present, and no others.
    pub(super) fn check_contents(&self, contents: &Contents) -> Findings {
        let mut findings = Findings::default();
        let mut known = 0;
        for key in self.keys() {
            let value = contents.get(key).map(Vec::as_slice);
            known += usize::from(value.is_some());
            findings.record(self.check_value(key, value));
        }
        if known < contents.len() {
            self.record_unknown_keys(contents, &mut findings);
        }
        findings
    }

    fn record_unknown_keys(&self, contents: &Contents, findings: &mut Findings) {
        let expected_keys: std::collections::BTreeSet<&str> = self.keys().collect();
        for (key, value) in contents.iter().filter(|(key, _)| !expected_keys.contains(key.as_str())) {
            let value = String::from_utf8_lossy(&value[..value.len().min(80)]).into_owned();
            findings.record(Err(Fault {
                kind: FaultKind::Foreign,
                key: key.clone(),
                detail: format!("no client wrote this key; it has the value {value:?}"),
            }));
        }
    }

    /// Checks the results of point reads.
    pub(super) fn check_sample(&self, sample: &[(String, Option<Vec<u8>>)]) -> Findings {
        let mut findings = Findings::default();
        for (key, value) in sample {
            findings.record(self.check_value(key, value.as_deref()));
        }
        findings
    }
}

/// The checksum of a state machine at an applied index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Checksum {
    pub(super) node: u64,
    /// The applied index.
    pub(super) applied: u64,
    /// The checksum of all keys and values, in order.
    pub(super) checksum: u64,
}

/// The checksum that all nodes share.
///
/// # Errors
///
/// The checksums or applied indexes differ. The message lists them by node.
pub(super) fn common_checksum(checksums: &[Checksum]) -> Result<Checksum, String> {
    let Some(first) = checksums.first() else { return Err("no node reported a checksum".into()) };
    let same = |other: &&Checksum| (other.applied, other.checksum) == (first.applied, first.checksum);
    if checksums.iter().all(|other| same(&other)) {
        return Ok(*first);
    }
    let each: Vec<String> = checksums
        .iter()
        .map(|c| format!("node {} has {:08x} at entry {}", c.node, c.checksum, c.applied))
        .collect();
    Err(format!("the state machines differ: {}", each.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "~demo/00/000";

    /// Two imported lines, and a client's key that was written twice. All writes are acknowledged.
    fn fixture() -> (Imported, Written, Contents) {
        let mut imported = Imported::default();
        let lines = vec![("a".into(), b"1".to_vec()), ("b".into(), b"2".to_vec())];
        imported.sent(&lines);
        imported.acknowledged(&lines);
        let mut written = Written::default();
        let mut contents: Contents = lines.into_iter().collect();
        for _ in 0..2 {
            let value = written.begin_write(KEY);
            written.acknowledged(KEY, Some(value.clone()));
            contents.insert(KEY.into(), value);
        }
        (imported, written, contents)
    }

    #[test]
    fn expected_contents_pass() {
        let (imported, written, contents) = fixture();
        let findings = Expected { imported: &imported, written: &written }.check_contents(&contents);
        assert_eq!(findings, Findings { keys: 3, ..Findings::default() });
        assert!(findings.is_clean());
    }

    #[test]
    fn reports_lost_line() {
        let (imported, written, mut contents) = fixture();
        contents.remove("b");
        let findings = Expected { imported: &imported, written: &written }.check_contents(&contents);
        assert_eq!((findings.lost, findings.differing), (1, 0));
        assert_eq!(findings.faults[0].key, "b");
        assert!(!findings.is_clean());
    }

    #[test]
    fn reports_lost_client_write() {
        let (imported, written, mut contents) = fixture();
        // The second write is lost: the value of the first one is back.
        let mut before = Written::default();
        contents.insert(KEY.into(), before.begin_write(KEY));
        let expected = Expected { imported: &imported, written: &written };
        let findings = expected.check_contents(&contents);
        assert_eq!((findings.lost, findings.differing), (1, 0));
        assert_eq!(findings.faults[0].key, KEY);

        contents.remove(KEY);
        assert_eq!(expected.check_contents(&contents).lost, 1);
    }

    #[test]
    fn reports_wrong_values_and_unknown_keys() {
        let (imported, written, mut contents) = fixture();
        contents.insert("a".into(), b"not what was imported".to_vec());
        contents.insert(KEY.into(), b"not what was written".to_vec());
        contents.insert("c".into(), b"not written at all".to_vec());
        let findings = Expected { imported: &imported, written: &written }.check_contents(&contents);
        assert_eq!((findings.lost, findings.differing), (0, 3));
        let keys: Vec<&str> = findings.faults.iter().map(|fault| fault.key.as_str()).collect();
        assert_eq!(keys, ["a", KEY, "c"]);
    }

    #[test]
    fn counts_all_faults_and_lists_the_first() {
        let mut imported = Imported::default();
        let lines: Vec<_> = (0..1000).map(|i| (format!("{i:04}"), b"x".to_vec())).collect();
        imported.sent(&lines);
        imported.acknowledged(&lines);
        let written = Written::default();
        let findings = Expected { imported: &imported, written: &written }.check_contents(&Contents::new());
        assert_eq!(findings.lost, 1000);
        assert_eq!(findings.faults.len(), LISTED_MAX);
    }

    #[test]
    fn sample_is_checked_like_full_contents() {
        let (imported, written, contents) = fixture();
        let expected = Expected { imported: &imported, written: &written };
        let mut sample = vec![("a".to_owned(), contents.get("a").cloned()), ("b".to_owned(), None)];
        assert_eq!(expected.check_sample(&sample).lost, 1);
        sample[1].1 = contents.get("b").cloned();
        assert!(expected.check_sample(&sample).is_clean());
    }

    #[test]
    fn checksum_mismatch_names_the_node() {
        let checksums = [1, 2, 3].map(|node| Checksum { node, applied: 10, checksum: 0xabcd });
        assert_eq!(common_checksum(&checksums).unwrap().checksum, 0xabcd);

        let mut differing = checksums;
        differing[2].checksum = 0xabce;
        assert_eq!(
            common_checksum(&differing).unwrap_err(),
            "the state machines differ: node 1 has 0000abcd at entry 10, node 2 has 0000abcd at entry 10, \
             node 3 has 0000abce at entry 10"
        );
        let mut elsewhere = checksums;
        elsewhere[1].applied = 9;
        assert!(common_checksum(&elsewhere).unwrap_err().contains("node 2 has 0000abcd at entry 9"));
        assert!(common_checksum(&[]).is_err());
    }
}
