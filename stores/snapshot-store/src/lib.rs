//! A durable state machine for any serde type: implement [`State`], and call [`open`].
//!
#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod contents;
mod deep;
mod difference;
mod digest;
mod encoding;
mod format_file;
mod machine;
mod open;
mod options;
mod reader;
mod state;
mod store;

pub use encoding::check_round_trip;
pub use machine::SnapshotStateMachine;
pub use open::{Stores, open, open_with};
pub use openconsensus_store_common::{Identity, OpenError};
pub use openconsensus_store_state::{Backup, SendConfig};
pub use openconsensus_wal::WalOptions;
pub use options::Options;
pub use reader::StateReader;
pub use state::{State, Types};
