//! Handles leaders whose entries this build cannot decode.
//!
//! A leader never removes an entry from its own log, so a follower that cannot decode one is stuck until the
//! term ends. If it kept responding to heartbeats, the leader would count it as healthy. The follower
//! therefore drops all of that leader's messages for the term. If a quorum does so, it elects another leader,
//! which discards the entry.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use openconsensus::unstable::{BatchReader, RawMessage};
use openconsensus::{ClusterId, CodecError, Entries, EntryCodec, GroupId, Message, Term, TypeConfig};

use crate::send::frames::LARGE_BYTES;

/// The response metadata that tells a leader why its messages are dropped.
pub(crate) const REASON_KEY: &str = "openconsensus-undecodable-bin";

// Bound the memory that one peer can occupy.
const GROUPS_MAX: usize = 16_384;
const REASON_CHARS_MAX: usize = 300;

/// The groups in which one peer has sent undecodable entries.
#[derive(Debug, Default)]
pub(crate) struct Undecodable(Mutex<Failures>);

/// The cluster id and the group: a node of another cluster may have the peer's id.
type Group = (ClusterId, GroupId);

#[derive(Debug, Default)]
struct Failures {
    /// The checksum of a record that failed once. It may have been corrupted in transit.
    suspected: BTreeMap<Group, u32>,
    /// The term and the cause, once a retransmission has brought the same record.
    confirmed: BTreeMap<Group, (Term, String)>,
}

impl Undecodable {
    /// Decodes the messages of a batch, except those that are dropped.
    pub(crate) fn decode<C: TypeConfig, K: EntryCodec<C>>(
        &self,
        batch: Bytes,
    ) -> Result<Vec<Message<C>>, CodecError> {
        let (batch_bytes, drops_some) = (batch.len(), !self.lock().confirmed.is_empty());
        let mut messages = Vec::new();
        for message in BatchReader::new(batch) {
            let mut message = message?;
            if drops_some && self.drops(&message) {
                continue;
            }
            let bytes = message.shared_bytes();
            if bytes == 0 {
                messages.push(message.decode::<C, K>()?);
                continue;
            }
            // Decoded entries keep their bytes, and a single one would pin the whole batch. Copying takes 4
            // us per 32 KiB, a twentieth of the cost of receiving small entries. For a MiB it would be a
            // tenth, so large entries are not copied.
            let original = if LARGE_BYTES <= bytes && batch_bytes - bytes <= bytes / 8 {
                message.clone()
            } else {
                message.detach()
            };
            messages
                .push(message.decode::<C, K>().inspect_err(|error| self.record::<C, K>(original, error))?);
        }
        Ok(messages)
    }

    /// Why messages of the peer are dropped, if any are.
    pub(crate) fn reason(&self) -> Option<String> {
        self.lock().confirmed.values().next().map(|(_, reason)| reason.clone())
    }

    fn drops(&self, message: &RawMessage) -> bool {
        let (group, term) = ((message.recipient.cluster, message.recipient.group), message.term);
        let confirmed = &mut self.lock().confirmed;
        let Some(&(failed_in, _)) = confirmed.get(&group) else { return false };
        if failed_in < term {
            confirmed.remove(&group);
        }
        failed_in == term
    }

    fn record<C: TypeConfig, K: EntryCodec<C>>(&self, message: RawMessage, error: &CodecError) {
        let (group, term) = ((message.recipient.cluster, message.recipient.group), message.term);
        let Some(record) = message.records::<C, K>().and_then(first_undecodable::<C, K>) else { return };
        let checksum = crc32fast::hash(&record);
        let Failures { suspected, confirmed } = &mut *self.lock();
        if suspected.remove(&group) == Some(checksum) {
            confirmed.insert(group, (term, error.0.chars().take(REASON_CHARS_MAX).collect()));
        } else if suspected.len() + confirmed.len() < GROUPS_MAX {
            suspected.insert(group, checksum);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Failures> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The first complete record that the codec rejects. See
/// [`EncodedEntries`](openconsensus::wire::EncodedEntries) for the framing.
fn first_undecodable<C: TypeConfig, K: EntryCodec<C>>(mut records: Bytes) -> Option<Bytes> {
    let next = || {
        let length = (u32::from_le_bytes(*records.first_chunk()?) as usize).checked_add(4)?;
        (length <= records.len()).then(|| records.split_to(length))
    };
    std::iter::from_fn(next).find(|record| Entries::<C>::decode::<K>(1, record.clone()).is_err())
}

#[cfg(test)]
mod tests {
    use openconsensus::unstable::BatchWriter;
    use openconsensus::wire::Body;
    use openconsensus::{Entry, LogId, Payload, PostcardCodec};

    use super::*;
    use crate::testing::Text;

    #[test]
    fn repeated_failure_drops_messages_of_its_group_and_term() {
        let peer = Undecodable::default();
        let delivers = |group, term, body| {
            let (mut message, mut batch) = (Message::<Text>::new(term, body), Vec::new());
            message.recipient.group = group;
            BatchWriter::default().push::<Text, PostcardCodec>(&message, &mut batch).unwrap();
            // A command then ends in a byte that is no UTF-8.
            if let Body::Append { .. } = message.body {
                *batch.last_mut().unwrap() = 0xff;
            }
            peer.decode::<Text, PostcardCodec>(batch.into()).is_ok_and(|messages| !messages.is_empty())
        };
        let heartbeat = || Body::Commit { commit: LogId::ZERO };
        let garbage = || {
            let entries = vec![Entry::new(LogId::new(5, 1), Payload::Command("text".to_owned()))].into();
            Body::Append { prev: LogId::ZERO, entries, commit: 0 }
        };
        assert!(!delivers(1, 5, garbage()) && delivers(1, 5, heartbeat()));
        assert_eq!(peer.reason(), None);
        assert!(!delivers(1, 5, garbage()) && !delivers(1, 5, heartbeat()));
        assert!(delivers(2, 5, heartbeat()) && peer.reason().is_some());
        assert!(delivers(1, 6, heartbeat()));
        assert_eq!(peer.reason(), None);
    }

    #[test]
    fn entries_share_the_buffer_of_their_batch_only_if_they_are_large_and_fill_it() {
        for (sizes, is_shared) in [(&[100][..], false), (&[LARGE_BYTES], true), (&[LARGE_BYTES; 2], false)] {
            let (mut writer, mut batch) = (BatchWriter::default(), Vec::new());
            for size in sizes {
                let entries = vec![Entry::new(LogId::new(5, 1), Payload::Command("x".repeat(*size)))].into();
                let message = Message::new(5, Body::Append { prev: LogId::ZERO, entries, commit: 0 });
                writer.push::<Text, PostcardCodec>(&message, &mut batch).unwrap();
            }
            let batch = Bytes::from(batch);
            let messages = Undecodable::default().decode::<Text, PostcardCodec>(batch.clone()).unwrap();
            assert_eq!((messages.len(), !batch.is_unique()), (sizes.len(), is_shared), "{sizes:?}");
        }
    }
}
