//! The sending side. A message passes through these modules in order:
//!
//! 1. `routes` selects the `peer` state for the recipient's address.
//! 2. The message waits in the `queue` of one of the two lanes: urgent or bulk.
//! 3. The `lane` task keeps a call open, and reconnects with backoff. `reporter` tells the node about
//!    failures.
//! 4. `frames` packs queued messages into the requests of that call.
//!
//! `snapshot` sends each snapshot over a separate connection.

pub(crate) mod frames;
pub(crate) mod lane;
pub(crate) mod peer;
pub(crate) mod queue;
pub(crate) mod reporter;
pub(crate) mod routes;
pub(crate) mod snapshot;
