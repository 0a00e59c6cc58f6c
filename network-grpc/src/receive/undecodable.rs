//! Handles leaders whose entries this build cannot decode.
//!
//! A leader never removes an entry from its own log, so a follower that cannot decode one is stuck until the term ends.
//! If it kept responding to heartbeats, the leader would count it as healthy. The follower therefore drops all of that
//! leader's messages for the term. If a quorum does so, it elects another leader, which discards the entry.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use openconsensus::{CodecError, Entries, EntryCodec, Message, Term, TypeConfig};

use crate::proto::{RaftMessage, raft_message};

/// The response metadata that tells a leader why its messages are dropped.
pub(crate) const REASON_KEY: &str = "openconsensus-undecodable-bin";

// Bound the memory that one peer can occupy.
const GROUPS_MAX: usize = 16_384;
const REASON_CHARS_MAX: usize = 300;

/// The groups in which one peer has sent undecodable entries.
#[derive(Debug, Default)]
pub(crate) struct Undecodable(Mutex<Failures>);

/// The cluster id and the group: a node of another cluster may have the peer's id.
type Group = [u64; 3];

#[derive(Debug, Default)]
struct Failures {
    /// The checksum of a record that failed once. It may have been corrupted in transit.
    suspected: BTreeMap<Group, u32>,
    /// The term and the cause, once a retransmission has brought the same record.
    confirmed: BTreeMap<Group, (Term, String)>,
}

impl Undecodable {
    /// Decodes a message, or returns `None` if it is dropped.
    pub(crate) fn decode<C: TypeConfig, K: EntryCodec<C>>(
        &self,
        message: RaftMessage,
    ) -> Result<Option<Message<C>>, CodecError> {
        let (store, term) = (message.recipient.unwrap_or_default(), message.term);
        let group = [store.cluster_high, store.cluster_low, store.group];
        if self.drops(group, term) {
            return Ok(None);
        }
        let Some(raft_message::Body::Append(append)) = &message.body else {
            return message.into_message::<C, K>().map(Some);
        };
        let records = match &append.entries[..] {
            [only] => only.clone(),
            parts => parts.concat().into(),
        };
        let decoded = message.into_message::<C, K>();
        if let Err(error) = &decoded
            && let Some(record) = first_undecodable::<C, K>(records)
        {
            self.record(group, term, crc32fast::hash(&record), error);
        }
        decoded.map(Some)
    }

    /// Why messages of the peer are dropped, if any are.
    pub(crate) fn reason(&self) -> Option<String> {
        self.lock().confirmed.values().next().map(|(_, reason)| reason.clone())
    }

    fn drops(&self, group: Group, term: Term) -> bool {
        let confirmed = &mut self.lock().confirmed;
        let Some(&(failed_in, _)) = confirmed.get(&group) else { return false };
        if failed_in < term {
            confirmed.remove(&group);
        }
        failed_in == term
    }

    fn record(&self, group: Group, term: Term, checksum: u32, error: &CodecError) {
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

/// The first complete record that the codec rejects. See [`EncodedEntries`](openconsensus::EncodedEntries) for the framing.
fn first_undecodable<C: TypeConfig, K: EntryCodec<C>>(mut records: Bytes) -> Option<Bytes> {
    let next = || {
        let length = (u32::from_le_bytes(*records.first_chunk()?) as usize).checked_add(4)?;
        (length <= records.len()).then(|| records.split_to(length))
    };
    std::iter::from_fn(next).find(|record| Entries::<C>::decode::<K>(1, record.clone()).is_err())
}

#[cfg(test)]
mod tests {
    use openconsensus::PostcardCodec;

    use super::*;
    use crate::proto;
    use crate::testing::Text;

    #[test]
    fn repeated_failure_drops_messages_of_its_group_and_term() {
        let peer = Undecodable::default();
        let delivers = |group, term, body| {
            let recipient = Some(proto::Store { group, ..Default::default() });
            let message = RaftMessage { term, recipient, body: Some(body), ..Default::default() };
            peer.decode::<Text, PostcardCodec>(message).is_ok_and(|message| message.is_some())
        };
        let heartbeat = || raft_message::Body::Heartbeat(Default::default());
        let garbage = || {
            raft_message::Body::Append(proto::Append {
                entries: vec!["\x01\0\0\0?".into()],
                ..Default::default()
            })
        };
        assert!(!delivers(1, 5, garbage()) && delivers(1, 5, heartbeat()));
        assert_eq!(peer.reason(), None);
        assert!(!delivers(1, 5, garbage()) && !delivers(1, 5, heartbeat()));
        assert!(delivers(2, 5, heartbeat()) && peer.reason().is_some());
        assert!(delivers(1, 6, heartbeat()));
        assert_eq!(peer.reason(), None);
    }
}
