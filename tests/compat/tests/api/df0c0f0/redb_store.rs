// This file is @generated from the rustdoc JSON of the release, and frozen.
use redb_store::StoresBuilder as _;
const _: () = { fn f(a: redb_store::StoresBuilder) -> redb_store::StoresBuilder<raft::PostcardCodec> { a } };
const _: () = { fn f(a: impl AsRef<std::path::Path>, b: &common::Identity) -> redb_store::StoresBuilder { <redb_store::StoresBuilder>::new(a, b) } };
const _: () = { fn f<C: state::SendConfig, A: redb_store::Application<C>>(a: &mut redb_store::RedbStateMachine<C, A>, b: raft::AppliedState<C>, c: Vec<([u8; 24], Vec<u8>)>, d: impl FnOnce(&redb_store::Transaction<'_>) -> Result<(), state::BoxError> + Send + 'static) -> impl Future<Output = std::io::Result<()>> + raft::MaybeSend { <redb_store::RedbStateMachine<C, A>>::import(a, b, c, d) } };
const _: () = { fn f<K, C: state::SendConfig, A: redb_store::Application<C>>(a: &redb_store::StoresBuilder<K>, b: A) -> Result<(redb_store::RedbLog<C>, redb_store::RedbStateMachine<C, A>), common::OpenError> where K: raft::EntryCodec<C> { <redb_store::StoresBuilder<K>>::open_in_redb::<C, A>(a, b) } };
const _: () = { fn f<K, C: state::SendConfig, A: redb_store::Application<C>>(a: &redb_store::StoresBuilder<K>, b: A) -> Result<redb_store::Stores<C, A, K>, common::OpenError> where K: raft::EntryCodec<C> { <redb_store::StoresBuilder<K>>::open::<C, A>(a, b) } };
const _: () = { fn f<K, L>(a: redb_store::StoresBuilder<K>, b: L) -> redb_store::StoresBuilder<L> { <redb_store::StoresBuilder<K>>::codec::<L>(a, b) } };
const _: () = { fn f<K>(a: redb_store::StoresBuilder<K>) -> impl Debug + Send + Sync { a } };
const _: () = { fn f<K>(a: redb_store::StoresBuilder<K>, b: redb_store::Options) -> redb_store::StoresBuilder<K> { <redb_store::StoresBuilder<K>>::options(a, b) } };
const _: () = { fn f<K>(a: redb_store::StoresBuilder<K>, b: wal::WalOptions) -> redb_store::StoresBuilder<K> { <redb_store::StoresBuilder<K>>::wal(a, b) } };
