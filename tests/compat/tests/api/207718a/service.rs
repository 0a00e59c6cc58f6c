// This file is @generated from the rustdoc JSON of the release, and frozen.
use service::outgrow::ToFjall as _;
use service::store::Fjall as _;
const _: () = { struct Own<Z>(Z); impl<Z> service::outgrow::ToFjall for Own<Z> where Self: snapshot_store::State { fn fill(self: &Self, _: &mut fjall_store::Transaction<'_>) -> Result<(), state::BoxError> { any() } } };
const _: () = { fn f<Z: service::outgrow::ToFjall>(a: Z) -> impl snapshot_store::State { a } };
const _: () = { fn f<Z: service::outgrow::ToFjall>(a: &Z, b: &mut fjall_store::Transaction<'_>) -> Result<(), state::BoxError> { <Z as service::outgrow::ToFjall>::fill(a, b) } };
const _: () = { fn f<C>(a: service::store::Fjall<C>) -> service::store::Fjall<C, C> { a } };
const _: () = { fn f<C, A>(a: A, b: fjall_store::Options) -> service::store::Fjall<C, A> { <service::store::Fjall<C, A>>::new(a, b) } };
const _: () = { fn f<C, A>(a: service::store::Fjall<C, A>) -> impl Send where A: Send { a } };
const _: () = { fn f<C, A>(a: service::store::Fjall<C, A>) -> impl Sync where A: Sync { a } };
const _: () = { fn f<C: Debug, A: Debug>(a: service::store::Fjall<C, A>) -> impl Debug { a } };
const _: () = { fn f<C: Default, A: Default>(a: service::store::Fjall<C, A>) -> impl Default { a } };
const _: () = { fn f<C: service::NodeTypes + state::StoredConfig, A: fjall_store::Application<C> + Clone + Sync>(a: service::store::Fjall<C, A>) -> impl service::Store<Types = C, Codec = raft::MessagePackCodec, Log = wal::WalLog<C, raft::MessagePackCodec>, StateMachine = fjall_store::FjallStateMachine<C, A>, Reader = fjall_store::StateReader<C>> + service::store::Queryable<View = fjall_store::StateView<C>> { a } };
