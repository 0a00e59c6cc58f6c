//! Converts snapshot requests and responses to and from protobuf.

use openconsensus::{
    CodecError, EntryCodec, InstallSnapshot, InstallSnapshotResponse, LogId, LogTime, MembershipAt,
    ReceivedSnapshot, SnapshotMeta, SnapshotPart, TypeConfig,
};

use super::{decode_store, encode_node, encode_store};
use crate::proto;

impl proto::SnapshotMeta {
    /// Converts `request` to protobuf.
    ///
    /// # Errors
    ///
    /// The codec cannot encode the leader's id or the membership.
    pub fn new<C: TypeConfig, K: EntryCodec<C>>(request: &InstallSnapshot<C>) -> Result<Self, CodecError> {
        let InstallSnapshot { recipient, term, leader, meta, part } = request;
        let &SnapshotPart { transfer, start, is_question } = part;
        let SnapshotMeta { last, time, membership: MembershipAt { log_id, membership }, size_bytes } = meta;
        let mut encoded = Vec::new();
        K::encode_membership(membership, &mut encoded)?;
        Ok(Self {
            term: *term,
            leader: encode_node::<C, K>(leader)?,
            last_term: last.term,
            last_index: last.index,
            membership_term: log_id.term,
            membership_index: log_id.index,
            membership: encoded.into(),
            size_bytes: *size_bytes,
            recipient: encode_store(*recipient),
            time_ms: time.as_millis(),
            part: Some(proto::SnapshotPart { transfer, start, is_question }),
        })
    }

    /// Converts from protobuf.
    ///
    /// # Errors
    ///
    /// The codec cannot decode the leader's id or the membership.
    pub fn into_request<C: TypeConfig, K: EntryCodec<C>>(self) -> Result<InstallSnapshot<C>, CodecError> {
        let membership = MembershipAt {
            log_id: LogId::new(self.membership_term, self.membership_index),
            membership: K::decode_membership(self.membership)?,
        };
        let last = LogId::new(self.last_term, self.last_index);
        let time = LogTime::from_millis(self.time_ms);
        let proto::SnapshotPart { transfer, start, is_question } = self.part.unwrap_or_default();
        Ok(InstallSnapshot {
            recipient: decode_store(self.recipient),
            term: self.term,
            leader: K::decode_node_id(self.leader)?,
            meta: SnapshotMeta { last, time, membership, size_bytes: self.size_bytes },
            part: SnapshotPart { transfer, start, is_question },
        })
    }
}

impl From<InstallSnapshotResponse> for proto::InstallSnapshotResponse {
    fn from(response: InstallSnapshotResponse) -> Self {
        let InstallSnapshotResponse { term, installed, received } = response;
        let received = received.map(|ReceivedSnapshot { bytes, checksum, waits }| proto::ReceivedSnapshot {
            bytes,
            checksum,
            waits,
        });
        Self { term, installed, received }
    }
}

impl From<proto::InstallSnapshotResponse> for InstallSnapshotResponse {
    fn from(response: proto::InstallSnapshotResponse) -> Self {
        let proto::InstallSnapshotResponse { term, installed, received } = response;
        let received = received.map(|proto::ReceivedSnapshot { bytes, checksum, waits }| ReceivedSnapshot {
            bytes,
            checksum,
            waits,
        });
        Self { term, installed, received }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use openconsensus::{ClusterId, Membership, PostcardCodec, Recipient, StoreId};

    use super::*;
    use crate::testing::Text;

    #[test]
    fn request_round_trips() {
        let nodes = [1, 2].map(|id| (id, format!("h:{id}"))).into();
        let membership = Membership::new([1].into(), nodes).unwrap();
        let membership = MembershipAt { log_id: LogId::new(1, 1), membership };
        let meta = SnapshotMeta {
            last: LogId::new(2, 9),
            time: Default::default(),
            membership,
            size_bytes: Some(3),
        };
        let recipient = Recipient { cluster: ClusterId::new(1 << 90), store: StoreId::new(3), group: 0 };
        let part = SnapshotPart { transfer: 1 << 40, start: 1 << 50, is_question: true };
        let request = InstallSnapshot::<Text> { recipient, term: 3, leader: 1, meta, part };
        let wire = proto::SnapshotMeta::new::<_, PostcardCodec>(&request).unwrap();
        let decoded = wire.clone().into_request::<Text, PostcardCodec>().unwrap();
        assert_eq!(decoded, request);
        let corrupt = proto::SnapshotMeta { membership: Bytes::from_static(&[9]), ..wire };
        assert!(corrupt.into_request::<Text, PostcardCodec>().is_err());
    }

    #[test]
    fn response_round_trips() {
        let received = Some(ReceivedSnapshot { bytes: 1 << 50, checksum: u64::MAX, waits: true });
        for (installed, received) in [(Some(0), None), (None, received), (None, None)] {
            let response = InstallSnapshotResponse { term: 3, installed, received };
            assert_eq!(
                InstallSnapshotResponse::from(proto::InstallSnapshotResponse::from(response)),
                response
            );
        }
    }
}
