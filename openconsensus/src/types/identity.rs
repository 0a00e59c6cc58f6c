//! Cluster, store and deployment ids.

#[cfg(feature = "serde")]
mod bits;

use std::fmt;

use super::ids::{GroupId, LogId};
use super::log_time::LogTime;

/// A random 128-bit cluster id, generated at bootstrap and stored in every membership. It keeps clusters with
/// the same name and node ids apart.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId([u64; 2]);

/// A random 128-bit store id, generated when a node starts with an empty log and kept in its
/// [`HardState`](crate::HardState). It changes when the node is wiped or learns that it has lost acknowledged
/// data.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId([u64; 2]);

/// A random 128-bit id that all [hosts](crate::Host) of one deployment share.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DeploymentId([u64; 2]);

/// The identity that a [`Host`](crate::Host) announces in its heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct HostIdentity {
    /// Its deployment, or [`DeploymentId::NONE`].
    pub deployment: DeploymentId,
    /// The id of its data directory, or [`StoreId::NONE`].
    pub store: StoreId,
    /// A random number that changes at every start.
    pub incarnation: u64,
}

// Each id is two `u64`s, high half first. A `u128` would need 16-byte alignment, which makes messages larger.
macro_rules! random_bits {
    ($id:ident) => {
        impl $id {
            /// The unknown id.
            pub const NONE: Self = Self([0; 2]);

            /// Creates an id from `bits`, which must be random to avoid collisions.
            pub const fn new(bits: u128) -> Self {
                Self([(bits >> 64) as u64, bits as u64])
            }

            /// The id as an integer.
            pub const fn bits(self) -> u128 {
                (self.0[0] as u128) << 64 | self.0[1] as u128
            }

            /// Whether it is [`NONE`](Self::NONE).
            pub fn is_none(self) -> bool {
                self == Self::NONE
            }
        }

        /// Prints the first 8 of the 32 hexadecimal digits, which is enough to distinguish ids in logs.
        impl fmt::Display for $id {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:08x}", self.0[0] >> 32)
            }
        }

        /// A `u128`. In a `serde_json::Value`, whose numbers are smaller, a string of the same digits.
        #[cfg(feature = "serde")]
        impl serde::Serialize for $id {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                bits::serialize(self.bits(), serializer)
            }
        }

        #[cfg(feature = "serde")]
        impl<'de> serde::Deserialize<'de> for $id {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                bits::deserialize(deserializer).map(Self::new)
            }
        }

        #[cfg(feature = "serde")]
        impl From<u128> for $id {
            fn from(bits: u128) -> Self {
                Self::new(bits)
            }
        }

        #[cfg(feature = "serde")]
        impl From<$id> for u128 {
            fn from(id: $id) -> Self {
                id.bits()
            }
        }

        impl fmt::Debug for $id {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    };
}

/// A bijective hash: a change in any input bit affects all output bits.
pub(crate) fn mixed(bits: u64) -> u64 {
    let bits = (bits ^ 0x9e37_79b9_7f4a_7c15).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 32)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 29)
}

random_bits!(ClusterId);
random_bits!(StoreId);
random_bits!(DeploymentId);

impl ClusterId {
    /// A new id. It differs from a store id with the same `random` bits, which a runtime with a fixed seed
    /// gives, because equal ids mark a split-off group.
    pub(crate) fn generate(random: u128) -> Self {
        Self::new(!random)
    }
}

impl DeploymentId {
    /// Whether both ids are known and differ.
    pub fn conflicts_with(self, other: Self) -> bool {
        !self.is_none() && !other.is_none() && self != other
    }
}

/// The bits of a store id that mark a witness, and their value. Bit 31 is 0, so that [`StoreId::next`] keeps
/// the mark.
const WITNESS_MASK: u128 = 0xffff_ffff_ffff_ffff_8000_0000;
const WITNESS_MARK: u128 = (u64::from_be_bytes(*b"witness1") as u128) << 32;

impl StoreId {
    /// Creates the id of a [witness](crate::Witness) from random `bits`. It keeps 63 of them.
    pub const fn of_witness(bits: u128) -> Self {
        Self::new(bits & !WITNESS_MASK | WITNESS_MARK)
    }

    /// Whether this is the store of a witness. Every membership records its stores, so all nodes know the
    /// witnesses.
    #[inline]
    pub const fn is_witness(self) -> bool {
        self.bits() & WITNESS_MASK == WITNESS_MARK
    }

    /// Derives the store id of the group that entry `at` splits off this store. Every node derives the same
    /// id, and a collision with a random id is negligibly likely.
    pub(crate) fn split_off(self, at: LogId) -> Self {
        let [high, low] = self.0;
        let high = mixed(high ^ mixed(at.index));
        Self([high, mixed(low ^ mixed(at.term) ^ high)])
    }

    /// Derives a replacement id for the same store. A collision with a random id is negligibly likely.
    pub(crate) fn next(self) -> Self {
        Self::new(self.bits().wrapping_add(1))
    }
}

/// The cluster, store and group that a message is for. A node id is not enough: other clusters use the same
/// ids, and a wiped node keeps its id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Recipient {
    /// The cluster that the sender belongs to.
    pub cluster: ClusterId,
    /// The receiver's store, or [`StoreId::NONE`] if the sender's membership does not list it yet.
    pub store: StoreId,
    /// The group on a [`Host`](crate::Host); 0 for a standalone node.
    pub group: GroupId,
}

/// A node's response to an identity request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct NodeIdentity {
    /// The node's store id.
    pub store: StoreId,
    /// The node's cluster, or [`ClusterId::NONE`] if it has joined none.
    pub cluster: ClusterId,
    /// Whether it is bootstrapping a cluster.
    pub is_bootstrapping: bool,
    /// Whether it is empty, was asked under the id of a former member, and can take that id.
    pub is_returning: bool,
    /// Its wall clock, if it has one. A founder starts log time where a majority's clocks are.
    pub wall: Option<LogTime>,
}

impl NodeIdentity {
    /// Whether the node belongs to no cluster, and is not bootstrapping one.
    pub(crate) fn is_free(self) -> bool {
        self.cluster.is_none() && !self.is_bootstrapping
    }
}
