// This file is @generated from the rustdoc JSON of the release, and frozen.
const _: () = { fn f<S, C: state::SendConfig>(a: snapshot_store::SnapshotStateMachine<S, C>) -> impl Send + Sync where S: Sync + Send { a } };
const _: () = { fn f<S, T>(a: &snapshot_store::StateReader<S>, b: impl FnOnce(&S, raft::LogId) -> T) -> std::io::Result<T> { <snapshot_store::StateReader<S>>::read_slowly::<T>(a, b) } };
const _: () = { fn f<S>(a: snapshot_store::StateReader<S>) -> impl Send + Sync where S: Sync + Send { a } };
