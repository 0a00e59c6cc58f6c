//! A frozen consumer of the released API. It is type-checked and never run.
//!
//! Each included line uses one public item as the release declared it: it calls a function with the declared types, constructs
//! or exhaustively matches a type, implements a trait, or relies on a trait implementation. A line that stops compiling is a
//! breaking change: fix the library, not the line.

#![allow(warnings, clippy::all, clippy::use_self, reason = "generated code that uses deprecated items")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use openconsensus as raft;
use openconsensus_fjall as fjall_store;
use openconsensus_memstore as memstore;
use openconsensus_migrate as migrate;
use openconsensus_network_grpc as grpc;
use openconsensus_redb as redb_store;
use openconsensus_service as service;
use openconsensus_snapshot_store as snapshot_store;
use openconsensus_store_common as common;
use openconsensus_store_state as state;
use openconsensus_tests as harness;
use openconsensus_wal as wal;

/// An expression of any type.
const fn any<T>() -> T {
    panic!("this program is never run")
}

/// Requires a future to be `Send`.
fn send<F: Send>(future: F) -> F {
    future
}

include!("ab677ea/common.rs");
include!("ab677ea/grpc.rs");
include!("ab677ea/harness.rs");
include!("ab677ea/memstore.rs");
include!("ab677ea/raft.rs");
include!("ab677ea/redb_store.rs");
include!("ab677ea/wal.rs");

// Only the lines that differ from those of ab677ea and do not conflict with them.
include!("e46b31e.rs");

// Only the lines that ab677ea lacks.
include!("6790a9c/common.rs");
include!("6790a9c/fjall_store.rs");
include!("6790a9c/grpc.rs");
include!("6790a9c/harness.rs");
include!("6790a9c/memstore.rs");
include!("6790a9c/migrate.rs");
include!("6790a9c/raft.rs");
include!("6790a9c/redb_store.rs");
include!("6790a9c/snapshot_store.rs");
include!("6790a9c/state.rs");
include!("6790a9c/wal.rs");

// Only the lines that the releases above lack.
include!("df0c0f0/bounds.rs");
include!("df0c0f0/common.rs");
include!("df0c0f0/fjall_store.rs");
include!("df0c0f0/grpc.rs");
include!("df0c0f0/harness.rs");
include!("df0c0f0/memstore.rs");
include!("df0c0f0/raft.rs");
include!("df0c0f0/redb_store.rs");
include!("df0c0f0/service.rs");
include!("df0c0f0/snapshot_store.rs");
include!("df0c0f0/state.rs");
include!("df0c0f0/wal.rs");

// Only the lines that the releases above lack.
include!("c7a456d/common.rs");
include!("c7a456d/grpc.rs");
include!("c7a456d/harness.rs");
include!("c7a456d/raft.rs");
include!("c7a456d/redb_store.rs");
include!("c7a456d/service.rs");
include!("c7a456d/snapshot_store.rs");
include!("c7a456d/state.rs");
include!("c7a456d/wal.rs");

// Only the lines that the releases above lack.
include!("4aa9991/harness.rs");
include!("4aa9991/raft.rs");
include!("4aa9991/service.rs");
include!("4aa9991/state.rs");

// Only the lines that the releases above lack.
include!("5a74f3f/grpc.rs");
include!("5a74f3f/harness.rs");
include!("5a74f3f/raft.rs");
include!("5a74f3f/redb_store.rs");
include!("5a74f3f/service.rs");
include!("5a74f3f/state.rs");

// Only the lines that the releases above lack.
include!("d9c9af3/harness.rs");
include!("d9c9af3/raft.rs");
include!("d9c9af3/service.rs");
include!("d9c9af3/state.rs");

// Only the lines that the releases above lack.
include!("207718a/common.rs");
include!("207718a/harness.rs");
include!("207718a/raft.rs");
include!("207718a/service.rs");
include!("207718a/state.rs");
