// This file is @generated from the rustdoc JSON of the release, and frozen.
use state::protocol::remove_current as _;
const _: () = { fn f<C: state::SendConfig, B: state::protocol::Backend<C>>(a: &mut B, b: impl FnOnce(&mut B) -> Result<(), state::protocol::Failure>) -> Result<(), state::protocol::Failure> { state::protocol::remove_current::<C, B>(a, b) } };
const _: () = { fn f<B: common::worker::Work, R: Send + 'static>(a: &state::thread::StateThread<B>, b: impl FnOnce(&mut B) -> Result<R, state::protocol::Failure> + Send + 'static) -> raft::BoxFuture<'static, std::io::Result<R>> { <state::thread::StateThread<B>>::run::<R>(a, b) } };
