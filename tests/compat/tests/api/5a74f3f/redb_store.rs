// This file is @generated from the rustdoc JSON of the release, and frozen.
const _: () = { fn f<K>(a: impl AsRef<std::path::Path>, b: &common::Identity, c: K) -> redb_store::StoresBuilder<K> { <redb_store::StoresBuilder<K>>::with_codec(a, b, c) } };
