//! Tests of the durable stores through their public interface.

mod codecs;
mod compact;
mod conformance;
mod corruption;
mod disk;
mod flushes;
mod free_space;
mod garbage;
mod groups;
mod helpers;
mod identity;
mod known_bugs;
mod kv;
mod layout;
mod log_contract;
mod log_crash;
mod log_full_disk;
mod open;
mod owners;
mod rollback;
mod snapshot_corruption;
mod snapshots;
mod state_machine;
mod state_machine_full_disk;
mod survivor;
