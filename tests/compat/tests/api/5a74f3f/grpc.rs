// This file is @generated from the rustdoc JSON of the release, and frozen.
const _: () = { fn f(a: grpc::proto::InstallSnapshotResponse) -> impl Clone + Copy + Debug + Default + Eq + From<raft::wire::InstallSnapshotResponse> + Hash + PartialEq + Send + Sync + Unpin + prost::Message { a } };
const _: () = { fn f(a: raft::wire::InstallSnapshotResponse) -> impl From<grpc::proto::InstallSnapshotResponse> { a } };
const _: () = { fn f<C: raft::TypeConfig, K: raft::EntryCodec<C>>(a: &raft::wire::InstallSnapshot<C>) -> Result<grpc::proto::SnapshotMeta, raft::CodecError> { <grpc::proto::SnapshotMeta>::new::<C, K>(a) } };
const _: () = { fn f<C: raft::TypeConfig, K: raft::EntryCodec<C>>(a: &raft::wire::Message<C>) -> Result<grpc::proto::RaftMessage, raft::CodecError> { <grpc::proto::RaftMessage>::new::<C, K>(a) } };
const _: () = { fn f<C: raft::TypeConfig, K: raft::EntryCodec<C>>(a: grpc::GrpcConfig, b: C::NodeId, c: K) -> Result<grpc::GrpcNetwork<C, K>, grpc::NewNetworkError> { <grpc::GrpcNetwork<C, K>>::with_codec(a, b, c) } };
const _: () = { fn f<C: raft::TypeConfig, K: raft::EntryCodec<C>>(a: grpc::proto::RaftMessage) -> Result<raft::wire::Message<C>, raft::CodecError> { <grpc::proto::RaftMessage>::into_message::<C, K>(a) } };
const _: () = { fn f<C: raft::TypeConfig, K: raft::EntryCodec<C>>(a: grpc::proto::SnapshotMeta) -> Result<raft::wire::InstallSnapshot<C>, raft::CodecError> { <grpc::proto::SnapshotMeta>::into_request::<C, K>(a) } };
