//! Encodes a state, and verifies that the bytes decode to the same state.

use std::any::type_name;
use std::io;
use std::sync::mpsc::Sender;

use openconsensus::{CodecError, MessagePackOptions, TypeConfig, UnknownFields};
use openconsensus_store_state::{catch_panic, misuse, unsupported};

use crate::deep::{Deep, on_large_stack};
use crate::difference::{differing_field, print_alike};
use crate::digest::check_comparable;
use crate::standby::STATE_BYTES_MIN;
use crate::state::{State, Types};

/// The first value of an encoded state.
const VERSION: u32 = 1;
/// Replaces [`VERSION`] in a state that needs a supplement. MessagePack encodes either as one byte.
const SUPPLEMENTED_VERSION: u8 = 2;
/// The depth that [`check_round_trip`] allows: that of a command.
const PLAIN_LEVELS_MAX: u32 = 128;

/// Checks that `state` encodes to plain MessagePack that decodes to an equal state. Call it in your tests, on
/// states with every field in use. It also checks that replicas with this state can be compared. The store
/// runs the first check on the initial state when it opens.
///
/// The store also verifies every snapshot before it counts. A snapshot that fails is discarded and the log is
/// not purged, so nothing is lost, but the log grows until a corrected program runs. Clients can put values
/// into a state that its tests never had, so a snapshot accepts more than this check:
///
/// | state | its snapshot | to pass this check |
/// | --- | --- | --- |
/// | a `#[serde(skip)]` field that `apply` changes | fails | Serialize it. If it is a cache that no response depends on, ignore it in `PartialEq` |
/// | `untagged` variants that decode as each other | fails | Tag the enum |
/// | a NaN, which is not equal to itself | is verified with `Serialize` and `Debug`, so `Debug` must omit a skipped cache too | Compare the floats with `total_cmp` in `PartialEq` |
/// | `Some(None)`, `Some(())` or `Some(Value::Null)` | gets a supplement, and takes longer to load | Use an enum |
/// | a hash map or set that serializes as a list, as with `serde(into)` | works, but the node reports no digest | Sort the list |
/// | more than 128 levels of nesting | works up to 16,384 levels | Flatten it |
///
/// # Errors
///
/// [`InvalidInput`](io::ErrorKind::InvalidInput), with the field that differs or the error of serde.
pub fn check_round_trip<S: State>(state: &S) -> io::Result<()> {
    check_plain(state).and_then(|()| check_comparable(state))
}

/// Checks that `state` survives plain MessagePack.
pub(crate) fn check_plain<S: State>(state: &S) -> io::Result<()> {
    let mut options = MessagePackOptions::default();
    options.levels_max = PLAIN_LEVELS_MAX;
    let checked = catch_panic(|| {
        let plain = Encoded { supplement: Vec::new(), ..Encoded::write::<S, Types<S>>(state, options)? };
        let decoded = plain.read_back::<S, Types<S>>(options)?;
        if decoded == *state {
            return Ok(());
        }
        Err(describe_difference(state, &decoded, "`#[serde(skip)]`, `Some(None)` or `Some(())`"))
    });
    checked.flatten().map_err(|cause| does_not_survive::<S>(&cause))
}

/// An encoded state, as `FORMAT.md` specifies it.
#[derive(Default)]
pub(crate) struct Encoded {
    pub(crate) bytes: Vec<u8>,
    pub(crate) supplement: Vec<u8>,
}

impl Encoded {
    /// Fails unless [`decode`](Self::decode) would return the same state. `standby` gets that of a large
    /// one.
    pub(crate) fn verified<S: State, C: TypeConfig>(
        state: Deep<S>,
        standby: Option<Sender<Deep<S>>>,
    ) -> io::Result<Self> {
        let verified = on_large_stack(|options| {
            let encoded = catch_panic(|| Self::write::<S, C>(&state, options)).flatten()?;
            let decoded = catch_panic(|| encoded.verify::<S, C>(&state, options));
            state.drop_here();
            let decoded = decoded.flatten()?;
            if let Some(standby) = standby.filter(|_| STATE_BYTES_MIN <= encoded.bytes.len() as u64) {
                drop(standby.send(Deep::new(decoded)));
            }
            Ok(encoded)
        });
        verified.map_err(|cause: String| does_not_survive::<S>(&cause))
    }

    /// Decodes bytes whose checksum is valid, so a failure is not corruption. The caller has checked that
    /// this program supports the schema version in use.
    pub(crate) fn decode<S: State, C: TypeConfig>(&self) -> io::Result<Deep<S>> {
        on_large_stack(|options| {
            catch_panic(|| self.read::<S, C>(options).map(Deep::new).map_err(|error| error.0))
        })
        .flatten()
        .map_err(|cause| unsupported(format!("cannot decode the state as `{}`: {cause}", type_name::<S>())))
    }

    fn write<S: State, C: TypeConfig>(state: &S, options: MessagePackOptions) -> Result<Self, String> {
        let mut bytes = Vec::new();
        let supplement = (options.encode(&VERSION, &mut bytes))
            .and_then(|()| options.encode(&C::SCHEMA.newest(), &mut bytes))
            .and_then(|()| options.encode_exact(state, &mut bytes))
            .map_err(|error| format!("it cannot be encoded: {error}"))?;
        if !supplement.is_empty() {
            bytes[0] = SUPPLEMENTED_VERSION;
        }
        Ok(Self { bytes, supplement })
    }

    fn read<S: State, C: TypeConfig>(&self, mut options: MessagePackOptions) -> Result<S, CodecError> {
        let mut bytes = &self.bytes[..];
        let mut number = || rmp_serde::from_read::<_, u32>(&mut bytes).map_err(CodecError::new);
        let (version, writer) = (number()?, number()?);
        if !(VERSION..=SUPPLEMENTED_VERSION.into()).contains(&version) {
            return Err(CodecError(format!(
                "its encoding has version {version}, and this program reads up to {SUPPLEMENTED_VERSION}"
            )));
        }
        options.unknown_fields = if writer < S::FIELDS_REMOVED_IN {
            UnknownFields::Ignore
        } else if C::SCHEMA.newest() < writer {
            // A rollback. No command of the writer's version has been applied, so the fields that it added
            // have their defaults.
            UnknownFields::RejectUnlessEmpty
        } else {
            UnknownFields::Reject
        };
        options.decode_exact(bytes, &self.supplement).map_err(|CodecError(mut error)| {
            if error.starts_with("missing field") {
                error += " (a renamed field needs `serde(alias)`, and a new one `serde(default)`)";
            }
            CodecError(error)
        })
    }

    fn read_back<S: State, C: TypeConfig>(&self, options: MessagePackOptions) -> Result<S, String> {
        self.read::<S, C>(options).map_err(|error| format!("its encoding cannot be decoded: {error}"))
    }

    /// Returns the decoded state.
    fn verify<S: State, C: TypeConfig>(&self, state: &S, options: MessagePackOptions) -> Result<S, String> {
        let decoded = self.read_back::<S, C>(options)?;
        if decoded == *state {
            return Ok(decoded);
        }
        // With a NaN, `==` says nothing. A persistent collection may equal itself by its address, but not a
        // second copy.
        let has_nan = PartialEq::ne(&decoded, &decoded) || decoded != self.read_back::<S, C>(options)?;
        // Only `Debug` shows a field that serde skips.
        if has_nan && print_alike(state, &decoded) && MessagePackOptions::serialize_alike(state, &decoded) {
            return Ok(decoded);
        }
        Err(describe_difference(state, &decoded, "`#[serde(skip)]` or `untagged`"))
    }
}

pub(crate) fn does_not_survive<S>(cause: &str) -> io::Error {
    misuse(format!("the state `{}` does not survive a snapshot: {cause}", type_name::<S>()))
}

fn describe_difference<S: State>(original: &S, decoded: &S, suspects: &str) -> String {
    // The time to print a value with indentation grows with the cube of its depth.
    if MessagePackOptions::default().encoded_bytes(original).is_err() {
        return format!("it differs after decoding; look for {suspects}");
    }
    if let Some(field) = differing_field(original, decoded) {
        return format!("{field} differs after decoding; look for {suspects}");
    }
    if PartialEq::ne(original, original) {
        return "it is not equal to itself; look for a NaN, and compare floats with `total_cmp`".into();
    }
    "it differs after decoding, in a part that `Debug` does not show".into()
}
