// This file is @generated from the rustdoc JSON of the release, and frozen.
use common::sync_and_evict as _;
use common::sync_and_evict_file as _;
const _: () = { fn f(a: impl AsRef<std::path::Path>) -> std::io::Result<()> { common::sync_and_evict(a) } };
const _: () = { fn f(a: &std::fs::File, b: &std::path::Path) -> std::io::Result<()> { common::sync_and_evict_file(a, b) } };
const _: () = { struct Own<Z>(Z); impl<Z> common::worker::Work for Own<Z> where Self: Send + 'static { fn idle_after(self: &Self) -> Option<Duration> { any() } fn idle(self: &mut Self) -> std::io::Result<()> { any() } fn after_call(self: &mut Self) -> std::io::Result<()> { any() } fn on_failure(self: &mut Self, _: &std::io::Error) { any() } fn stop(self: &mut Self) { any() } } };
const _: () = { fn f<Z: common::worker::Work>(a: &mut Z, b: &std::io::Error) { <Z as common::worker::Work>::on_failure(a, b) } };
