//! Which writes a node accepts when its disk is nearly full.

use openconsensus_store_common::reserve::{Reserve, Room};

use super::failures::refused;
use crate::proto::Failure;

/// Admits a write if the disk has space, or if it is nearly full and the write `only_deletes`.
///
/// # Errors
///
/// `REFUSED`, with the remedy.
pub fn ensure_disk_space(reserve: &Reserve, only_deletes: impl FnOnce() -> bool) -> Result<(), Failure> {
    let is_admitted = match reserve.room() {
        Room::Enough => true,
        Room::Low => only_deletes(),
        Room::Out => false,
    };
    is_admitted.ok_or_else(|| refused(reserve))
}
