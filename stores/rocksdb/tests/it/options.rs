//! Each option works, or `open` rejects it by name.

use std::io::ErrorKind::InvalidInput;

use rocksdb::compaction_filter::{CompactionFilter, Decision};
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};
use rocksdb::{
    BlockBasedIndexType, DBCompactionStyle, DBCompressionType, DBPath, InfoLogger, LogLevel, MemtableFactory,
    SliceTransform, WriteBufferManager,
};

use crate::*;

type Change = fn(&mut Options);

fn parsed(options: &mut Options, text: &str) {
    *options = options.get_options_from_string(text).unwrap();
}

/// Writes, flushes, compacts, copies and restarts, on a real disk, because `tmpfs` may have no direct I/O.
fn assert_works(name: &str, app: &App) {
    println!("{name}");
    let [leader_dir, follower_dir] = [(); 2].map(|()| TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap());
    let (_dir, mut plain) = App::default().filled([]);
    let mut leader = app.open(&leader_dir).unwrap();
    let mut follower = app.open(&follower_dir).unwrap();
    let commands =
        || rows(40, 100).chain([Command::Unmark("1".into(), "3".into()), Command::Scan("3".into())]);
    for _ in 0..2 {
        assert_eq!(apply(&mut leader, commands()).unwrap(), apply(&mut plain, commands()).unwrap());
        flush(&mut leader).unwrap();
    }
    leader.reader().compact_range("marks", None, None).unwrap();
    block_on(follower.install_snapshot(snapshot(&mut leader).unwrap())).unwrap();
    assert_eq!(apply(&mut follower, commands()).unwrap(), apply(&mut plain, commands()).unwrap());
    flush(&mut follower).unwrap();
    drop(follower);
    let mut follower = app.open(&follower_dir).unwrap();
    assert_eq!(contents(&follower.reader()).unwrap(), contents(&plain.reader()).unwrap());
    assert_eq!(block_on(follower.state_digest()).unwrap(), block_on(plain.state_digest()).unwrap());
}

#[test]
fn the_options_that_applications_set_work() {
    let changes: [(&str, Change); 14] = [
        ("shared caches", |options| {
            let cache = Cache::new_lru_cache(4 << 20);
            options.set_row_cache(&cache);
            options.set_blob_cache(&cache);
            let manager = WriteBufferManager::new_write_buffer_manager_with_cache(2 << 20, true, cache);
            options.set_write_buffer_manager(&manager);
        }),
        ("blobs", |options| {
            options.set_enable_blob_files(true);
            options.set_enable_blob_gc(true);
            options.set_blob_gc_age_cutoff(1.0);
        }),
        ("time to live", |options| {
            options.set_ttl(1);
            options.set_periodic_compaction_seconds(1);
        }),
        ("direct I/O", |options| {
            options.set_use_direct_reads(true);
            options.set_use_direct_io_for_flush_and_compaction(true);
        }),
        ("memory maps", |options| {
            options.set_allow_mmap_reads(true);
            options.set_allow_mmap_writes(true);
        }),
        ("RocksDB's WAL", |options| {
            options.set_recycle_log_file_num(4);
            options.set_manual_wal_flush(true);
            options.set_wal_compression_type(DBCompressionType::Zstd);
            options.set_track_and_verify_wals_in_manifest(true);
            options.set_max_total_wal_size(1);
        }),
        ("an archive of the WAL", |options| options.set_wal_ttl_seconds(60)),
        ("universal compaction", |options| {
            options.optimize_universal_style_compaction(1 << 20);
            options.set_allow_ingest_behind(true);
        }),
        ("bulk load", Options::prepare_for_bulk_load),
        ("point lookups", |options| options.optimize_for_point_lookup(8)),
        ("hashed prefixes", |options| {
            let mut tables = BlockBasedOptions::default();
            tables.set_index_type(BlockBasedIndexType::HashSearch);
            tables.set_bloom_filter(10.0, false);
            tables.set_whole_key_filtering(false);
            options.set_block_based_table_factory(&tables);
            options.set_prefix_extractor(SliceTransform::create_fixed_prefix(1));
            options.set_memtable_factory(MemtableFactory::HashLinkList { bucket_count: 100 });
            options.set_allow_concurrent_memtable_write(false);
        }),
        ("the write path", |options| {
            options.set_enable_pipelined_write(true);
            options.set_max_successive_merges(1);
            options.set_max_write_buffer_number(4);
            options.set_min_write_buffer_number_to_merge(3);
            options.set_max_write_buffer_size_to_maintain(-1);
        }),
        ("monitoring", |options| {
            options.enable_statistics();
            options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Debug, |_, _| ()));
        }),
        ("options from a string", |options| {
            parsed(
                options,
                "persist_stats_to_disk=true;best_efforts_recovery=true;avoid_flush_during_shutdown=true",
            );
        }),
    ];
    for (name, change) in changes {
        assert_works(name, &App::with(change));
    }
}

struct Expiry;

impl CompactionFilter for Expiry {
    fn filter(&mut self, _: u32, _: &[u8], _: &[u8]) -> Decision {
        Decision::Remove
    }

    fn name(&self) -> &std::ffi::CStr {
        c"expiry"
    }
}

impl CompactionFilterFactory for Expiry {
    type Filter = Self;

    fn create(&mut self, _: CompactionFilterContext) -> Self {
        Self
    }

    fn name(&self) -> &std::ffi::CStr {
        c"expiry"
    }
}

#[test]
fn an_option_that_cannot_be_replicated_is_rejected_by_name() {
    let changes: [(&str, Change); 6] = [
        ("`compaction_filter`", |options| {
            options.set_compaction_filter("expiry", |_: u32, _: &[u8], _: &[u8]| Decision::Remove)
        }),
        ("`compaction_filter_factory`", |options| options.set_compaction_filter_factory(Expiry)),
        ("FIFO", |options| options.set_compaction_style(DBCompactionStyle::Fifo)),
        ("`table_factory`", |options| {
            options.set_cuckoo_table_factory(&rocksdb::CuckooTableOptions::default())
        }),
        ("`cf_paths`", |options| options.set_cf_paths(&[DBPath::new(temp(), 1 << 30).unwrap()])),
        ("timestamps", |options| {
            let without = |left: &[u8], _, right: &[u8], _| left.cmp(right);
            options.set_comparator_with_ts(
                "dated",
                8,
                Box::new(<[u8]>::cmp),
                Box::new(<[u8]>::cmp),
                Box::new(without),
            );
        }),
    ];
    let dir = App::default().filled([put("a", "1")]).0;
    let before = openconsensus_tests::directory::read(dir.path(), &[]).unwrap();
    for (name, change) in changes {
        assert_fails(App::with(change).open(&dir), InvalidInput, name);
        assert!(openconsensus_tests::directory::read(dir.path(), &[]).unwrap() == before);
    }
}

#[test]
fn a_family_opens_without_its_paths_once_its_tables_are_moved() {
    let cold = temp();
    let dir = App::default().filled([]).0;
    let database = first_database(&dir);
    let options = App::with(|options| options.set_cf_paths(&[DBPath::new(&cold, 1 << 40).unwrap()])).options;
    let families = [("marks", options), ("openconsensus", Options::default())];
    let db = openconsensus_rocksdb::Db::open_cf_with_opts(&Options::default(), &database, families).unwrap();
    let marks = db.cf_handle("marks").unwrap();
    db.merge_cf(marks, "a", "+").and_then(|()| db.flush_cf(marks)).unwrap();
    drop(db);
    assert_fails(App::default().open(&dir), ErrorKind::InvalidData, ".sst");
    for table in files(&cold, ".sst") {
        fs::rename(&table, database.join(table.file_name().unwrap())).unwrap();
    }
    assert_eq!(contents(&App::default().open(&dir).unwrap().reader()).unwrap(), "a=+ ");
}

#[test]
fn the_applications_callbacks_get_only_its_own_keys() {
    let number = |key: &[u8]| str::from_utf8(key).unwrap().parse::<u64>().unwrap();
    let app = App::with(|options| {
        options.set_comparator("numeric", Box::new(move |left, right| number(left).cmp(&number(right))));
    });
    let (_dir, mut machine) = app.filled([put(10, ""), put(9, "")]);
    snapshot(&mut machine).unwrap();
    assert_eq!(apply(&mut machine, [put(100, ""), Command::List]).unwrap()[1], "9=+ 10=+ 100=+ ");
}

#[test]
fn flushed_memtables_do_not_count_against_a_write_buffer_manager() {
    let manager = WriteBufferManager::new_write_buffer_manager(64 << 20, true);
    let (_dir, mut machine) =
        App::with(|options| options.set_write_buffer_manager(&manager)).filled(rows(40, 100_000));
    assert!(4_000_000 < manager.get_usage());
    flush(&mut machine).unwrap();
    eventually_blocking("the memtables to be freed", || at_most(100_000, manager.get_usage()));
}
