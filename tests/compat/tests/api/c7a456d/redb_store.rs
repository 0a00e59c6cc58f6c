// This file is @generated from the rustdoc JSON of the release, and frozen.
const _: () = { fn f<C: state::SendConfig>(a: &redb_store::RedbLog<C>, b: impl FnOnce(std::io::Error) + Send + 'static) { <redb_store::RedbLog<C>>::on_lost_files(a, b) } };
