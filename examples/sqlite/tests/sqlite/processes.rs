//! Processes import a database, start from a backup or the data of a release, and survive kills while writes
//! are in flight.

use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use futures::TryStreamExt;
use openconsensus::{ByteForm, RaftStateMachine, Snapshot, SnapshotMeta, snapshot_stream};
use openconsensus::{TokioRuntime, restore_cluster};
use openconsensus_harness::{Child, eventually_blocking, free_addresses};
use openconsensus_store_state::Backup;
use sqlite_cluster::{Codec, log::Log, state::State};
use tempfile::TempDir;

const WRITES_PER_ROUND: u64 = 40;
const EXISTING: &str = "CREATE TABLE pairs (key TEXT PRIMARY KEY, value TEXT, version INTEGER);
    INSERT INTO pairs VALUES ('key', 'old', 7)";

fn response(node: &mut Child) -> String {
    node.read_line(Duration::from_mins(1)).unwrap().expect("the node runs")
}

fn call(node: &mut Child, line: &str) -> String {
    node.write_line(line).unwrap();
    response(node)
}

/// Retries while the node has no leader.
fn get(node: &mut Child) -> String {
    eventually_blocking("a read", || {
        let response = call(node, "get key");
        if response.starts_with("error") { Err(response) } else { Ok(response) }
    })
}

fn command(id: usize, address: &str, dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_sqlite-cluster"));
    command.arg(id.to_string()).arg(address).arg(dir);
    command
}

fn spawn(id: usize, address: &str, dir: &Path) -> Child {
    run(&mut command(id, address, dir))
}

fn run(command: &mut Command) -> Child {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut node = Child::spawn(command).unwrap();
    assert!(call(&mut node, "help").contains("the commands are"));
    node
}

#[cfg(unix)]
#[test]
fn files_are_private_whatever_the_umask() {
    let (dir, address) = (TempDir::new().unwrap(), free_addresses(1).unwrap()[0].to_string());
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"umask 0; exec "$0" "$@""#, env!("CARGO_BIN_EXE_sqlite-cluster"), "1", &address]);
    let _node = run(shell.arg(dir.path()));
    let files: Vec<_> = dir.path().read_dir().unwrap().map(Result::unwrap).collect();
    assert!(files.iter().any(|file| file.file_name() == "state.db-wal"), "{files:?}");
    for file in files {
        assert_eq!(std::os::unix::fs::MetadataExt::mode(&file.metadata().unwrap()) & 0o77, 0, "{file:?}");
    }
}

#[test]
fn a_node_listens_only_on_loopback_by_default() {
    let dir = TempDir::new().unwrap();
    let output = command(1, "0.0.0.0:0", dir.path()).output().unwrap();
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("--insecure"),
        "{output:?}"
    );
}

/// Follows the last chapter of the tutorial.
#[test]
fn an_imported_database_reaches_new_nodes_and_outlives_the_first() {
    let addresses: Vec<_> = free_addresses(3).unwrap().iter().map(ToString::to_string).collect();
    let dirs = [(); 3].map(|()| TempDir::new().unwrap());
    let import = || command(1, &addresses[0], dirs[0].path()).arg("import").output().unwrap();
    assert!(String::from_utf8_lossy(&import().stderr).contains("there is no state.db"));
    let database = dirs[0].path().join("state.db");
    std::fs::write(&database, "").unwrap();
    assert!(!import().status.success(), "the empty file of a failed copy was imported");

    rusqlite::Connection::open(database).unwrap().execute_batch(EXISTING).unwrap();
    assert_eq!(import().stdout, b"imported\n");
    assert!(!import().status.success(), "a second import must fail");

    let mut nodes = [0, 1, 2].map(|at| spawn(at + 1, &addresses[at], dirs[at].path()));
    for id in [2, 3] {
        assert_eq!(
            call(&mut nodes[0], &format!("add {id} {}", addresses[id - 1])),
            format!("node {id} votes")
        );
    }
    assert_eq!(call(&mut nodes[0], "compare"), "equal: true");
    nodes[0].kill().unwrap();
    assert_eq!(get(&mut nodes[1]), "old, version 7");
    assert_eq!(call(&mut nodes[2], "put key new"), "version 8");
    nodes[2].close_stdin();
    assert!(nodes[2].wait(Duration::from_mins(1)).unwrap().success());
}

/// After `init`, only this node would have the rows.
#[test]
fn a_node_with_existing_rows_starts_only_after_their_import() {
    let address = free_addresses(1).unwrap()[0].to_string();
    for existing in [EXISTING, "CREATE TABLE [user's notes] AS SELECT 1"] {
        let dir = TempDir::new().unwrap();
        rusqlite::Connection::open(dir.path().join("state.db")).unwrap().execute_batch(existing).unwrap();
        let node = || command(1, &address, dir.path());
        let refused = node().output().unwrap();
        assert!(!refused.status.success(), "the node started");
        assert!(String::from_utf8_lossy(&refused.stderr).contains("import it"), "{refused:?}");
        assert_eq!(node().arg("import").output().unwrap().stdout, b"imported\n");
        assert!(node().output().unwrap().status.success());
    }
}

/// A full-text index keeps its settings in rows of its own tables.
#[test]
fn an_empty_full_text_index_needs_no_import() {
    let (dir, address) = (TempDir::new().unwrap(), free_addresses(1).unwrap()[0].to_string());
    let database = rusqlite::Connection::open(dir.path().join("state.db")).unwrap();
    let starts = || command(1, &address, dir.path()).output().unwrap().status.success();
    database.execute_batch("CREATE VIRTUAL TABLE notes USING fts5(text)").unwrap();
    assert!(starts());
    database.execute_batch("INSERT INTO notes VALUES ('not in the log')").unwrap();
    assert!(!starts());
}

#[test]
fn a_leader_whose_followers_have_stopped_exits_cleanly() {
    let addresses: Vec<_> = free_addresses(2).unwrap().iter().map(ToString::to_string).collect();
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let mut nodes = [0, 1].map(|at| spawn(at + 1, &addresses[at], dirs[at].path()));
    assert_eq!(call(&mut nodes[0], &format!("init {}", addresses[0])), "initialized");
    assert_eq!(call(&mut nodes[0], &format!("add 2 {}", addresses[1])), "node 2 votes");
    for node in nodes.iter_mut().rev() {
        node.close_stdin();
        assert!(node.wait(Duration::from_mins(1)).unwrap().success());
    }
}

#[test]
fn each_acknowledged_write_is_applied_once_across_kills() {
    let addresses: Vec<_> = free_addresses(3).unwrap().iter().map(ToString::to_string).collect();
    let dirs = [(); 3].map(|()| TempDir::new().unwrap());
    let start = |at: usize| spawn(at + 1, &addresses[at], dirs[at].path());
    let mut nodes = [0, 1, 2].map(start);
    assert_eq!(call(&mut nodes[0], &format!("init {}", addresses.join(" "))), "initialized");

    // Each node is killed twice, and so is at least one leader. A version counts the writes that were
    // applied.
    let mut written = 0;
    for (victim, client) in [(0, 1), (1, 2), (2, 0), (0, 2), (1, 0), (2, 1)] {
        let versions = written + 1..=written + WRITES_PER_ROUND;
        versions
            .clone()
            .for_each(|version| nodes[client].write_line(&format!("put key v{version}")).unwrap());
        for version in versions {
            assert_eq!(response(&mut nodes[client]), format!("version {version}"));
            if version == written + 3 {
                nodes[victim].kill().unwrap();
            }
        }
        written += WRITES_PER_ROUND;
        assert!(call(&mut nodes[client], "snapshot").starts_with("snapshot at"));
        nodes[victim] = start(victim);
        assert_eq!(get(&mut nodes[victim]), format!("v{written}, version {written}"));
    }

    nodes.iter_mut().for_each(|node| node.kill().unwrap());
    for node in &mut [0, 1, 2].map(start) {
        assert_eq!(get(node), format!("v{written}, version {written}"));
    }
}

#[test]
#[ignore = "needs the program of the last release in RELEASED_SQLITE"]
fn a_full_stop_upgrades_from_a_release() {
    let released = std::env::var("RELEASED_SQLITE").expect("RELEASED_SQLITE");
    let addresses: Vec<_> = free_addresses(2).unwrap().iter().map(ToString::to_string).collect();
    let dirs = [(); 2].map(|()| TempDir::new().unwrap());
    let current = |at: usize| command(at + 1, &addresses[at], dirs[at].path());
    let mut nodes = [0, 1].map(|at| run(Command::new(&released).args(current(at).get_args())));
    assert_eq!(call(&mut nodes[0], &format!("init {}", addresses.join(" "))), "initialized");
    (1..=200).for_each(|version| nodes[0].write_line(&format!("put key v{version}")).unwrap());
    (1..=20).for_each(|version| assert_eq!(response(&mut nodes[0]), format!("version {version}")));
    nodes.iter_mut().for_each(|node| node.kill().unwrap());

    let mut nodes = [0, 1].map(|at| run(&mut current(at)));
    let found = get(&mut nodes[1]);
    let version = (20..=200).find(|version| found == format!("v{version}, version {version}")).expect(&found);
    assert_eq!(call(&mut nodes[0], "put key new"), format!("version {}", version + 1));
    // Only the leader compares.
    let compared = nodes.each_mut().map(|node| call(node, "compare"));
    assert!(compared.iter().any(|it| it == "equal: true"), "{compared:?}");
}

#[tokio::test]
async fn a_backup_restores_from_its_file_alone() {
    let [old, new] = [(); 2].map(|()| TempDir::new().unwrap());
    let mut state = State::open(old.path()).unwrap();
    crate::snapshots::apply(&mut state, 3).await;
    state.build_snapshot().await.unwrap();
    let data = state.current_snapshot().await.unwrap().unwrap().data;
    let file = old.path().join("backup");
    std::fs::write(&file, data.map_ok(Vec::from).try_concat().await.unwrap()).unwrap();

    let backup = Backup::open_with_codec(file, Codec).unwrap().snapshot().unwrap();
    let address = free_addresses(1).unwrap()[0].to_string();
    let log = Log::open(new.path()).unwrap();
    restore_cluster(
        7,
        [(7, address.clone())].into(),
        TokioRuntime,
        log,
        State::open(new.path()).unwrap(),
        backup,
    )
    .await
    .unwrap();
    let mut node = spawn(7, &address, new.path());
    assert_eq!(call(&mut node, "put 3 again"), "version 2");
    assert_eq!(call(&mut node, "get 2"), "word2, version 1");
}

/// Unpacks the data directories of a release; see `golden/README.md`.
fn released(commit: &str) -> TempDir {
    let dir = TempDir::new().unwrap();
    let archive = format!("{}/golden/{commit}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    assert!(Command::new("tar").args(["-xzf", &archive]).current_dir(&dir).status().unwrap().success());
    dir
}

#[test]
fn data_of_each_release_opens_and_reaches_a_new_node() {
    for (commit, name) in [
        ("4aa9991", "stopped"),
        ("4aa9991", "killed"),
        ("5a74f3f", "stopped"),
        ("5a74f3f", "killed"),
        ("5a74f3f", "installing"),
        ("d9c9af3", "stopped"),
        ("d9c9af3", "killed"),
        ("d9c9af3", "installing"),
        ("207718a", "stopped"),
        ("207718a", "killed"),
        ("207718a", "installing"),
        ("0fd09305", "stopped"),
        ("0fd09305", "killed"),
    ] {
        let root = released(commit);
        let (dir, empty) = (root.path().join(name), TempDir::new().unwrap());
        let address = free_addresses(1).unwrap()[0].to_string();
        // The data names the address of node 1.
        let mut nodes = [spawn(1, "127.0.0.1:19474", &dir), spawn(2, &address, empty.path())];
        assert_eq!(get(&mut nodes[0]), "second, version 9");
        assert_eq!(call(&mut nodes[0], &format!("add 2 {address}")), "node 2 votes");
        assert_eq!(call(&mut nodes[1], "put key third"), "version 10");
        assert_eq!(call(&mut nodes[1], "get imported"), "row, version 1");
        assert_eq!(call(&mut nodes[0], "compare"), "equal: true");
        let db = rusqlite::Connection::open(empty.path().join("state.db")).unwrap();
        assert!(db.prepare("SELECT * FROM snapshot").is_err(), "the old snapshot was copied");
    }
}

#[tokio::test]
async fn a_snapshot_of_0_1_5_is_rejected_with_advice() {
    let root = released("4aa9991");
    let dir = TempDir::new().unwrap();
    let db = rusqlite::Connection::open(root.path().join("killed/state.db")).unwrap();
    let (meta, data): (Vec<u8>, Vec<u8>) =
        db.query_row("SELECT meta, data FROM snapshot", [], |row| row.try_into()).unwrap();
    let meta = SnapshotMeta::from_bytes::<Codec>(meta).unwrap();
    let data = snapshot_stream(futures::stream::iter([Ok(data.into())]));
    let mut state = State::open(dir.path()).unwrap();
    let error = state.install_snapshot(Snapshot { meta, data }).await.unwrap_err();
    assert!(error.kind() == ErrorKind::InvalidData && error.to_string().contains("upgrade"), "{error}");
    assert_eq!(state.get("key".into()).await.unwrap(), None);
}

#[cfg(unix)]
#[tokio::test]
async fn write_to_a_deleted_log_fails() {
    use openconsensus::{HardState, RaftLogStorage};
    let dir = TempDir::new().unwrap();
    let mut log = Log::open(dir.path()).unwrap();
    std::fs::remove_file(dir.path().join("log.db")).unwrap();
    let error = log.save_hard_state(HardState::default()).await.unwrap_err();
    assert!(error.to_string().contains("log.db was deleted"), "{error}");
}
