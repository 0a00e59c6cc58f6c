//! Compares each cell of the guards' table with the README beside it.

use super::guards::{Finding, Support, decide};

/// The rows of the README, each with words from its first cell.
const ROWS: [(Finding, &str); 13] = [
    (Finding::Occupied, "first start"),
    (Finding::AddressTaken, "a member at this node's address"),
    (Finding::NewAncestor, "cluster that it fences"),
    (Finding::NewSource, "Fewer nodes of its source"),
    (Finding::NewRival, "A single node"),
    (Finding::Successor, "fences its own"),
    (Finding::Original, "original"),
    (Finding::Copy, "A copy"),
    (Finding::Ancestor, "cluster that it fences"),
    (Finding::SharedList, "same list"),
    (Finding::Rival, "Any other rival"),
    (Finding::ForeignList, "most of"),
    (Finding::Separate, "Any other cluster"),
];

#[test]
fn readme_shows_every_decision() {
    let page = include_str!("../../../../src/node/discovery/README.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| the node finds |")).skip(2);
    let rows =
        Vec::from_iter(table.take_while(|line| !line.is_empty()).filter(|row| !row.starts_with("| **")));
    assert_eq!(rows.len(), Finding::Separate as usize + 1);
    for (row, (finding, words)) in rows.into_iter().zip(ROWS) {
        let cells = [Support::Alone, Support::Unconfirmed, Support::Confirmed]
            .map(|support| format!("{:?}s", decide(finding, support)).to_lowercase());
        assert!(row.contains(words) && row.contains(&cells.join(" | ")), "{finding:?} has {cells:?}: {row}");
    }
}
