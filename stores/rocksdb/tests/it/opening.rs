//! Directories and databases that do not fit the program.

use std::io::ErrorKind::{InvalidData, InvalidInput, ResourceBusy, Unsupported};

use openconsensus::{PostcardCodec, RaftLogStorage};
use openconsensus_rocksdb::{Db, import_database, open};
use openconsensus_tests::directory;

use crate::*;

/// A closed node whose log is purged up to its state.
fn used(id: u64) -> TempDir {
    let dir = temp();
    let (mut log, mut machine) = open(&dir, &identity(id), App::default()).unwrap();
    apply(&mut machine, rows(5, 5)).unwrap();
    block_on(log.load()).unwrap();
    block_on(log.purge(LogId::new(1, 5))).unwrap();
    dir
}

fn declaring(families: &'static [&'static str]) -> App {
    App { families, ..App::default() }
}

#[track_caller]
fn assert_rejected(dir: &TempDir, app: App, kind: ErrorKind, text: &str) {
    let before = directory::read(dir.path(), &[]).unwrap();
    assert_fails(open(dir, &identity(1), app).map(drop), kind, text);
    assert!(directory::read(dir.path(), &[]).unwrap() == before);
}

#[test]
fn another_nodes_directory_state_or_log_is_rejected() {
    assert_rejected(&used(2), App::default(), InvalidInput, "belongs to node 2");
    for part in ["state.rocksdb", "log"] {
        let dir = used(1);
        fs::remove_dir_all(dir.path().join(part)).unwrap();
        assert_rejected(&dir, App::default(), InvalidData, "is missing");
        fs::rename(used(2).path().join(part), dir.path().join(part)).unwrap();
        assert_rejected(&dir, App::default(), InvalidInput, "belongs to node 2");
    }
    let dir = used(1);
    fs::remove_file(dir.path().join("state.rocksdb/owner")).unwrap();
    assert_rejected(&dir, App::default(), InvalidData, "`owner` is missing");
}

#[test]
fn a_directory_in_use_or_of_another_codec_or_store_is_rejected() {
    let (dir, machine) = App::default().filled(rows(2, 2));
    assert_fails(App::default().open(&dir), ResourceBusy, "in use");
    drop(machine);
    assert_fails(Machine::open(&dir, &identity(1), App::default(), PostcardCodec), Unsupported, "postcard");
    assert_fails(
        openconsensus_store_state::StoreKind::Fjall.check_directory(dir.path()),
        InvalidInput,
        "openconsensus-rocksdb",
    );
    fs::write(dir.path().join("state.redb"), "").unwrap();
    assert_rejected(&dir, App::default(), InvalidInput, "openconsensus-redb");
}

#[test]
fn a_truncated_manifest_costs_no_table() {
    let dir = used(1);
    let manifest = fs::File::options().write(true).open(&files(first_database(&dir), "MANIFEST")[0]).unwrap();
    manifest.set_len(manifest.metadata().unwrap().len() - 200).unwrap();
    assert_rejected(&dir, App::default(), InvalidData, "the log is purged up to");
}

#[test]
fn a_family_that_the_program_or_the_database_lacks_is_named() {
    assert_rejected(&used(1), declaring(&[]), Unsupported, "\"marks\" has rows");
    assert_rejected(&used(1), declaring(&["openconsensus"]), InvalidInput, "reserved");
    let names = ["marks", "openconsensus"];
    for name in names {
        let dir = used(1);
        let families = names.map(|name| (name, App::default().options));
        Db::open_cf_with_opts(&Options::default(), first_database(&dir), families)
            .unwrap()
            .drop_cf(name)
            .unwrap();
        assert_rejected(&dir, App::default(), InvalidData, &format!("{name:?} is missing"));
    }
    let (_dir, mut leader) = App::default().filled(rows(2, 2));
    let dir = temp();
    let mut older = declaring(&[]).open(&dir).unwrap();
    let snapshot = snapshot(&mut leader).unwrap();
    assert_fails(block_on(older.install_snapshot(snapshot)), Unsupported, "\"marks\" has rows");
    assert_eq!(block_on(older.applied_state()).unwrap().last_applied, LogId::ZERO);
    assert_fails(apply(&mut older, rows(1, 1)), ErrorKind::Other, "does not declare \"marks\"");
}

#[test]
fn an_empty_new_family_allows_snapshots_in_both_directions_and_a_rollback() {
    let (_dir, mut older) = App::default().filled([put("a", "1")]);
    let (dir, mut newer) = declaring(&["marks", "new"]).filled([]);
    let from_older = snapshot(&mut older).unwrap();
    block_on(newer.install_snapshot(from_older)).unwrap();
    newer.reader().read(|db| Ok(db.get_cf(db.cf("new")?, "a")?)).unwrap();
    let from_newer = snapshot(&mut newer).unwrap();
    block_on(older.install_snapshot(from_newer)).unwrap();
    drop(newer);
    assert_eq!(contents(&App::default().open(&dir).unwrap().reader()).unwrap(), "a=1 a=+ ");
}

#[test]
fn an_import_needs_a_closed_database_and_a_new_directory() {
    let [existing, dir] = [temp(), temp()];
    let app = App::with(|options| options.create_if_missing(true));
    assert_fails(import_database(&existing, &dir, &app), InvalidData, "CURRENT");
    let mut db = Db::open(&app.options, &existing).unwrap();
    db.create_cf("marks", &app.options).unwrap();
    assert_fails(import_database(&existing, &dir, &app), ErrorKind::Other, "LOCK");
    drop(db);
    assert_rejected(&existing, app.clone(), InvalidInput, "import_database");
    assert_fails(import_database(&existing, &dir, &declaring(&[])), InvalidInput, "\"marks\"");
    import_database(&existing, &dir, &app).unwrap();
    assert_fails(import_database(&existing, &dir, &app), ErrorKind::AlreadyExists, "new directory");
}

#[test]
fn the_first_format_opens() {
    let dir = temp();
    directory::copy(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/golden/1")), dir.path(), &[]).unwrap();
    let mut machine = App::default().open(&dir).unwrap();
    assert_eq!(contents(&machine.reader()).unwrap(), "a=1 a=+ ");
    assert!(!block_on(machine.applied_state()).unwrap().membership.membership.is_empty());
    assert_ne!(block_on(machine.sessions()).unwrap().unwrap(), openconsensus::Sessions::default());
}

#[test]
fn an_import_drops_no_write_of_the_old_wal() {
    let [existing, wal, dir] = [temp(), temp(), temp()];
    let mut options = App::default().options;
    options.create_if_missing(true);
    options.set_wal_dir(&wal);
    let db = Db::open(&options, &existing).unwrap();
    db.merge("a", "1").and_then(|()| db.put("b", "2")).unwrap();
    drop(db);
    assert_fails(import_database(&existing, &dir, &App::default()), InvalidInput, "wal_dir");
    let old = &files(&wal, ".log")[0];
    let log = existing.path().join(old.file_name().unwrap());
    fs::rename(old, &log).unwrap();
    let without_merges = App { options: Options::default(), families: &[], ..App::default() };
    import_database(&existing, &dir, &without_merges).unwrap_err();
    flip(&log, 20);
    assert_fails(import_database(&existing, &dir, &App::default()), InvalidData, "checksum");
    flip(&log, 20);
    import_database(&existing, &dir, &App::default()).unwrap();
    assert_eq!(contents(&App::default().open(&dir).unwrap().reader()).unwrap(), "a=1 b=2 ");
}

#[test]
fn an_import_rejects_a_truncated_manifest_and_keeps_its_tables() {
    let [existing, dir] = [temp(), temp()];
    let db = Db::open_default(&existing).unwrap();
    let manifest = existing.path().join(fs::read_to_string(existing.path().join("CURRENT")).unwrap().trim());
    let truncated = fs::read(&manifest).unwrap();
    db.put("a", "1").and_then(|()| db.flush()).unwrap();
    drop(db);
    let whole = fs::read(&manifest).unwrap();
    fs::write(&manifest, truncated).unwrap();
    assert_fails(import_database(&existing, &dir, &App::default()), InvalidData, "omits the table");
    fs::write(&manifest, whole).unwrap();
    import_database(&existing, &dir, &App::default()).unwrap();
    assert_eq!(contents(&App::default().open(&dir).unwrap().reader()).unwrap(), "a=1 ");
}
