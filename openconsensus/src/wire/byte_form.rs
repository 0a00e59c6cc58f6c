//! `ByteForm`: the library's own types as bytes, for stores and transports.

pub(crate) mod batch;
mod hard_state;
mod tables;

use std::io;

use bytes::Bytes;

use crate::codec::EntryCodec;
use crate::codec::form::{Field, Kind};
use crate::entries::Entries;
use crate::message::{InstallSnapshot, InstallSnapshotResponse, Message, SnapshotMeta};
use crate::storage::{AppliedState, LogState};
use crate::types::{Entry, HardState, LogId, Membership, MembershipAt, TypeConfig};

/// A lossless, versioned and checksummed encoding of everything that a store or transport carries.
///
/// The codec `K` encodes the commands, node ids and nodes within a value, and the library encodes the rest, including the fields that
/// later releases add. No type needs serde. The bytes do not delimit themselves, so a stream must frame them.
///
/// ```
/// # use openconsensus::*;
/// fn reload<C: TypeConfig, K: EntryCodec<C>>(state: &HardState<C>) -> std::io::Result<HardState<C>> {
///     let row: Vec<u8> = state.to_bytes::<K>()?;
///     HardState::from_bytes::<K>(row)
/// }
/// ```
///
/// The trait is sealed. See [the guide](crate::guide::serialization#the-byte-form).
pub trait ByteForm<C: TypeConfig>: Sized + sealed::Sealed<C> {
    /// Encodes the value.
    ///
    /// # Errors
    ///
    /// [`InvalidInput`](io::ErrorKind::InvalidInput) if `K` fails, or an entry exceeds 4 GiB or has the index 0 or `u64::MAX`.
    fn to_bytes<K: EntryCodec<C>>(&self) -> io::Result<Vec<u8>>;

    /// Decodes the value that fills `bytes`. It never panics, and allocates in proportion to the input's size, provided that `K` does too.
    ///
    /// # Errors
    ///
    /// The kinds are those that the storage traits require:
    ///
    /// * [`InvalidData`](io::ErrorKind::InvalidData): the bytes are corrupt or truncated.
    /// * [`Unsupported`](io::ErrorKind::Unsupported): they are intact, but of another version or type, or `K` rejects them.
    fn from_bytes<K: EntryCodec<C>>(bytes: impl Into<Bytes>) -> io::Result<Self>;
}

mod sealed {
    pub trait Sealed<C> {}
}

macro_rules! byte_forms {
    ($($kind:ident: $type:ty,)*) => {$(
        impl<C: TypeConfig> sealed::Sealed<C> for $type {}

        impl<C: TypeConfig> ByteForm<C> for $type {
            fn to_bytes<K: EntryCodec<C>>(&self) -> io::Result<Vec<u8>> {
                let bytes = Kind::$kind.encode(|out| Field::<C, K, _>::put(self, out));
                bytes.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
            }

            fn from_bytes<K: EntryCodec<C>>(bytes: impl Into<Bytes>) -> io::Result<Self> {
                Ok(Kind::$kind.decode(bytes.into(), <Self as Field<C, K, _>>::take)?)
            }
        }
    )*};
}

byte_forms! {
    LogId: LogId,
    Entry: Entry<C>,
    Entries: Entries<C>,
    Membership: Membership<C>,
    MembershipAt: MembershipAt<C>,
    AppliedState: AppliedState<C>,
    SnapshotMeta: SnapshotMeta<C>,
    Message: Message<C>,
    Messages: Vec<Message<C>>,
    InstallSnapshot: InstallSnapshot<C>,
    InstallSnapshotResponse: InstallSnapshotResponse,
}

macro_rules! byte_forms_with_hard_state {
    ($($kind:ident),*) => {$(
        impl<C: TypeConfig> sealed::Sealed<C> for $kind<C> {}

        impl<C: TypeConfig> ByteForm<C> for $kind<C> {
            fn to_bytes<K: EntryCodec<C>>(&self) -> io::Result<Vec<u8>> {
                let bytes = hard_state::encode::<C, K, Self>(Kind::$kind, self);
                bytes.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
            }

            fn from_bytes<K: EntryCodec<C>>(bytes: impl Into<Bytes>) -> io::Result<Self> {
                Ok(hard_state::decode::<C, K, Self>(Kind::$kind, bytes.into())?)
            }
        }
    )*};
}

byte_forms_with_hard_state!(HardState, LogState);
