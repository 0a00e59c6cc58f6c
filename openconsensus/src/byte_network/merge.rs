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

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::testing::U64;
    use crate::types::{ClusterId, Entry, LogId, LogTime, Payload};

    fn append(range: Range<u64>, commit: u64) -> Message<U64> {
        let entry = |index| Entry {
            log_id: LogId::new(1, index),
            time: LogTime::default(),
            payload: Payload::Command(index),
        };
        let prev = LogId::new(1, range.start - 1);
        Message::new(1, Body::Append { prev, entries: Vec::from_iter(range.map(entry)).into(), commit })
    }

    fn assert_merges(messages: Vec<Message<U64>>, expected: &[Message<U64>]) {
        assert_eq!(format!("{:?}", merge_appends(messages)), format!("{expected:?}"));
    }

    #[test]
    fn each_run_becomes_one_append_with_the_latest_commit() {
        let messages =
            vec![append(2..4, 1), append(4..5, 1), append(5..7, 3), append(8..9, 4), append(9..10, 5)];
        assert_merges(messages, &[append(2..7, 3), append(8..10, 5)]);
    }

    #[test]
    fn gaps_resends_probes_and_other_terms_or_recipients_stay_apart() {
        let (mut foreign, later) = (append(4..5, 1), Message { term: 2, ..append(4..5, 1) });
        foreign.recipient.cluster = ClusterId::new(7);
        for next in [append(5..6, 1), append(3..5, 1), append(4..4, 1), later, foreign] {
            let messages = vec![append(2..4, 1), next];
            assert_merges(messages.clone(), &messages);
        }
    }
}
