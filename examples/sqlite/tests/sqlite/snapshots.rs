//! Snapshots and digests cover any schema, and hold up neither `apply` nor further connections.

use std::{fs, io::ErrorKind, time::Duration};

use futures::FutureExt;
use openconsensus::{ApplyBatch, Entry, LogId, LogTime, Payload, RaftStateMachine};
use openconsensus_store_state::FileSnapshots;
use openconsensus_tests::disk::Disk;
use rusqlite::Connection;
use sqlite_cluster::{App, Codec, Put, state::State};

/// `VACUUM` would close the gap in the rowids of `plain`. A new node has another page size.
const SCHEMA: &str = r#"
    PRAGMA page_size = 1024;
    CREATE TABLE pairs (key TEXT PRIMARY KEY, value TEXT, version INTEGER);
    CREATE TABLE plain (a);
    INSERT INTO plain (rowid, a) VALUES (5, 1.5), (70, NULL), (80, x'61');
    CREATE TABLE "odd "" name" (a PRIMARY KEY, b) WITHOUT ROWID;
    INSERT INTO "odd "" name" VALUES (1, 2);
    CREATE TABLE history (id INTEGER PRIMARY KEY AUTOINCREMENT, key REFERENCES pairs);
    INSERT INTO history VALUES (100, NULL); DELETE FROM history;
    CREATE INDEX by_key ON history (key);
    CREATE VIEW latest AS SELECT max(id) AS id, random() FROM history;
    CREATE VIRTUAL TABLE words USING fts5 (text);
    CREATE VIRTUAL TABLE boxes USING rtree (id, low, high);
    INSERT INTO boxes VALUES (1, 2, 3);
    CREATE TRIGGER audit AFTER INSERT ON pairs BEGIN
        INSERT INTO history (key) VALUES (new.key);
        INSERT INTO words VALUES (new.value);
    END"#;

/// Sets the key `index`.
fn entry(index: u64) -> Entry<App> {
    let put = Put { key: index.to_string(), value: format!("word{index}") };
    Entry { log_id: LogId::new(1, index), time: LogTime::ZERO, payload: Payload::Command(put) }
}

/// Applies the next `count` entries in one batch.
pub(crate) async fn apply(state: &mut State, count: u64) {
    let applied = state.applied_state().await.unwrap();
    let entries: Vec<_> = (1..=count).map(|offset| entry(applied.last_applied.index + offset)).collect();
    state.apply(ApplyBatch::new(&applied, entries.into())).await.unwrap();
}

async fn transfer(from: &mut State, to: &mut State) {
    from.build_snapshot().await.unwrap();
    to.install_snapshot(from.current_snapshot().await.unwrap().unwrap()).await.unwrap();
}

fn open(sql: &str) -> (Disk, State) {
    let disk = Disk::new();
    execute(&disk, sql);
    let state = State::open(disk.path()).unwrap();
    (disk, state)
}

fn execute(disk: &Disk, sql: &str) {
    Connection::open(disk.path().join("state.db")).unwrap().execute_batch(sql).unwrap();
}

fn query(disk: &Disk, query: &str) -> String {
    let db = Connection::open(disk.path().join("state.db")).unwrap();
    db.query_row(&format!("SELECT CAST(({query}) AS TEXT)"), [], |row| row.get(0)).unwrap()
}

#[tokio::test]
async fn a_snapshot_carries_every_kind_of_table_with_its_rowids() {
    let ((_disk, mut leader), (disk, mut peer)) = (open(SCHEMA), open("CREATE TABLE stale (a)"));
    apply(&mut leader, 2).await;
    transfer(&mut leader, &mut peer).await;
    // Other batches give the full-text index another shape.
    apply(&mut leader, 2).await;
    apply(&mut peer, 1).await;
    apply(&mut peer, 1).await;
    for (sql, expected) in [
        ("SELECT group_concat(rowid) FROM plain", "5,70,80"),
        (r#"SELECT b FROM "odd "" name""#, "2"),
        ("SELECT id FROM history INDEXED BY by_key WHERE key = '2'", "102"),
        ("SELECT id FROM latest", "104"),
        ("SELECT group_concat(rowid) FROM words('word1 OR word4')", "1,4"),
        ("SELECT id FROM boxes WHERE low < 2.5", "1"),
        ("SELECT count(*) FROM sqlite_schema WHERE name = 'stale'", "0"),
        ("SELECT * FROM pragma_integrity_check", "ok"),
    ] {
        assert_eq!(query(&disk, sql), expected, "{sql}");
    }
    execute(&disk, "ANALYZE");
    assert_eq!(peer.state_digest().await.unwrap(), leader.state_digest().await.unwrap());
}

#[tokio::test]
async fn the_digest_covers_every_kind_of_table() {
    let (disk, mut state) = open(SCHEMA);
    for change in [
        "UPDATE plain SET rowid = 6 WHERE rowid = 5",
        "UPDATE plain SET a = 2.5 WHERE rowid = 6",
        "UPDATE plain SET a = '' WHERE a IS NULL",
        "UPDATE plain SET a = 'a' WHERE rowid = 80",
        r#"UPDATE "odd "" name" SET b = 3"#,
        "UPDATE sqlite_sequence SET seq = 7",
        "INSERT INTO words VALUES ('more')",
        "UPDATE boxes SET high = 4",
        "DROP TRIGGER audit",
    ] {
        let before = state.state_digest().await.unwrap();
        execute(&disk, change);
        assert_ne!(state.state_digest().await.unwrap(), before, "{change}");
    }
}

#[tokio::test]
async fn apply_continues_during_a_copy_and_a_digest() {
    let (_disk, mut state) = open(
        "PRAGMA page_size = 512; CREATE TABLE large AS WITH RECURSIVE numbers(n) AS
         (SELECT 1 UNION ALL SELECT n + 1 FROM numbers LIMIT 10000) SELECT zeroblob(900) FROM numbers",
    );
    // The scheduler may let a job finish first. If a job blocked `apply`, it always would.
    for attempt in 0.. {
        assert!(attempt < 20, "`apply` waits for the digest");
        let mut digest = state.state_digest();
        apply(&mut state, 1).await;
        if (&mut digest).now_or_never().is_none() {
            digest.await.unwrap();
            break;
        }
    }
    for attempt in 0.. {
        assert!(attempt < 20, "`apply` waits for the copy");
        let mut build = state.build_snapshot();
        let last = loop {
            match (&mut build).now_or_never() {
                Some(meta) => break meta.unwrap().last.index,
                None => apply(&mut state, 1).await,
            }
        };
        let (disk, mut peer) = open("");
        peer.install_snapshot(state.current_snapshot().await.unwrap().unwrap()).await.unwrap();
        assert_eq!(query(&disk, "SELECT count(*) FROM pairs"), last.to_string());
        if last + 2 < state.applied_state().await.unwrap().last_applied.index {
            break;
        }
    }
}

fn count(db: &Connection) -> u64 {
    db.query_row("SELECT count(value) FROM pairs", [], |row| row.get(0)).unwrap()
}

/// A connection holds no lock before its first read, so no install could wait for it.
#[tokio::test]
async fn a_connection_that_first_reads_after_an_install_sees_and_keeps_all_rows() {
    let (_disk, mut leader) = open("");
    let (disk, mut peer) = open("");
    apply(&mut leader, 600).await;
    apply(&mut peer, 300).await;
    let early = Connection::open(disk.path().join("state.db")).unwrap();
    transfer(&mut leader, &mut peer).await;
    apply(&mut peer, 5).await;
    assert_eq!(count(&early), 605);
    early.execute_batch("PRAGMA wal_checkpoint").unwrap();
    drop(early);
    apply(&mut peer, 95).await;
    let killed = disk.killed();
    assert_eq!(query(&killed, "SELECT count(value) FROM pairs"), "700");
    assert_eq!(query(&killed, "SELECT * FROM pragma_integrity_check"), "ok");
}

#[tokio::test]
async fn an_install_neither_waits_for_a_read_transaction_nor_changes_what_it_sees() {
    for setup in ["", SCHEMA, "PRAGMA page_size = 65536; PRAGMA auto_vacuum = FULL; CREATE TABLE other (a)"] {
        let (_disk, mut leader) = open(setup);
        // The install shrinks this database.
        let (disk, mut peer) = open("CREATE TABLE stale AS SELECT zeroblob(1000000)");
        apply(&mut leader, 600).await;
        apply(&mut peer, 300).await;
        let [idle, reading] = [(); 2].map(|()| Connection::open(disk.path().join("state.db")).unwrap());
        assert_eq!(count(&idle), 300);
        reading.execute_batch("BEGIN; SELECT * FROM records").unwrap();

        let install = tokio::time::timeout(Duration::from_secs(30), transfer(&mut leader, &mut peer));
        install.await.expect("the install waits for a reader");
        assert_eq!(peer.state_digest().await.unwrap(), leader.state_digest().await.unwrap());
        apply(&mut peer, 5).await;
        assert_eq!([count(&idle), count(&reading)], [605, 300]);
        assert_eq!(query(&disk.killed(), "SELECT count(value) FROM pairs"), "605");
        reading.execute_batch("COMMIT; PRAGMA wal_checkpoint").unwrap();
        assert_eq!(count(&reading), 605);
        assert_eq!(query(&disk, "SELECT * FROM pragma_integrity_check"), "ok");
    }
}

/// Installs the state's own snapshot if that is later, as `Raft::start` does. Returns the last applied index.
async fn recover(disk: &Disk) -> (State, u64) {
    let mut state = State::open(disk.path()).unwrap();
    let applied = state.applied_state().await.unwrap().last_applied;
    if let Some(later) = state.current_snapshot().await.unwrap().filter(|found| applied < found.meta.last) {
        state.install_snapshot(later).await.unwrap();
    }
    let index = state.applied_state().await.unwrap().last_applied.index;
    assert_eq!(query(disk, "SELECT count(*) FROM pairs WHERE version = 1"), index.to_string(), "{disk:?}");
    assert_eq!(query(disk, "SELECT * FROM pragma_integrity_check"), "ok", "{disk:?}");
    (state, index)
}

#[tokio::test]
async fn an_install_with_a_reader_and_pages_of_16_kib_survives_two_crashes() {
    let (_disk, mut leader) = open("");
    let (disk, mut peer) = open("PRAGMA page_size = 16384; CREATE TABLE other (a)");
    apply(&mut leader, 300).await;
    apply(&mut peer, 2).await;
    let reading = Connection::open(disk.path().join("state.db")).unwrap();
    reading.execute_batch("BEGIN; SELECT * FROM records").unwrap();
    drop(disk.crashes());
    transfer(&mut leader, &mut peer).await;
    apply(&mut peer, 1).await;
    peer.make_durable().unwrap().await.unwrap();
    peer.remove_snapshot().await.unwrap();
    assert_eq!(recover(&disk.crashed()).await.1, 301);
    for image in disk.crashes() {
        let (mut state, index) = recover(&image).await;
        assert!([2, 300, 301].contains(&index), "entry {index} on {image:?}");
        state.make_durable().unwrap().await.unwrap();
        state.remove_snapshot().await.unwrap();
        assert_eq!(recover(&image.crashed()).await.1, index, "{image:?}");
    }
}

#[tokio::test]
async fn a_snapshot_with_another_text_encoding_installs() {
    for page_bytes in [1024, 4096] {
        let (_disk, mut leader) = open(&format!(
            "PRAGMA page_size = {page_bytes}; PRAGMA encoding = 'UTF-16'; CREATE TABLE other (a)"
        ));
        let (_disk, mut peer) = open("");
        apply(&mut leader, 2).await;
        transfer(&mut leader, &mut peer).await;
        apply(&mut peer, 1).await;
        assert_eq!(peer.get("2".into()).await.unwrap(), Some(("word2".into(), 1)));
    }
}

#[tokio::test]
async fn a_snapshot_that_is_no_database_changes_nothing() {
    let (disk, mut state) = open("");
    apply(&mut state, 2).await;
    let applied = state.applied_state().await.unwrap();
    let other = FileSnapshots::open::<Codec>(disk.path().join("other")).unwrap();
    other.build(|to| fs::write(to.path(), [1; 5000]).map(|()| applied)).await.unwrap();
    let error = state.install_snapshot(other.current().await.unwrap().unwrap()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidData, "{error}");
    assert!(state.current_snapshot().await.unwrap().is_none());
    assert_eq!(query(&disk, "SELECT count(*) FROM pairs"), "2");
}

#[cfg(unix)]
#[tokio::test]
async fn an_install_keeps_the_volume_and_the_mode_of_the_database() {
    use std::os::unix::fs::{PermissionsExt, symlink};
    let (_disk, mut leader) = open("");
    let disk = Disk::new();
    let volume = tempfile::tempdir().unwrap();
    let file = volume.path().join("db");
    fs::File::create(&file).unwrap().set_permissions(fs::Permissions::from_mode(0o640)).unwrap();
    symlink(&file, disk.path().join("state.db")).unwrap();
    let mut peer = State::open(disk.path()).unwrap();
    apply(&mut leader, 2).await;
    transfer(&mut leader, &mut peer).await;
    assert_eq!(count(&Connection::open(&file).unwrap()), 2);
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o640);
}
