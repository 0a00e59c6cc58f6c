// This file is @generated from the rustdoc JSON of the release, and frozen.
const _: () = { fn f(a: &state::snapshot::Folder) -> std::io::Result<()> { <state::snapshot::Folder>::remove(a) } };
const _: () = { fn f(a: &str) -> bool { <state::snapshot::Folder>::is_own_file(a) } };
