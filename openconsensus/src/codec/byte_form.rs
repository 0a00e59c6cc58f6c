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
/// The codec `K` encodes the commands, node ids and nodes within a value, and the library encodes the rest,
/// including the fields that later releases add. No type needs serde. Session rows are bytes already, and a
/// `Schema` travels as text.
///
/// ```
/// # use openconsensus::*;
/// fn reload<C: TypeConfig, K: EntryCodec<C>>(state: &HardState<C>) -> std::io::Result<HardState<C>> {
///     let row: Vec<u8> = state.to_bytes::<K>()?;
///     HardState::from_bytes::<K>(row)
/// }
/// ```
///
/// Each value starts with six bytes: a CRC-32, a version and its type.
///
/// * A value does not delimit itself. On a stream, send its length first, and limit the length that you
///   accept.
/// * A value does not name its codec. If two programs may differ in that, store or exchange
///   [`EntryCodec::NAME`].
/// * `Entries` and messages share one encoding of each batch among the disk and all peers. A single `Entry`
///   is encoded on every call.
/// * `LogId` and `InstallSnapshotResponse` have no type parameter. With a supplied codec, write
///   `ByteForm::<App>::to_bytes::<K>(&id)`.
/// * The cause inside a `Fatal` error keeps only its text.
///
/// The trait is sealed.
pub trait ByteForm<C: TypeConfig>: Sized + sealed::Sealed<C> {
    /// Encodes the value.
    ///
    /// # Errors
    ///
    /// [`InvalidInput`](io::ErrorKind::InvalidInput) if `K` fails, or an entry exceeds 4 GiB or has the index
    /// 0 or `u64::MAX`.
    fn to_bytes<K: EntryCodec<C>>(&self) -> io::Result<Vec<u8>>;

    /// Decodes the value that fills `bytes`. It never panics, and allocates in proportion to the input's
    /// size, provided that `K` does too.
    ///
    /// # Errors
    ///
    /// The kinds are those that the storage traits require:
    ///
    /// * [`InvalidData`](io::ErrorKind::InvalidData): the bytes are corrupt or truncated.
    /// * [`Unsupported`](io::ErrorKind::Unsupported): they are intact, but of another version or type, or `K`
    ///   rejects them.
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
