//! Selects messages by number, link and kind.

use std::collections::BTreeSet;

use crate::engines::Letter;

use super::show;
use super::words::{Result, Words, invalid, link, numbers};

/// A filter on messages. A message must match one item of each category that is given. An empty selection
/// matches all.
#[derive(Clone, Debug, Default)]
pub(super) struct Selection {
    /// Positions among the messages in flight, from 1.
    numbers: BTreeSet<usize>,
    links: Vec<(Option<u64>, Option<u64>)>,
    kinds: Vec<&'static str>,
    /// Whether only the oldest match is selected.
    is_first: bool,
}

impl Selection {
    /// Parses a selection, up to the first word in `stops`.
    pub(super) fn parse(words: &mut Words<'_>, stops: &[&str]) -> Result<Self> {
        let mut selection = Self::default();
        while let Some(word) = words.peek().filter(|word| !stops.contains(word)) {
            words.next("a selection")?;
            if word == "first" {
                selection.is_first = true;
            } else if let Some(positions) = word.strip_prefix('#') {
                let positions = numbers(positions, "the number of a message")?;
                selection.numbers.extend(positions.into_iter().map(|place| place as usize));
            } else if let Some(link) = link(word) {
                selection.links.push(link);
            } else if let Some(kind) = show::KINDS.iter().find(|kind| **kind == word) {
                selection.kinds.push(kind);
            } else {
                return invalid(
                    format!("`{word}` selects no messages"),
                    format!(
                        "select by `first`, number `#2`, link `1→2`, `1→`, `→2`, or kind: {}",
                        show::KINDS.join(", ")
                    ),
                );
            }
        }
        Ok(selection)
    }

    /// Whether a message matches by link and kind, ignoring its position.
    pub(super) fn matches(&self, envelope: &Letter) -> bool {
        let matches_link = |(from, to): &(Option<u64>, Option<u64>)| {
            from.is_none_or(|from| from == envelope.from) && to.is_none_or(|to| to == envelope.to)
        };
        (self.links.is_empty() || self.links.iter().any(matches_link))
            && (self.kinds.is_empty() || self.kinds.contains(&show::kind(envelope)))
    }

    /// Whether it selects by position, and so cannot apply to future messages.
    pub(super) fn is_positional(&self) -> bool {
        self.is_first || !self.numbers.is_empty()
    }

    /// The positions, from 0, of the selected messages.
    pub(super) fn positions<'a>(&self, envelopes: impl Iterator<Item = &'a Letter>) -> BTreeSet<usize> {
        let matching = envelopes.enumerate().filter(|(place, envelope)| {
            (self.numbers.is_empty() || self.numbers.contains(&(place + 1))) && self.matches(envelope)
        });
        let positions = matching.map(|(place, _)| place);
        if self.is_first { positions.take(1).collect() } else { positions.collect() }
    }
}
