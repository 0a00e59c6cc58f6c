// This file is @generated from the rustdoc JSON of the release, and frozen.
use memstore::MemWitnessStorage as _;
const _: () = { fn f<C: Clone + raft::TypeConfig>(a: memstore::MemWitnessStorage<C>) -> impl Clone { a } };
const _: () = { fn f<C: Debug + raft::TypeConfig>(a: memstore::MemWitnessStorage<C>) -> impl Debug { a } };
const _: () = { fn f<C: Default + raft::TypeConfig>(a: memstore::MemWitnessStorage<C>) -> impl Default { a } };
const _: () = { fn f<C: raft::TypeConfig>(a: memstore::MemWitnessStorage<C>) -> impl Send + Sync + raft::WitnessStorage<C> { a } };
