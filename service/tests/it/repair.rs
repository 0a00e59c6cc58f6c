//! The admin commands: backup, restore, recovery, comparison, and members by address.

mod stores;
mod witness;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::{CommandFactory, Parser};
use openconsensus::{MessagePackCodec, SessionId, SessionWrite};
use openconsensus_harness::poll;
use openconsensus_service::cli::{Command, GlobalArgs};
use openconsensus_service::{Admin, Error, Exit, InMemory, Node, Store};
use openconsensus_snapshot_store::Backup;
use tokio::time::timeout;

use crate::common::{Cluster, Counters, INTERVAL, TIMEOUT, add, addresses, builder, options};

#[derive(Parser)]
struct Cli {
    #[command(flatten)]
    global: GlobalArgs<Counters>,
    #[command(subcommand)]
    command: Command<Counters>,
}

pub(crate) async fn run(args: &[&str]) -> Result<Exit, Error> {
    let cli = Cli::try_parse_from([&["counters"], args].concat()).map_err(Error::usage)?;
    Box::pin(cli.command.run::<Cli>(InMemory::default(), |builder| builder)).await
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Error>, expected: &str) {
    let error = result.unwrap_err();
    assert!(error.exit == Exit::Refused && error.text.contains(expected), "{error:?}");
}

/// Adds `amount` as write `number` of the session, through the node that leads. Returns the sum.
async fn write(nodes: &[Node<Counters>], session: SessionId, number: u64, amount: i64) -> i64 {
    let write = SessionWrite { session, number, oldest_open: 1 };
    let written = poll(TIMEOUT, INTERVAL, async || {
        for node in nodes {
            if let Ok(sum) = node.raft().write_in_session(write, add("n", amount)).await {
                return Ok(sum);
            }
        }
        Err("no node accepts the write")
    });
    written.await.unwrap()
}

/// Starts a node in each directory, and makes two writes in a session.
async fn start_and_write(dirs: &[PathBuf], addresses: &[String]) -> (Vec<Node<Counters>>, SessionId) {
    let mut nodes = Vec::new();
    for (id, (dir, address)) in (1..).zip(dirs.iter().zip(addresses)) {
        let builder = builder(dir, address).id(id).initial_members((1..).zip(addresses.to_vec()));
        nodes.push(builder.start().await.unwrap());
    }
    nodes[0].raft().skip_start_wait();
    let session = nodes[0].raft().new_session();
    assert_eq!((write(&nodes, session, 1, 5).await, write(&nodes, session, 2, 2).await), (5, 7));
    (nodes, session)
}

/// Starts the node of a new cluster, and checks that it has the state and the session of `start_and_write`.
async fn start_and_check(dir: &Path, address: &str, session: SessionId) -> Node<Counters> {
    let id = InMemory::<Counters>::default().verify_log(dir).unwrap().node.parse().unwrap();
    let nodes = [builder(dir, address).id(id).start().await.unwrap()];
    assert_eq!(write(&nodes, session, 1, 5).await, 5, "a retry gets the first response");
    assert_eq!(write(&nodes, session, 3, 1).await, 8);
    let [node] = nodes;
    node
}

/// Stops a node without a leadership transfer.
pub(crate) async fn stop(node: Node<Counters>) {
    openconsensus::unstable::abort(node.raft()).await;
    node.shutdown().await;
}

/// The content and modification time of each file.
fn image(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, SystemTime)> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(image(&path));
        } else {
            let content = (fs::read(&path).unwrap(), path.metadata().unwrap().modified().unwrap());
            files.insert(path, content);
        }
    }
    files
}

#[tokio::test]
async fn command_line_is_consistent() {
    Cli::command().debug_assert();
    for wrong in [&["restore", "file"][..], &["transfer", "x", "--endpoints", "127.0.0.1:1"]] {
        assert_eq!(run(wrong).await.unwrap_err().exit, Exit::Usage, "{wrong:?}");
    }
}

#[tokio::test]
async fn restore_keeps_state_and_sessions_and_rejects_a_corrupt_backup() {
    let (root, addresses) = (tempfile::tempdir().unwrap(), addresses(2));
    let [old, new, file] = ["old", "new", "backup"].map(|name| root.path().join(name));
    let (mut nodes, session) = start_and_write(&[old], &addresses[..1]).await;
    run(&["backup", text(&file), "--json", "--timeout", "60", "--endpoints", &addresses[0]]).await.unwrap();
    assert_eq!(write(&nodes, session, 3, 100).await, 107);
    stop(nodes.remove(0)).await;

    let restore = ["restore", text(&file), "--address", &addresses[1], "--data-dir", text(&new)];
    let intact = fs::read(&file).unwrap();
    assert!(intact.starts_with(b"OCSNAP"), "the backup of a supplied store is its snapshot file");
    let mut flipped = intact.clone();
    flipped[intact.len() / 2] ^= 1;
    for corrupt in [&flipped[..], &intact[..intact.len() - 1], &[]] {
        fs::write(&file, corrupt).unwrap();
        assert_refused(run(&["restore", text(&file), "--check"]).await, "is not a valid backup");
        assert_refused(run(&restore).await, "is not a valid backup");
        assert!(!new.exists());
    }
    fs::write(&file, intact).unwrap();
    run(&restore).await.unwrap();
    assert_refused(run(&restore).await, "is not empty");
    let node = start_and_check(&new, &addresses[1], session).await;
    assert!(1 < node.id() && node.id() < 1_000_000_000_000, "{}", node.id());
    stop(node).await;

    // The same state, as a custom store would send it.
    let snapshot = Backup::open_with_codec(&file, MessagePackCodec).unwrap().snapshot().unwrap();
    fs::write(&file, stores::in_envelope(snapshot).await).unwrap();
    fs::remove_dir_all(&new).unwrap();
    run(&[&restore[..], &["--id", "9", "--json"]].concat()).await.unwrap();
    let node = start_and_check(&new, &addresses[1], session).await;
    assert_eq!(node.id(), 9);
    stop(node).await;
}

#[tokio::test]
async fn recovery_from_one_survivor_keeps_its_data_and_fences_the_old_nodes() {
    let (root, addresses) = (tempfile::tempdir().unwrap(), addresses(4));
    let dirs = ["1", "2", "3"].map(|name| root.path().join(name));
    let (nodes, session) = start_and_write(&dirs, &addresses[..3]).await;
    let applied = nodes.iter().map(|node| node.raft().metrics().latest().applied.index);
    let (survivor, _) = applied.enumerate().max_by_key(|(_, index)| *index).unwrap();
    let (other, new) = ((survivor + 1) % 3, root.path().join("new"));
    let recover = [
        "recover",
        text(&dirs[survivor]),
        "--yes",
        "--json",
        "--address",
        &addresses[3],
        "--data-dir",
        text(&new),
    ];
    assert_refused(run(&recover).await, "is in use");
    assert!(!new.exists());
    for node in nodes {
        stop(node).await;
    }

    let before = image(&dirs[survivor]);
    run(&recover).await.unwrap();
    assert!(before == image(&dirs[survivor]), "the survivor changed");
    let recovered = start_and_check(&new, &addresses[3], session).await;
    assert_eq!(recovered.id(), survivor as u64 + 1);

    let old = builder(&dirs[other], &addresses[other]).id(other as u64 + 1);
    let node = old.start().await.unwrap();
    assert!(timeout(TIMEOUT, node.failed()).await.unwrap().text.contains("fenced"));
    node.shutdown().await;
    assert_refused(old.start().await, "fenced");
    stop(recovered).await;

    let unused = root.path().join("unused");
    let mixed = [
        "recover",
        text(&dirs[survivor]),
        text(&new),
        "--address",
        &addresses[3],
        "--data-dir",
        text(&unused),
        "--yes",
    ];
    assert_refused(run(&mixed).await, "only one of the two was in use last");
}

#[tokio::test]
async fn snapshot_is_the_last_resort_when_the_log_is_lost() {
    let (root, addresses) = (tempfile::tempdir().unwrap(), addresses(2));
    let [old, new] = ["old", "new"].map(|name| root.path().join(name));
    let (mut nodes, session) = start_and_write(std::slice::from_ref(&old), &addresses[..1]).await;
    Admin::new(addresses[..1].to_vec(), options()).snapshot(&addresses[0]).await.unwrap();
    stop(nodes.remove(0)).await;
    for file in image(&old.join("log")).keys() {
        fs::write(file, "corrupt").unwrap();
    }
    let recover =
        ["recover", text(&old), "--yes", "--no-fence", "--address", &addresses[1], "--data-dir", text(&new)];
    run(&recover).await.unwrap();
    assert!(!new.join("fence-targets").exists());
    stop(start_and_check(&new, &addresses[1], session).await).await;

    fs::remove_dir_all(&new).unwrap();
    fs::remove_dir_all(old.join("snapshots")).unwrap();
    assert_refused(run(&recover).await, "none of these directories has an intact state");
    assert!(!new.exists());
}

#[tokio::test]
async fn compare_fails_without_a_member_which_can_be_removed_by_address() {
    let mut cluster = Cluster::start(3, |builder| builder).await;
    let (addresses, endpoints) = (cluster.addresses.clone(), cluster.addresses.join(","));
    let call =
        async |args: &[&str]| run(&[args, &["--timeout", "60", "--endpoints", &endpoints]].concat()).await;
    // An election on a loaded machine can fail any of these.
    let until = async |args: &[&str], expected: Exit| {
        let ended = poll(TIMEOUT, INTERVAL, async || match call(args).await {
            Ok(exit) if exit == expected => Ok(()),
            other => Err(format!("{args:?}: {other:?}")),
        });
        ended.await.unwrap();
    };
    until(&["compare"], Exit::Done).await;
    until(&["transfer", &addresses[1]], Exit::Done).await;

    cluster.nodes.remove(2).shutdown().await;
    for node in &addresses[..2] {
        // How long a comparison waits for a member that is down.
        call(&["config", "set", "read-timeout-ms=500", "--node", node]).await.unwrap();
    }
    until(&["compare", "--json", "--wait", "30"], Exit::Negative).await;
    assert_refused(call(&["member", "remove", "127.0.0.1:1"]).await, "no member has the address");
    let (admin, two_ports) = (cluster.admin(), format!("{}/{}", addresses[2], addresses[1]));
    poll(TIMEOUT, INTERVAL, async || admin.member_move(3, &two_ports).await).await.unwrap();
    assert_refused(call(&["member", "remove", &addresses[1]]).await, "nodes 2, 3 all have the address");
    until(&["member", "remove", &addresses[2]], Exit::Done).await;
    let members = admin.member_list().await.unwrap().members;
    assert_eq!(members.iter().map(|member| member.id).collect::<Vec<_>>(), [1, 2]);
    until(&["compare"], Exit::Done).await;
    for node in cluster.nodes {
        stop(node).await;
    }
}
