//! `shards`: server, client and admin tool of a sharded key-value store.

use std::process::ExitCode;

/// Many threads fill the database's page cache. glibc keeps the evicted pages in an arena for each thread,
/// which adds up to several caches.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    shards::cli::main(openconsensus_service::cli::parse())
}
