//! The dashboard's warnings: the remarks of `status`, each with the advice from `alerts.yml`.

use serde::Serialize;

use crate::client::status::{ClusterStatus, Topic, Writes};

/// The topics that have an alert rule, with its name. Most urgent first.
const RULES: [(Topic, &str); 5] = [
    (Topic::NoLeader, "NoLeader"),
    (Topic::Unreachable, "MemberSilent"),
    (Topic::DataLost, "MemberReplaced"),
    (Topic::DiskFull, "DiskReserveInUse"),
    (Topic::ElectionsPaused, "ElectionsPaused"),
];

/// A remark that needs an operator's attention.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Warning<'a> {
    what: String,
    /// What to do. Usually the description of the matching alert rule.
    advice: Option<&'a str>,
}

/// The warnings about `cluster`, most urgent first.
pub(super) fn warnings<'a>(cluster: &ClusterStatus, writes: &Writes, alerts: &'a str) -> Vec<Warning<'a>> {
    let rule = |topic| RULES.iter().position(|(known, _)| *known == topic);
    let mut remarks = cluster.remarks_with_topics();
    remarks.retain(|remark| remark.topic != Topic::Harmless);
    remarks.sort_by_key(|remark| rule(remark.topic).unwrap_or(RULES.len()));
    // An alert's text guesses at the state of the cluster, which is known here.
    let advice = |topic| match (topic, writes) {
        (Topic::NoLeader, Writes::NotHere(_)) => {
            Some("Start the nodes that are down. If they are running, check the links to them.")
        }
        (Topic::NoLeader, _) => Some(
            "An election takes moments. If this lasts, start the nodes that are down, and check the links between all.",
        ),
        (Topic::Unreachable, Writes::No(_) | Writes::NotHere(_) | Writes::Unknown(_)) => {
            Some("Start it, or check the link to it.")
        }
        _ => advice(alerts, RULES[rule(topic)?].1),
    };
    remarks.into_iter().map(|remark| Warning { advice: advice(remark.topic), what: remark.text }).collect()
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

    /// Renaming a rule would otherwise silently drop its advice.
    #[test]
    fn all_rules_exist() {
        let alerts = crate::alerts::rules(&crate::Profile::default());
        for (_, rule) in RULES {
            let advice = advice(&alerts, rule).unwrap_or_else(|| panic!("no rule {rule}"));
            assert!(advice.ends_with('.') && !advice.contains("{{"), "{rule}: {advice}");
        }
    }
}
