// This file is @generated from the rustdoc JSON of the release, and frozen.
use grpc::ByteCounts as _;
use grpc::CONNECTION_LIMIT_KEY as _;
const _: () = { const _: &str = grpc::CONNECTION_LIMIT_KEY; };
const _: () = { fn f(a: grpc::RefusedCalls) { if let grpc::RefusedCalls { last_of_peer: b, .. } = &a { let _: &Option<grpc::PeerError> = b; } } };
const _: () = { fn f(a: grpc::RefusedCalls) { if let grpc::RefusedCalls { last_recipient: b, .. } = &a { let _: &Option<String> = b; } } };
const _: () = { fn f(a: &grpc::ByteCounts) -> u64 { <grpc::ByteCounts>::received(a) } };
const _: () = { fn f(a: &grpc::ByteCounts) -> u64 { <grpc::ByteCounts>::sent(a) } };
const _: () = { fn f(a: grpc::ByteCounts) -> impl Clone + Debug + Default + Send + Sync + Unpin { a } };
const _: () = { fn f(a: grpc::Dialer, b: grpc::ByteCounts) -> grpc::Dialer { <grpc::Dialer>::with_byte_counts(a, b) } };
const _: () = { fn f(a: grpc::GrpcServer, b: fn(&str) -> bool) -> grpc::GrpcServer { <grpc::GrpcServer>::with_exempt_calls(a, b) } };
