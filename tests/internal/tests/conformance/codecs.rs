//! The supplied codecs, and codecs that each violate one sentence of the contract.

use std::cell::Cell;

use bytes::Bytes;
use openconsensus::{CodecError, EntryCodec, Membership, MessagePackCodec, PostcardCodec};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_tests::conformance::{KvSamples, Report, Samples, check_codec};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::planted::carry;

/// The bug of a codec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// A membership is rebuilt from its voters and nodes.
    VotersAndNodesOnly,
    /// An encoder replaces the contents of its buffer.
    Overwrites,
    /// The length of a command has 16 bits.
    ShortLength,
    /// `read_back_command` rejects valid commands.
    ReadBackFails,
    /// An empty value in a response becomes an absent one.
    EmptyIsAbsent,
    /// A decoder unwraps.
    Panics,
}

thread_local! {
    static FAULT: Cell<Fault> = const { Cell::new(Fault::None) };
}

/// Postcard with the fault of this thread. It encodes memberships itself, and so has no `encode_node`.
struct Broken;

fn encode(value: &impl Serialize, out: &mut Vec<u8>) -> Result<(), CodecError> {
    if FAULT.get() == Fault::Overwrites {
        out.clear();
    }
    postcard::to_extend(value, out).map_err(CodecError::new)?;
    Ok(())
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let result = postcard::from_bytes(bytes).map_err(CodecError::new);
    assert!(result.is_ok() || FAULT.get() != Fault::Panics, "injected bug");
    result
}

impl EntryCodec<Kv> for Broken {
    const NAME: &'static str = "broken";

    fn encode_command(command: &Command, out: &mut Vec<u8>) -> Result<(), CodecError> {
        encode(command, out)
    }

    fn decode_command(mut bytes: Bytes) -> Result<Command, CodecError> {
        if FAULT.get() == Fault::ShortLength {
            bytes.truncate(usize::from(bytes.len() as u16));
        }
        decode(&bytes)
    }

    fn read_back_command(_original: &Command, bytes: Bytes) -> Result<Command, CodecError> {
        if FAULT.get() == Fault::ReadBackFails {
            Err(CodecError("injected bug".into()))
        } else {
            decode(&bytes)
        }
    }

    /// Adds a checksum, which makes corrupt bytes quick to reject.
    fn encode_membership(membership: &Membership<Kv>, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let mut bytes = Vec::new();
        encode(&carry("membership", membership.clone()).map_err(CodecError::new)?, &mut bytes)?;
        encode(&(crc32fast::hash(&bytes), bytes), out)
    }

    fn decode_membership(bytes: Bytes) -> Result<Membership<Kv>, CodecError> {
        let (checksum, bytes): (u32, &[u8]) = postcard::from_bytes(&bytes).map_err(CodecError::new)?;
        if checksum != crc32fast::hash(bytes) {
            return Err(CodecError("the checksum is wrong".into()));
        }
        let whole: Membership<Kv> = decode(bytes)?;
        if FAULT.get() == Fault::VotersAndNodesOnly {
            return Ok(Membership::new(whole.voters().clone(), whole.nodes().clone()).unwrap());
        }
        Ok(whole)
    }

    fn encode_response(response: &Response, out: &mut Vec<u8>) -> Result<(), CodecError> {
        let is_lost =
            FAULT.get() == Fault::EmptyIsAbsent && *response == Response::Previous(Some(Vec::new()));
        encode(if is_lost { &Response::Previous(None) } else { response }, out)
    }

    fn decode_response(bytes: Bytes) -> Result<Response, CodecError> {
        decode(&bytes)
    }

    fn encode_node_id(id: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        encode(&carry("node_id", *id).map_err(CodecError::new)?, out)
    }

    fn decode_node_id(bytes: Bytes) -> Result<u64, CodecError> {
        decode(&bytes)
    }
}

const RESPONSES: &[Response] = &[
    Response::Previous(None),
    Response::Previous(Some(Vec::new())),
    Response::Compared { set: true, actual: None },
    Response::Batch(u64::MAX),
];

pub(crate) fn run_suite() -> Report {
    run_suite_with_ids(|number| number)
}

pub(crate) fn run_suite_with_ids(ids: fn(u64) -> u64) -> Report {
    check_codec::<Kv, Broken>(&Ids(ids), RESPONSES)
}

/// Samples with these node ids.
struct Ids(fn(u64) -> u64);

impl Samples<Kv> for Ids {
    fn command(&self, number: u64, bytes: usize) -> Command {
        KvSamples.command(number, bytes)
    }

    fn node_id(&self, number: u64) -> u64 {
        self.0(number)
    }

    fn node(&self, number: u64) -> String {
        format!("node:{}", u16::try_from(7000 + number).unwrap())
    }
}

#[test]
fn correct_codecs_conform() {
    check_codec::<Kv, MessagePackCodec>(&KvSamples, RESPONSES).assert_passed_except(&[]);
    check_codec::<Kv, PostcardCodec>(&KvSamples, RESPONSES).assert_passed_except(&[]);
    run_suite().assert_passed_except(&[]);
}

#[test]
fn samples_may_have_narrow_ids_and_no_responses() {
    for ids in [
        Ids(|n| u8::try_from(n).unwrap().into()),
        Ids(|n| n.min(9)),
        Ids(|n| 100 * n),
        Ids(|n| n % 1000),
        Ids(|n| n.checked_sub(1).unwrap()),
        Ids(|n| n.max(1)),
    ] {
        check_codec::<Kv, Broken>(&ids, &[]).assert_passed_except(&["responses_round_trip"]);
    }
}

#[test]
fn catches_broken_codecs() {
    for (fault, check, text) in [
        (
            Fault::VotersAndNodesOnly,
            "every_field_of_a_membership_round_trips",
            "two leaders acknowledge writes",
        ),
        (Fault::Overwrites, "commands_round_trip", "`encode_command` overwrote `out`"),
        (Fault::ShortLength, "commands_round_trip", "`decode_command`"),
        (Fault::ReadBackFails, "commands_round_trip", "`read_back_command`"),
        (Fault::EmptyIsAbsent, "responses_round_trip", "`decode_response`"),
        (Fault::Panics, "corrupt_bytes_cause_no_panic", "`decode_command` panicked"),
    ] {
        FAULT.set(fault);
        let report = run_suite();
        assert!(report.failed().contains(&check) && report.to_string().contains(text), "{fault:?}: {report}");
    }
}
