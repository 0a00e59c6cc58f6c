//! What needs attention: what `kv status` remarks, with the advice of `alerts.yml`.

use serde::Serialize;

use crate::status::{ClusterStatus, remarks};

const ALERTS: &str = include_str!("../../alerts.yml");

/// Words of a remark, and the rule for the same matter. What is most urgent comes first.
const RULES: [(&str, &str); 5] = [
    ("no leader has responded", "KvNoLeader"),
    ("does not respond to the leader", "KvMemberSilent"),
    ("has lost its data, or some of it", "KvMemberReplaced"),
    ("is nearly full", "KvDiskReserveInUse"),
    ("its elections are paused", "KvElectionsPaused"),
];

/// Remarks with these words are about what passes by itself.
const PASSING: [&str; 4] = [
    "it builds a snapshot",
    "it installs a snapshot",
    "it hands over to node",
    "a membership change is in progress",
];

/// Something that needs attention.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Matter {
    what: String,
    /// What to do, where `what` does not say it.
    advice: Option<&'static str>,
}

/// All that needs attention, the most urgent first.
pub(super) fn matters(cluster: &ClusterStatus) -> Vec<Matter> {
    let rule = |remark: &str| RULES.iter().position(|(words, _)| remark.contains(words));
    let mut remarks = remarks(cluster);
    remarks.retain(|remark| !PASSING.iter().any(|words| remark.contains(words)));
    remarks.sort_by_key(|remark| rule(remark).unwrap_or(RULES.len()));
    let advice = |remark: &str| advice(RULES[rule(remark)?].1);
    remarks.into_iter().map(|what| Matter { advice: advice(&what), what }).collect()
}

/// The description of a rule, each of which is one line.
fn advice(rule: &str) -> Option<&'static str> {
    let (_, rule) = ALERTS.split_once(&format!("- alert: {rule}\n"))?;
    let (_, text) = rule.split_once(" description: ")?;
    Some(text.lines().next()?.trim_matches('\''))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// They would be forgotten when a remark or a rule gets another name.
    #[test]
    fn all_remarks_and_rules_exist() {
        let sources = [
            include_str!("../status.rs"),
            include_str!("../service/status.rs"),
            include_str!("../../../../stores/common/src/reserve.rs"),
        ];
        for words in RULES.iter().map(|(words, _)| words).chain(&PASSING) {
            assert!(sources.iter().any(|source| source.contains(words)), "nobody says {words:?}");
        }
        for (_, rule) in RULES {
            let advice = advice(rule).unwrap_or_else(|| panic!("no rule {rule}"));
            assert!(advice.ends_with('.') && !advice.contains("{{"), "{rule}: {advice}");
        }
    }
}
