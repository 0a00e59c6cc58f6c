// This file is @generated from the rustdoc JSON of the release, and frozen.
use common::files::create_subdir as _;
use common::files::sync_dir as _;
use common::files::sync_path as _;
use common::files::sync_tree as _;
const _: () = { fn f(a: &std::path::Path) -> Result<(), common::OpenError> { common::files::create_subdir(a) } };
const _: () = { fn f(a: &std::path::Path) -> std::io::Result<()> { common::files::sync_dir(a) } };
const _: () = { fn f(a: &std::path::Path) -> std::io::Result<()> { common::files::sync_path(a) } };
const _: () = { fn f(a: &std::path::Path) -> std::io::Result<()> { common::files::sync_tree(a) } };
