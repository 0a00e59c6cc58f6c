//! The fuzz targets, as ordinary functions that stable Rust can run too.
//!
//! Each accepts any bytes, and panics if it finds a bug. `fuzz/` passes them to libFuzzer. The tests of this
//! crate run them on the corpus and on random inputs.
//!
//! - [`engine`] reads the bytes as events for a cluster, or as arbitrary messages for one engine.
//! - [`grpc_decode`] reads them as wire messages.
//! - [`byte_form()`] reads them as the library's types in their byte form.
//! - [`open_store`] reads them as the corruption of a stored file.
//!
//! To fuzz, use nightly Rust and cargo-fuzz:
//!
//! ```sh
//! cd tests/tools/fuzzing/fuzz
//! mkdir -p found/engine
//! cargo +nightly fuzz run engine found/engine corpus/engine -- -max_total_time=240
//! ```
//!
//! Inputs with new coverage go to `found/`, which git ignores, and failing ones to `artifacts/engine/`.
//! `cargo +nightly fuzz tmin engine <file>` minimizes a failing input. `open_store` needs
//! `ASAN_OPTIONS=detect_leaks=0`: if redb panics while it drops a corrupt database, Rust leaks the value that
//! was being returned.
//!
//! The corpus has only the few dozen inputs with the most coverage, so that the tests stay fast.
//! `cargo +nightly fuzz cmin engine found/engine` removes the inputs without unique coverage, but still
//! leaves too many to check in.

#![forbid(unsafe_code)]

mod byte_form;
mod bytes_in;
mod cluster;
mod engine;
mod grpc;
mod lone;
mod store;

pub use byte_form::byte_form;
pub use engine::engine;
pub use grpc::grpc_decode;
pub use store::open_store;
