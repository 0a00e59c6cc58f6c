//! A durable state machine for any serde type: implement [`State`], and call [`open`].
//!
#![doc = include_str!("../README.md")]
//!
//! # Failures
//!
//! | failure | result |
//! | --- | --- |
//! | The decoded state differs, as with a `serde(skip)` field, or is nested more than 16,384 levels deep | The snapshot fails, with the cause in the event `raft.snapshot.not_built`. The node keeps running, and its log grows |
//! | `apply` panics | [The node stops](openconsensus::guide::state_machine#when-apply-fails), and its readers return errors |
//! | The snapshot of a running node is corrupt or missing | It is not sent, and the node builds another when a peer needs one |
//! | The snapshot of a stopped node is corrupt or missing | The node replays its log if that has never been purged. Otherwise `open` fails: replace the node |
//! | This program would drop a field, or cannot decode the state | `open` fails with `UnsupportedFormat`, and changes no file |
//!
//! To read a backup of the state `S`, call `Backup::<Types<S>>::open_with_codec(path, MessagePackCodec)`.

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
mod standby;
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
