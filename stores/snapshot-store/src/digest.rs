//! Computes the digest of a state, unless equal states of its type can have different ones.
//!
//! Serde cannot tell a list from a hash map that was copied into one. But each decoded copy of such a state
//! has a new order, and so a new digest.

use std::any::type_name;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use openconsensus::{MessagePackOptions, StateDigest};
use openconsensus_store_state::{catch_panic, misuse};

use crate::deep::{Deep, on_large_stack};
use crate::state::State;

/// A set of two elements keeps its order in every second copy, so one copy proves little.
const COPIES_MIN: usize = 3;
const COPIES_MAX: usize = 32;
/// How much to decode in all, within those limits.
const COPIED_BYTES: usize = 32 << 20;

/// The digests of one store.
#[derive(Default)]
pub(crate) struct Digests {
    /// Equal states have had different digests. Later copies could agree by chance.
    is_unstable: AtomicBool,
}

impl Digests {
    /// Consumes a clone. Also fails if it is too deep, or after `is_wanted` returns false.
    pub(crate) fn of<S: State>(
        &self,
        state: Deep<S>,
        is_wanted: &(dyn Fn() -> bool + Sync),
    ) -> io::Result<StateDigest> {
        on_large_stack(|options| {
            let sample = catch_panic(|| Sample::of(&*state, options, is_wanted));
            // Each copy takes the memory of the clone.
            state.drop_here();
            let sample = sample.map_err(io::Error::other)??;
            let is_stable = !self.is_unstable.load(Ordering::Relaxed)
                && catch_panic(|| sample.is_stable::<S>(options, is_wanted)).map_err(io::Error::other)??;
            self.is_unstable.fetch_or(!is_stable, Ordering::Relaxed);
            if is_stable { Ok(sample.digest) } else { Err(unstable::<S>()) }
        })
    }
}

/// Fails if a node with this state would report no digest.
pub(crate) fn check_comparable<S: State>(state: &S) -> io::Result<()> {
    let digest = Digests::default().of(Deep::new(state.clone()), &|| true);
    digest.map(drop).map_err(|error| misuse(error.to_string()))
}

/// The digest and the encoding of a state.
struct Sample {
    digest: StateDigest,
    bytes: Vec<u8>,
    supplement: Vec<u8>,
}

impl Sample {
    fn of<S: State>(
        state: &S,
        options: MessagePackOptions,
        is_wanted: &dyn Fn() -> bool,
    ) -> io::Result<Self> {
        let mut bytes = Vec::new();
        // Encode first: only the encoder limits the depth.
        let supplement = options.encode_exact(state, &mut bytes).map_err(io::Error::other)?;
        Ok(Self { digest: StateDigest::of_while(state, is_wanted)?, bytes, supplement })
    }

    fn is_stable<S: State>(
        &self,
        options: MessagePackOptions,
        is_wanted: &dyn Fn() -> bool,
    ) -> io::Result<bool> {
        for _ in 0..(COPIED_BYTES / self.bytes.len().max(1)).clamp(COPIES_MIN, COPIES_MAX) {
            let copy: S = options.decode_exact(&self.bytes, &self.supplement).map_err(io::Error::other)?;
            if StateDigest::of_while(&copy, is_wanted)? != self.digest {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn unstable<S>() -> io::Error {
    misuse(format!(
        "states of type `{}` cannot be compared, because a decoded copy serializes differently; look for a hash map or set that \
         becomes a list, as with `serde(into)`, and sort that list",
        type_name::<S>()
    ))
}
