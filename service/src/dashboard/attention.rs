//! The dashboard's warnings: the remarks of `status`, each with the advice from `alerts.yml`.

use serde::Serialize;

use crate::client::status::ClusterStatus;

/// A fragment of a remark, and the name of the matching alert rule. Most urgent first.
const RULES: [(&str, &str); 5] = [
    ("no leader has responded", "NoLeader"),
    ("does not respond to the leader", "MemberSilent"),
    ("has lost its data, or some of it", "MemberReplaced"),
    ("is nearly full", "DiskReserveInUse"),
    ("its elections are paused", "ElectionsPaused"),
];

/// Fragments of the remarks about transient conditions, which need no attention.
const TRANSIENT: [&str; 4] = [
    "it is building a snapshot",
    "it is installing a snapshot",
    "it is transferring leadership to node",
    "a membership change is in progress",
];

/// A remark that needs an operator's attention.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Warning<'a> {
    what: String,
    /// The description of the matching alert rule, if there is one.
    advice: Option<&'a str>,
}

/// The warnings about `cluster`, most urgent first.
pub(super) fn warnings<'a>(cluster: &ClusterStatus, alerts: &'a str) -> Vec<Warning<'a>> {
    let rule = |remark: &str| RULES.iter().position(|(fragment, _)| remark.contains(fragment));
    let mut remarks = cluster.remarks();
    remarks.retain(|remark| !TRANSIENT.iter().any(|fragment| remark.contains(fragment)));
    remarks.sort_by_key(|remark| rule(remark).unwrap_or(RULES.len()));
    let advice = |remark: &str| advice(alerts, RULES[rule(remark)?].1);
    remarks.into_iter().map(|what| Warning { advice: advice(&what), what }).collect()
}

/// The description of `rule` in the rule file `alerts`. It must fit on one line.
fn advice<'a>(alerts: &'a str, rule: &str) -> Option<&'a str> {
    let (_, rule) = alerts.split_once(&format!("{rule}\n"))?;
    let (_, text) = rule.split_once(" description: ")?;
    Some(text.lines().next()?.trim_matches('\''))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rewording a remark or renaming a rule would otherwise silently break the match.
    #[test]
    fn all_remarks_and_rules_exist() {
        let sources = [
            include_str!("../client/status.rs"),
            include_str!("../server/status.rs"),
            include_str!("../../../stores/common/src/reserve.rs"),
        ];
        for fragment in RULES.iter().map(|(fragment, _)| fragment).chain(&TRANSIENT) {
            assert!(
                sources.iter().any(|source| source.contains(fragment)),
                "no remark contains {fragment:?}"
            );
        }
        let alerts = crate::alerts::rules(&crate::Profile::default());
        for (_, rule) in RULES {
            let advice = advice(&alerts, rule).unwrap_or_else(|| panic!("no rule {rule}"));
            assert!(advice.ends_with('.') && !advice.contains("{{"), "{rule}: {advice}");
        }
    }
}
