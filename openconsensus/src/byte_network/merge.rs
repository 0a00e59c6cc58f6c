//! Merges the appends that have waited for one call, so that the peer decodes and handles a single one.

use crate::entries::Entries;
use crate::message::{Body, Message};
use crate::types::TypeConfig;

/// Replaces each run of consecutive appends by one, which the leader could have sent instead.
pub(super) fn merge_appends<C: TypeConfig>(mut messages: Vec<Message<C>>) -> Vec<Message<C>> {
    if messages.len() < 2 {
        return messages;
    }
    let (mut merged, mut rest) = (Vec::new(), messages.drain(..));
    while let Some(count) = rest.as_slice().chunk_by(is_continued).next().map(<[_]>::len)
        && let Some(mut first) = rest.next()
    {
        if let Body::Append { entries, commit, .. } = &mut first.body {
            let later = rest.by_ref().take(count - 1).filter_map(|message| match message.body {
                Body::Append { entries, commit: later_commit, .. } => {
                    *commit = later_commit.max(*commit);
                    Some(entries)
                }
                _ => None,
            });
            *entries = Entries::concat(std::iter::once(std::mem::take(entries)).chain(later));
        }
        merged.push(first);
    }
    merged
}

/// An empty append is a probe, and needs a response of its own.
fn is_continued<C: TypeConfig>(first: &Message<C>, next: &Message<C>) -> bool {
    let (Body::Append { entries, .. }, Body::Append { prev, entries: later, .. }) = (&first.body, &next.body)
    else {
        return false;
    };
    (first.recipient, first.between, first.term) == (next.recipient, next.between, next.term)
        && entries.last() == Some(*prev)
        && later.first().is_some_and(|id| id.index - 1 == prev.index && prev.term <= id.term)
}
