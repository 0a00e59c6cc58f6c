// This file is @generated from the rustdoc JSON of the release, completed with the bounds that the recorder omits, and frozen.
const _: () = { fn f<Z: service::Program>(a: Z) -> impl Sized + 'static { a } };
const _: () = { fn f<Z: service::client::WriteProtocol>(a: Z) -> impl Sized + 'static { a } };
const _: () = { fn f<A: service::Application>(a: service::CommandOf<A>) -> <<A::Store as service::Store>::Types as raft::TypeConfig>::Command { a } };
const _: () = { fn f<A: service::Application>(a: service::ResponseOf<A>) -> <<A::Store as service::Store>::Types as raft::TypeConfig>::Response { a } };
const _: () = { fn f<P: service::Service>(a: service::node::Types<P>) -> <P::Store as service::Store>::Types { a } };
const _: () = { fn f<S: service::Store>(a: service::store::Opened<S>) -> (S::Log, S::StateMachine, S::Reader) { a } };
