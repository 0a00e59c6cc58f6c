//! `kv`, `lease` and `shards` as real processes, against the data and nodes of earlier releases.
//!
//! `.ci/run compat upgrade` builds the binaries and names them in `KV`, `LEASE`, `SHARDS` and `RELEASED_KV`.

mod data;
mod program;
mod rolling;
