//! The bits of the messages that travel as another [`Body`], for the simulators and models.
//!
//! The core keeps their encoding private, in `message/signal.rs`. This is the tests' only copy. Released nodes
//! send these bits, so they cannot change.

use openconsensus::{Body, HealthFault, TypeConfig};

const TOP: u64 = 1 << 63;
const SPEED: u64 = 0b11 << 62;
const SPEED_REQUEST: u64 = u64::MAX - 1;
const RETAINED_BITS: u64 = ((1 << 22) - 1) << 40;
const FAULT_BITS: u64 = 0xFF << 32;

/// The report of a healthy node that has applied nothing.
pub fn healthy_report<C: TypeConfig>() -> Body<C> {
    Body::ReadResponse { read: TOP, index: 0 }
}

/// Makes a voter's claim look like an operator's request, as it does to a leader without support for priorities.
pub fn unmark_claim<C: TypeConfig>(body: &mut Body<C>) {
    if let Body::TransferRequest { transfer, .. } = body {
        *transfer &= !TOP;
    }
}

/// Whether a voter claims leadership by priority. An invited voter names no target.
pub(crate) fn is_priority_claim<C: TypeConfig>(body: &Body<C>) -> bool {
    matches!(body, Body::TransferRequest { transfer: TOP.., target: Some(_) })
}

/// Whether `body` is a notice of a leadership transfer, or its acknowledgement.
pub(crate) fn is_transfer_notice<C: TypeConfig>(body: &Body<C>) -> bool {
    matches!(body, Body::TransferResponse { transfer: 0, .. })
}

/// Whether `body` requests or reports the speed of a node's stores.
pub(crate) fn is_about_speed<C: TypeConfig>(body: &Body<C>) -> bool {
    matches!(body, Body::ReadResponse { read: SPEED..=SPEED_REQUEST, .. })
}

/// Removes from a health report what release 0.1.3 lacks: the retained entries, and a full disk.
pub(crate) fn downgrade_report<C: TypeConfig>(body: &mut Body<C>) {
    if let Some(health) = body.health_report()
        && let Body::ReadResponse { read, .. } = body
    {
        *read &= !RETAINED_BITS;
        if health.fault == Some(HealthFault::DiskFull) {
            *read &= !FAULT_BITS;
        }
    }
}
