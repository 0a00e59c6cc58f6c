//! Cluster, store and deployment ids.

#[cfg(feature = "serde")]
mod bits;

use std::fmt;

use crate::entry::LogId;
use crate::type_config::GroupId;

/// A random 128-bit cluster id, generated at bootstrap and stored in every membership. It keeps clusters with the same
/// name and node ids apart.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId([u64; 2]);

/// A random 128-bit store id, generated when a node starts with an empty log and kept in its
/// [`HardState`](crate::HardState). It changes when the node is wiped or learns that it has lost acknowledged data.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId([u64; 2]);

/// A random 128-bit id that all [hosts](crate::Host) of one deployment share.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DeploymentId([u64; 2]);

/// What a [`Host`](crate::Host) says about itself in its heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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

// The higher half comes first. As one number they would have to begin at a multiple of 16 bytes, and messages would be larger.
macro_rules! random_bits {
    ($id:ident) => {
        impl $id {
            /// The unknown id.
            pub const NONE: Self = Self([0; 2]);

            /// Creates an id from `bits`, which must be random to avoid collisions.
            pub const fn new(bits: u128) -> Self {
                Self([(bits >> 64) as u64, bits as u64])
            }

            /// Its bits.
            pub const fn bits(self) -> u128 {
                (self.0[0] as u128) << 64 | self.0[1] as u128
            }

            /// Whether it is [`NONE`](Self::NONE).
            pub fn is_none(self) -> bool {
                self == Self::NONE
            }
        }

        /// The first 8 of its 32 hexadecimal digits: enough to tell two of them apart.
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

/// Spreads what differs in some bits over all of them. No two numbers become the same.
pub(crate) fn mixed(bits: u64) -> u64 {
    let bits = (bits ^ 0x9e37_79b9_7f4a_7c15).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 32)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 29)
}

random_bits!(ClusterId);
random_bits!(StoreId);
random_bits!(DeploymentId);

impl DeploymentId {
    /// Whether both ids are known and differ.
    pub fn conflicts_with(self, other: Self) -> bool {
        !self.is_none() && !other.is_none() && self != other
    }
}

impl StoreId {
    /// The id of the store that gets a part of what this one has, with the entry `at`. Nobody will have drawn it, and everybody finds the same.
    pub(crate) fn split_off(self, at: LogId) -> Self {
        let [high, low] = self.0;
        let high = mixed(high ^ mixed(at.index));
        Self([high, mixed(low ^ mixed(at.term) ^ high)])
    }

    /// Another id for the same store: nobody will have drawn that one either.
    pub(crate) fn next(self) -> Self {
        Self::new(self.bits().wrapping_add(1))
    }
}

/// The cluster, store and group that a message is for. A node id is not enough: other clusters use the same ids, and a
/// wiped node keeps its id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Recipient {
    /// The cluster that the sender belongs to.
    pub cluster: ClusterId,
    /// The receiver's store, or [`StoreId::NONE`] if the sender's membership does not list it yet.
    pub store: StoreId,
    /// The group, where a [`Host`](crate::Host) has many. Otherwise 0.
    pub group: GroupId,
}

/// A node's response to an identity request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Introduction {
    /// Its store.
    pub store: StoreId,
    /// The cluster that it belongs to; [`ClusterId::NONE`] while it belongs to none.
    pub cluster: ClusterId,
    /// Whether it is bootstrapping a cluster.
    pub is_founding: bool,
}
