//! The messages of a replica comparison, which wire version 8 adds.

use openconsensus::{Body, Compare, DigestStatus, Message, PostcardCodec, StateDigest};
use openconsensus_memstore::kv::Kv;
use openconsensus_network_grpc::proto::RaftMessage;
use prost::Message as _;

use crate::check;
use crate::stored::check_postcard;

#[test]
fn comparison_messages_are_unchanged() {
    let statuses = [
        DigestStatus::Pending,
        DigestStatus::Done(StateDigest::from_bits(7 << 100 | 9)),
        DigestStatus::Missed,
        DigestStatus::Unsupported,
        DigestStatus::Failed("no disk".into()),
        DigestStatus::Recorded,
    ];
    let messages: Vec<Message<Kv>> = statuses
        .map(|status| Compare::Status { number: 3, schema: 2, status })
        .into_iter()
        .chain([
            Compare::Request { number: 3, index: 900 },
            Compare::Verdict { number: 3, has_diverged: true },
        ])
        .map(|message| Message::new(5, Body::Compare(message.into())))
        .collect();
    check(
        "wire-8/messages.hex",
        &messages,
        |message| RaftMessage::new::<Kv, PostcardCodec>(message).unwrap().encode_to_vec(),
        |bytes| RaftMessage::decode(bytes).unwrap().into_message::<Kv, PostcardCodec>().unwrap(),
    );
    check_postcard("wire-8/serde-messages-postcard.hex", &messages);
}

#[test]
fn verdict_without_a_majority_is_unchanged() {
    let messages: [Message<Kv>; 1] =
        [Message::new(5, Body::Compare(Compare::NoMajority { number: 3 }.into()))];
    check(
        "no-majority/messages.hex",
        &messages,
        |message| RaftMessage::new::<Kv, PostcardCodec>(message).unwrap().encode_to_vec(),
        |bytes| RaftMessage::decode(bytes).unwrap().into_message::<Kv, PostcardCodec>().unwrap(),
    );
    check_postcard("no-majority/serde-messages-postcard.hex", &messages);
}
