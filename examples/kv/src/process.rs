//! Child processes, from the process harness, and the directory for their files.

pub use openconsensus_harness::{Process, free_addresses, tail};
pub use openconsensus_service::process::data_dir::claim_empty as claim_empty_folder;
