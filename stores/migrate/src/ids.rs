//! The ids that format 1 lacks.

use std::fmt::Display;
use std::hash::{BuildHasher, RandomState};

use openconsensus::{ClusterId, StoreId};

/// The store id that a migration gives `node`: the 128-bit FNV-1a hash of the displayed node id and the
/// cluster id.
///
/// Every member computes it for every other member, possibly with another release of this crate, so it never
/// changes.
pub fn store_id(cluster: ClusterId, node: impl Display) -> StoreId {
    const OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = (1 << 88) + 0x13b;
    let bytes = node.to_string().into_bytes().into_iter().chain(cluster.bits().to_le_bytes());
    StoreId::new(bytes.fold(OFFSET_BASIS, |hash, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME)))
}

pub(crate) fn random_cluster_id() -> ClusterId {
    // The operating system seeds the hasher with 128 bits.
    let random = RandomState::new();
    ClusterId::new(u128::from(random.hash_one(0)) << 64 | u128::from(random.hash_one(1)))
}
