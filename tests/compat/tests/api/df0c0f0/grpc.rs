// This file is @generated from the rustdoc JSON of the release, and frozen.
use grpc::Next as _;
use grpc::ON_BEHALF_OF_CLIENT_KEY as _;
use grpc::admin_dns_name as _;
use grpc::is_admin as _;
use grpc::with_tokio as _;
const _: () = { const _: &str = grpc::ON_BEHALF_OF_CLIENT_KEY; };
const _: () = { fn f(a: &str) -> Result<String, String> { grpc::admin_dns_name(a) } };
const _: () = { fn f(a: &tonic::codegen::http::Extensions) -> bool { grpc::is_admin(a) } };
const _: () = { fn f<T>(a: impl FnOnce() -> T) -> T { grpc::with_tokio::<T>(a) } };
const _: () = { fn f(a: &grpc::Next, b: tonic::codegen::http::Request<tonic::body::Body>) -> tonic::codegen::BoxFuture<tonic::codegen::http::Response<tonic::body::Body>, std::convert::Infallible> { <grpc::Next>::call(a, b) } };
const _: () = { fn f(a: &grpc::Services) -> impl Iterator<Item = &'static str> { send(<grpc::Services>::names(a)) } };
const _: () = { fn f(a: &grpc::Tls) -> bool { <grpc::Tls>::has_shared_node_identity(a) } };
const _: () = { fn f(a: grpc::GrpcServer, b: std::num::NonZeroU32) -> grpc::GrpcServer { <grpc::GrpcServer>::with_calls_per_connection_max(a, b) } };
const _: () = { fn f(a: grpc::Next) -> impl Clone + Debug + Send + Sync + Unpin + tonic::codegen::Service<tonic::codegen::http::Request<tonic::body::Body>, Response = tonic::codegen::http::Response<tonic::body::Body>, Error = std::convert::Infallible, Future = std::pin::Pin<Box<dyn Future<Output = Result<tonic::codegen::http::Response<tonic::body::Body>, std::convert::Infallible>> + Send>>> { a } };
const _: () = { fn f(a: grpc::Services, b: grpc::Services) -> grpc::Services { <grpc::Services>::merge(a, b) } };
const _: () = { fn f(a: grpc::Services, b: impl Fn(tonic::codegen::http::Request<tonic::body::Body>, grpc::Next) -> tonic::codegen::BoxFuture<tonic::codegen::http::Response<tonic::body::Body>, std::convert::Infallible> + Send + Sync + 'static) -> grpc::Services { <grpc::Services>::intercept(a, b) } };
const _: () = { fn f(a: grpc::Tls) -> grpc::Tls { <grpc::Tls>::with_shared_node_identity(a) } };
const _: () = { fn f<C: raft::TypeConfig, K: raft::EntryCodec<C>>(a: grpc::GrpcNetwork<C, K>) -> grpc::GrpcNetwork<C, K> { <grpc::GrpcNetwork<C, K>>::with_compression(a) } };
