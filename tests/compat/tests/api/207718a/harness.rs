// This file is @generated from the rustdoc JSON of the release, and frozen.
use harness::conformance::address_to_bind as _;
use harness::conformance::unused_address as _;
const _: () = { fn f(a: Option<&String>) -> String { harness::conformance::address_to_bind(a) } };
const _: () = { fn f() -> String { harness::conformance::unused_address() } };
