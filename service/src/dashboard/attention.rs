//! What needs attention: what `status` remarks, with the advice of `alerts.yml`.

use serde::Serialize;

use crate::client::status::{ClusterStatus, remarks};

/// Words of a remark, and the rule for the same matter. What is most urgent comes first.
const RULES: [(&str, &str); 5] = [
    ("no leader has responded", "NoLeader"),
    ("does not respond to the leader", "MemberSilent"),
    ("has lost its data, or some of it", "MemberReplaced"),
    ("is nearly full", "DiskReserveInUse"),
    ("its elections are paused", "ElectionsPaused"),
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
pub(super) struct Matter<'a> {
    what: String,
    /// What to do, where `what` does not say it.
    advice: Option<&'a str>,
}

/// All that needs attention, the most urgent first.
pub(super) fn matters<'a>(cluster: &ClusterStatus, alerts: &'a str) -> Vec<Matter<'a>> {
    let rule = |remark: &str| RULES.iter().position(|(words, _)| remark.contains(words));
    let mut remarks = remarks(cluster);
    remarks.retain(|remark| !PASSING.iter().any(|words| remark.contains(words)));
    remarks.sort_by_key(|remark| rule(remark).unwrap_or(RULES.len()));
    let advice = |remark: &str| advice(alerts, RULES[rule(remark)?].1);
    remarks.into_iter().map(|what| Matter { advice: advice(&what), what }).collect()
}

/// The description of a rule, each of which is one line.
fn advice<'a>(alerts: &'a str, rule: &str) -> Option<&'a str> {
    let (_, rule) = alerts.split_once(&format!("{rule}\n"))?;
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
            include_str!("../client/status.rs"),
            include_str!("../server/status.rs"),
            include_str!("../../../stores/common/src/reserve.rs"),
        ];
        for words in RULES.iter().map(|(words, _)| words).chain(&PASSING) {
            assert!(sources.iter().any(|source| source.contains(words)), "nobody says {words:?}");
        }
        let alerts = crate::alerts::rules(&crate::Profile::default());
        for (_, rule) in RULES {
            let advice = advice(&alerts, rule).unwrap_or_else(|| panic!("no rule {rule}"));
            assert!(advice.ends_with('.') && !advice.contains("{{"), "{rule}: {advice}");
        }
    }
}
