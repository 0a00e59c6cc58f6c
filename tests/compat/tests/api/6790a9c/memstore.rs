// This file is @generated from the rustdoc JSON of the release, and frozen.
use memstore::kv as _;
use memstore::kv::Command as _;
use memstore::kv::Kv as _;
use memstore::kv::KvMap as _;
use memstore::kv::Response as _;
use memstore::kv::TOLD_BYTES_MAX as _;
use memstore::kv::apply_command as _;
const _: () = { const _: usize = memstore::kv::TOLD_BYTES_MAX; };
