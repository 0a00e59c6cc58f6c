//! Encodes a state, and verifies that the bytes decode to the same state.

use std::any::type_name;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use openconsensus::{CodecError, EntryCodec, MessagePackCodec, Schema, TypeConfig};
use openconsensus_store_state::{misuse, unsupported};

use crate::difference::differing_field;
use crate::state::{State, Types, marker_type};

/// Checks that a snapshot of `state` would decode to an equal state. Call it in your tests, on states with every field in use.
///
/// The store runs this check on the initial state when it opens, and on every snapshot before it counts. A snapshot that fails is
/// discarded and the log is not purged, so nothing is lost, but the log grows until a corrected program runs.
///
/// | state | remedy |
/// | --- | --- |
/// | a `#[serde(skip)]` field that `apply` changes | Serialize it. If it is a cache that no response depends on, ignore it in `PartialEq` |
/// | `Some(None)` or `Some(())`, which decode as `None` | Use an enum |
/// | a NaN, which is not equal to itself | Compare the floats with `total_cmp` in `PartialEq` |
/// | more than 128 levels of nesting | Flatten it |
///
/// # Errors
///
/// [`InvalidInput`](io::ErrorKind::InvalidInput), with the field that differs or the error of serde.
pub fn check_round_trip<S: State>(state: &S) -> io::Result<()> {
    encode::<S, Types<S>>(state).map(drop)
}

/// Returns bytes that [`decode`] turns into a state equal to `state`.
pub(crate) fn encode<S: State, C: TypeConfig>(state: &S) -> io::Result<Bytes> {
    let verified = catch_panic(|| {
        let mut bytes = Vec::new();
        <MessagePackCodec as EntryCodec<AsCommand<(S, Writer<C>)>>>::encode_command(state, &mut bytes)
            .map_err(|error| format!("it cannot be encoded: {error}"))?;
        let bytes = Bytes::from(bytes);
        let decoded = decode_unguarded::<S>(bytes.clone())
            .map_err(|error| format!("its encoding cannot be decoded: {error}"))?;
        if decoded == *state { Ok(bytes) } else { Err(describe_difference(state, &decoded)) }
    });
    verified.flatten().map_err(|cause| {
        misuse(format!("the state `{}` does not survive a snapshot: {cause}", type_name::<S>()))
    })
}

/// Decodes bytes whose checksum is valid, so a failure is not corruption.
pub(crate) fn decode<S: State>(bytes: Bytes) -> io::Result<S> {
    catch_panic(|| decode_unguarded::<S>(bytes))
        .flatten()
        .map_err(|cause| unsupported(format!("cannot decode the state as `{}`: {cause}", type_name::<S>())))
}

/// Turns a panic in the application's code into a message.
pub(crate) fn catch_panic<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        format!("the application panicked: {}", text.unwrap_or("no message"))
    })
}

fn decode_unguarded<S: State>(bytes: Bytes) -> Result<S, String> {
    let decoded = <MessagePackCodec as EntryCodec<AsCommand<(S, Reader<S>)>>>::decode_command(bytes);
    // The codec's advice is about commands.
    decoded.map_err(|CodecError(text)| {
        let field = text.split_once("ignore the field `").and_then(|(_, rest)| rest.rsplit_once("` of a command"));
        match field {
            Some((field, _)) => format!(
                "this program would drop the field or key `{field}`; a renamed field needs `serde(rename)`, and a removed one \
                 `State::FIELDS_REMOVED_IN`"
            ),
            None => text,
        }
    })
}

fn describe_difference<S: State>(original: &S, decoded: &S) -> String {
    if let Some(field) = differing_field(original, decoded) {
        return format!(
            "{field} differs after decoding; look for `#[serde(skip)]`, `Some(None)` or `Some(())`"
        );
    }
    if PartialEq::ne(original, original) {
        return "it is not equal to itself; look for a NaN, and compare floats with `total_cmp`".into();
    }
    "it differs after decoding, in a part that `Debug` does not show".into()
}

marker_type! {
    /// Has the codec treat a state as a command. The codec records the writer's schema version, and rejects a value with a field that
    /// the reader would drop, unless the reader's version is higher.
    struct AsCommand<T>;
}

/// The schema under which the codec writes or reads.
trait Side: 'static {
    const SCHEMA: Schema;
}

struct Writer<C>(C);
struct Reader<S>(S);

impl<C: TypeConfig> Side for Writer<C> {
    const SCHEMA: Schema = C::SCHEMA;
}

impl<S: State> Side for Reader<S> {
    const SCHEMA: Schema = Schema::new("state", 1..=S::FIELDS_REMOVED_IN);
}

impl<S: State, V: Side> TypeConfig for AsCommand<(S, V)> {
    type Command = S;
    type Response = ();
    type NodeId = u64;
    type Node = ();

    const SCHEMA: Schema = V::SCHEMA;

    fn command_bytes(_: &S) -> u64 {
        size_of::<S>() as u64
    }
}
