//! Opens and monitors connections.
//!
//! Peer connections go to an `endpoint` through a `connector`, and those of the application's clients come
//! from `client_dialer`. Both use the TCP connector in `dns` by default. `keepalive` detects a dead
//! connection, inbound or outbound, and `guarded` closes it.

pub(crate) mod client_dialer;
pub(crate) mod connector;
pub(crate) mod dns;
pub(crate) mod endpoint;
pub(crate) mod guarded;
pub(crate) mod keepalive;
