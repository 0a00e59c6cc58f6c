//! Prometheus alert rules for the metrics of a node.

use crate::Profile;

const TEMPLATE: &str = include_str!("../alerts.yml");

/// The rules for a program, as a Prometheus rule file.
pub fn rules(profile: &Profile) -> String {
    TEMPLATE
        .replace("%name%", profile.name)
        .replace("%prefix%", &profile.prefix())
        .replace("%Name%", &alert_prefix(profile))
}

/// The name of the program in `UpperCamelCase`.
fn alert_prefix(profile: &Profile) -> String {
    let words = profile.name.split('-').filter_map(|word| word.split_at_checked(1));
    words.map(|(first, rest)| first.to_uppercase() + rest).collect()
}
