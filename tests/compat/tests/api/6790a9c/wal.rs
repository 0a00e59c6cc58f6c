// This file is @generated from the rustdoc JSON of the release, and frozen.
use wal::SegmentHeader as _;
use wal::WalOptions as _;
use wal::disk as _;
use wal::disk::Disk as _;
use wal::disk::DiskFile as _;
use wal::inspect as _;
use wal::inspect::Content as _;
use wal::inspect::Item as _;
use wal::inspect::exists as _;
use wal::inspect::verify as _;
use wal::inspect::verify_decodable as _;
use wal::inspect::verify_owned as _;
use wal::inspect::walk as _;
const _: () = { fn f<'a>() { let _: &[wal::inspect::Content<'a>] = &[wal::inspect::Content::Begin { previous_end: any::<u64>(), groups: any::<Vec<wal::inspect::GroupContent>>() }, wal::inspect::Content::HardState { term: any::<raft::Term>(), vote: any::<Option<Vec<u8>>>(), commit: any::<raft::Index>(), store: any::<raft::StoreId>() }, wal::inspect::Content::Entries { first: any::<raft::LogId>(), last: any::<raft::LogId>(), commit: any::<raft::Index>(), is_moved: any::<bool>(), memberships: any::<Vec<raft::Index>>(), records: any::<&'a [u8]>() }, wal::inspect::Content::Truncate { from: any::<raft::Index>() }, wal::inspect::Content::Purge { upto: any::<raft::LogId>() }, wal::inspect::Content::Fill, wal::inspect::Content::Idle, wal::inspect::Content::Closed, wal::inspect::Content::Removed, wal::inspect::Content::Opened]; } };
const _: () = { fn f<C: raft::TypeConfig, K: raft::EntryCodec<C>>(a: &impl wal::disk::Disk) -> Result<Option<wal::inspect::Verified>, common::OpenError> { wal::inspect::verify_decodable::<C, K>(a) } };
const _: () = { fn f<C: raft::TypeConfig, K: raft::EntryCodec<C>>(a: &wal::HostLog<C, K>, b: u64) -> bool { <wal::HostLog<C, K>>::contains(a, b) } };
const _: () = { fn f<C: raft::TypeConfig, K: raft::EntryCodec<C>>(a: impl AsRef<std::path::Path>, b: &common::Identity, c: &wal::WalOptions, d: impl FnOnce(&BTreeMap<u64, raft::LogState<C>>) -> Result<(), common::OpenError>) -> Result<wal::HostLog<C, K>, common::OpenError> { <wal::HostLog<C, K>>::open_checked(a, b, c, d) } };
const _: () = { fn f<C: raft::TypeConfig, K: raft::EntryCodec<C>>(a: impl AsRef<std::path::Path>, b: &common::Identity, c: &wal::WalOptions, d: impl FnOnce(&raft::LogState<C>) -> Result<(), common::OpenError>) -> Result<wal::WalLog<C, K>, common::OpenError> { <wal::WalLog<C, K>>::open_checked(a, b, c, d) } };
