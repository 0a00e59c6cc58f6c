//! The size of a membership, for byte limits.

use std::fmt::{self, Write};

use super::{Membership, TypeConfig};

/// A store id with its framing.
const STORE_BYTES: usize = 24;

/// The least that a member counts.
const MEMBER_BYTES_MIN: usize = 64;

impl<C: TypeConfig> Membership<C> {
    /// Counts the members with their addresses and zones, and the former members. An application states no
    /// size for its `Node`, so the length of the `Debug` text stands in for that.
    #[cold]
    pub(crate) fn size_bytes(&self) -> u64 {
        let (parts, id_bytes) = (&*self.parts, size_of::<C::NodeId>());
        let member_bytes = |(id, node): (&C::NodeId, &C::Node)| {
            let mut text = Length(0);
            // Only the application's `Debug` can fail, and what it has written still counts.
            let _ = write!(text, "{node:?}");
            let zone_bytes = self.zone(*id).map_or(0, |zone| id_bytes + zone.len());
            // The id is listed among the voters, the nodes and the stores.
            (3 * id_bytes + STORE_BYTES + text.0 + zone_bytes).max(MEMBER_BYTES_MIN)
        };
        let members: usize = parts.nodes.iter().map(member_bytes).sum();
        let former = parts.stores.len() - parts.members.iter().filter(|(_, store)| store.is_some()).count();
        (members + former * (id_bytes + STORE_BYTES) + parts.ancestors.len() * STORE_BYTES) as u64
    }
}

/// Counts the bytes of a text.
struct Length(usize);

impl Write for Length {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0 += text.len();
        Ok(())
    }
}
