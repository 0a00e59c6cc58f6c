//! The base types that every layer uses.
//!
//! Each module imports only those above it in this list.

pub(crate) mod prefetch;

mod collect;
mod hash;

mod ids;

mod log_time;

mod identity;

mod codec_error;

mod schema;

mod type_config;

mod membership;

mod session;

mod entry;
mod hard_state;

mod commands;

pub(crate) mod compare;

pub use codec_error::CodecError;
pub(crate) use collect::inserted;
pub use commands::{Commands, Condition};
pub use entry::{Entry, Payload};
pub use hard_state::HardState;
pub(crate) use hash::WordHash;
pub(crate) use identity::mixed;
pub use identity::{ClusterId, DeploymentId, HostIdentity, NodeIdentity, Recipient, StoreId};
pub use ids::{GroupId, Index, LogId, Term};
pub use log_time::{LogTime, Stamp};
pub(crate) use membership::FORMAT_3;
pub use membership::{
    Membership, MembershipAt, MembershipChange, MembershipFields, ZoneLoss, check_zone_name,
};
pub use schema::{Schema, SchemaMismatch};
pub use session::{SessionCommand, SessionId, SessionWrite};
pub use type_config::TypeConfig;
