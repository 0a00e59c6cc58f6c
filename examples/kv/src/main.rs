//! The `kv` binary: server, client and admin tool of a replicated key-value store.

use std::process::ExitCode;

/// Requests are allocated on one thread and freed on another, which is slow with the allocator of glibc.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    kv::cli::main(openconsensus_service::cli::parse())
}
