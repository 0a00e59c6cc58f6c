//! The conformance suite for `EntryCodec`.

use std::collections::BTreeSet;
use std::fmt::Debug;

use bytes::Bytes;
use futures::FutureExt;
use openconsensus::{CodecError, EntryCodec, Membership, TypeConfig};

use super::fields::ensure_same;
use super::report::Report;
use super::samples::{BOUNDARIES, SHAPES, Samples, Scale, Values};
use super::verdict::{CheckError, abbreviate, fail, skip};
use crate::panics::catch;

/// Corruption is tried at this many offsets of an encoding, from its start.
const CORRUPT_OFFSETS_MAX: usize = 512;

const REJECTS: &str = "A decoder returns an error for invalid bytes, and never panics.";
const APPENDS: &str = "An encoder appends to `out`, and the decoder returns an equal value.";

/// Checks the codec `K` against its contract. See [`Report::assert_passed`].
///
/// Pass one of each variant of the application's `responses`. Without any, their check is skipped. A decoder
/// that allocates by a corrupt length may abort the process instead of failing its check.
///
/// ```
/// use openconsensus::MessagePackCodec;
/// use openconsensus_memstore::kv::{Kv, Response};
/// use openconsensus_tests::conformance::{KvSamples, check_codec};
///
/// let responses = [Response::Previous(None), Response::Batch(2)];
/// check_codec::<Kv, MessagePackCodec>(&KvSamples, &responses).assert_passed();
/// ```
pub fn check_codec<C, K>(samples: &impl Samples<C>, responses: &[C::Response]) -> Report
where
    C: TypeConfig<Command: PartialEq, Response: PartialEq>,
    K: EntryCodec<C>,
{
    let sizes = [0; 64].into_iter().chain([1, 127, 128, 255, 256, 20_000, 70_000]);
    let mut commands: Vec<_> =
        (1..).zip(sizes).map(|(number, bytes)| samples.command(number, bytes)).collect();
    commands.extend(BOUNDARIES.iter().filter_map(|number| catch(|| samples.command(number + 1, 0)).ok()));
    let ids = [Scale::Large, Scale::Small].map(|scale| Values::new(samples, scale).ids).concat();
    let memberships = memberships(samples);
    let mut nodes: Vec<_> = memberships[0].nodes().values().cloned().collect();
    // A codec that encodes memberships itself needs no `encode_node`. In any other, the check of memberships
    // reports the error.
    nodes.retain(|node| K::encode_node(node, &mut Vec::new()).is_ok());

    let commands = Methods::new("command", &commands, K::encode_command, K::decode_command);
    let responses = Methods::new("response", responses, K::encode_response, K::decode_response);
    let ids = Methods::new("node_id", &ids, K::encode_node_id, K::decode_node_id);
    let nodes = Methods::new("node", &nodes, K::encode_node, K::decode_node);
    let memberships = Methods::new("membership", &memberships, K::encode_membership, K::decode_membership);

    let mut report = Report::new("codec");
    let mut check = |name, contract, run: &dyn Fn() -> Result<(), CheckError>| {
        report.check(name, contract, async { run() }).now_or_never().expect("the check awaits nothing");
    };
    check("commands_round_trip", &[APPENDS], &|| {
        commands.round_trip("replicas apply another command than the client wrote")?;
        commands.read_back(
            "read_back_command",
            "the node rejects or alters valid writes",
            K::read_back_command,
        )
    });
    check("responses_round_trip", &[APPENDS], &|| {
        if responses.values.is_empty() {
            return skip("sample responses");
        }
        let harm = "a retried write gets another response after a restart, or none";
        responses.round_trip(harm)?;
        responses.read_back("verify_response", harm, |value, bytes| {
            K::verify_response(value, &bytes).map(|()| value.clone())
        })
    });
    check("node_ids_and_nodes_round_trip", &[APPENDS], &|| {
        ids.round_trip("votes and messages count for the wrong node")?;
        nodes.round_trip("members cannot be reached")
    });
    check("every_field_of_a_membership_round_trips", &[APPENDS], &|| {
        memberships.values.iter().try_for_each(|value| {
            match K::decode_membership(memberships.encoded(value)?) {
                Ok(decoded) => ensure_same("a decoded membership", &decoded, value),
                Err(error) => fail(
                    format!("`decode_membership`: {error}"),
                    format!("{value}; otherwise no node can restart"),
                ),
            }
        })
    });
    check("corrupt_bytes_cause_no_panic", &[REJECTS], &|| {
        commands
            .corrupt(8)
            .and(responses.corrupt(8))
            .and(ids.corrupt(8))
            .and(nodes.corrupt(1))
            .and(memberships.corrupt(1))
    });
    report.finish()
}

/// Every shape, the empty membership of a new node, and one without voters, in which a network may carry a
/// list of nodes.
fn memberships<C: TypeConfig>(samples: &impl Samples<C>) -> Vec<Membership<C>> {
    let mut all = Vec::new();
    for scale in [Scale::Large, Scale::Small] {
        let mut values = Values::new(samples, scale);
        all.extend((0..SHAPES).map(|shape| values.membership(shape)));
    }
    all.extend(Membership::new(BTreeSet::new(), all[0].nodes().clone()));
    all.push(Membership::default());
    all
}

/// A codec's `encode_{name}` and `decode_{name}`, and samples for them.
struct Methods<'a, T> {
    name: &'static str,
    values: &'a [T],
    encode: Encode<T>,
    decode: Decode<T>,
}

type Encode<T> = fn(&T, &mut Vec<u8>) -> Result<(), CodecError>;
type Decode<T> = fn(Bytes) -> Result<T, CodecError>;

impl<'a, T: PartialEq + Debug> Methods<'a, T> {
    fn new(name: &'static str, values: &'a [T], encode: Encode<T>, decode: Decode<T>) -> Self {
        Self { name, values, encode, decode }
    }

    /// Encodes into a buffer that already has contents, as the log does.
    fn encoded(&self, value: &T) -> Result<Bytes, CheckError> {
        const EARLIER: &[u8] = b"earlier records";
        let (name, mut out) = (self.name, EARLIER.to_vec());
        if let Err(error) = (self.encode)(value, &mut out) {
            return fail(format!("`encode_{name}` of {}: {error}", abbreviate(value)), "success");
        }
        if !out.starts_with(EARLIER) {
            return fail(
                format!("`encode_{name}` overwrote `out`"),
                "it appends; otherwise earlier records are corrupted",
            );
        }
        Ok(Bytes::from(out).slice(EARLIER.len()..))
    }

    fn round_trip(&self, harm: &str) -> Result<(), CheckError> {
        self.read_back(&format!("decode_{}", self.name), harm, |_, bytes| (self.decode)(bytes))
    }

    fn read_back(
        &self,
        method: &str,
        harm: &str,
        read: impl Fn(&T, Bytes) -> Result<T, CodecError>,
    ) -> Result<(), CheckError> {
        for value in self.values {
            let result = read(value, self.encoded(value)?);
            if result.as_ref() != Ok(value) {
                return fail(
                    format!("`{method}`: {}", abbreviate(&result)),
                    format!("{}; otherwise {harm}", abbreviate(value)),
                );
            }
        }
        Ok(())
    }

    /// Decodes truncated and altered encodings of the first `count` samples. They may be valid, so any result
    /// is allowed.
    fn corrupt(&self, count: usize) -> Result<(), CheckError> {
        for bytes in self.values.iter().take(count).filter_map(|value| self.encoded(value).ok()) {
            let altered =
                |at: usize, byte: u8| Bytes::from([&bytes[..at], &[byte], &bytes[at + 1..]].concat());
            let offsets = 0..bytes.len().min(CORRUPT_OFFSETS_MAX);
            for input in
                offsets.flat_map(|at| [bytes.slice(..at), altered(at, 0xff), altered(at, bytes[at] ^ 1)])
            {
                if let Err(panic) = catch(|| (self.decode)(input.clone())) {
                    let seen = format!(
                        "`decode_{}` panicked at {}: {}, on {input:?}",
                        self.name, panic.place, panic.message
                    );
                    return fail(seen, "an error; otherwise one corrupt message or record stops the node");
                }
            }
        }
        Ok(())
    }
}
