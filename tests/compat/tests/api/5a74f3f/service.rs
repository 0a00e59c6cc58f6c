// This file is @generated from the rustdoc JSON of the release, and frozen.
const _: () = { fn f<P: service::Service>(a: service::NodeBuilder<P>) -> service::NodeBuilder<P> { <service::NodeBuilder<P>>::no_slow_leader_transfer(a) } };
const _: () = { fn f<P: service::Service>(a: service::NodeBuilder<P>, b: impl IntoIterator<Item = (impl Into<String>, u32)>) -> service::NodeBuilder<P> { <service::NodeBuilder<P>>::election_priority(a, b) } };
