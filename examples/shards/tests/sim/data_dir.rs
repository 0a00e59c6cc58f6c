//! Host processes whose files are corrupt, or were written by another version.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use openconsensus::{Entry, LogId, LogTime, Payload, PostcardCodec, RaftLogStorage, TypeConfig};
use openconsensus_tests::eventually;
use openconsensus_wal::{HostLog, Identity, WalOptions};
use redb::{Database, TableDefinition};
use shards::grpc::Grpc;
use shards::store::Store;
use tempfile::tempdir;

use crate::host::{Host, SHARDS};

const DATABASE: &str = "regions.redb";
const KEY: &[u8] = b"the chosen key";
const VALUE: &[u8] = b"the chosen value";

impl Host {
    fn start(dir: &Path) -> Self {
        Self::start_as(7, dir)
    }

    fn start_as(id: u64, dir: &Path) -> Self {
        let args = ["serve", &id.to_string(), "--listen", "127.0.0.1:0", "--cache-mib", "0", "--data-dir"];
        Self::spawn(Command::new(SHARDS).args(args).arg(dir))
    }

    /// A host that has `KEY` in its database file.
    async fn with_data(dir: &Path) -> Self {
        let host = Self::start(dir);
        let others = (0..100).map(|n| (vec![b'a', n], Some(vec![n; 200])));
        let writes = others.chain([(KEY.into(), Some(VALUE.into()))]).collect();
        Grpc::default().client(vec![host.address()]).put_all(writes).await.unwrap();
        eventually("the key to be durable", || is_durable(dir).filter(|durable| *durable).ok_or(())).await;
        host
    }
}

/// Whether a copy of the database recovers with its keys.
fn is_durable(dir: &Path) -> Option<bool> {
    use redb::{ReadableDatabase as _, ReadableTableMetadata as _};
    let copy = tempfile::NamedTempFile::new().unwrap();
    fs::copy(dir.join(DATABASE), &copy).unwrap();
    let verified = openconsensus_redb::VerifiedDatabase::open(&copy, 0).ok()?;
    let versions = verified.database().begin_read().ok()?.open_table(VERSIONS).ok()?;
    Some(!versions.is_empty().ok()?)
}

const VERSIONS: TableDefinition<'_, (u64, &[u8], u64), &[u8]> = TableDefinition::new("versions");

/// Flips a bit in every copy of `target` in the database file.
fn flip(dir: &Path, target: &[u8]) {
    let bytes = fs::read(dir.join(DATABASE)).unwrap();
    let mut file = File::options().write(true).open(dir.join(DATABASE)).unwrap();
    for (offset, _) in bytes.windows(target.len()).enumerate().filter(|(_, window)| *window == target) {
        file.seek(SeekFrom::Start(offset as u64)).unwrap();
        file.write_all(&[target[0] ^ 1]).unwrap();
    }
}

pub(crate) fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |path: PathBuf| {
        if path.is_dir() { files(&path) } else { [(path.clone(), fs::read(path).unwrap())].into() }
    };
    fs::read_dir(dir).unwrap().flat_map(|entry| read(entry.unwrap().path())).collect()
}

/// Checks that a host neither starts nor changes a file, and returns its error output.
async fn rejected(dir: &Path) -> String {
    let before = files(dir);
    let mut host = Host::start(dir);
    assert_eq!(host.ready, None);
    let stderr = host.exits_with(5).await;
    assert!(files(dir) == before, "a file has changed: {stderr}");
    stderr
}

fn assert_advises_replacement(stderr: &str) {
    assert!([DATABASE, "corrupt", "shards drain 7"].iter().all(|part| stderr.contains(part)), "{stderr}");
}

async fn assert_unsupported(dir: &Path, cause: &str) {
    let stderr = rejected(dir).await;
    assert!(stderr.contains(cause) && stderr.contains("that wrote it"), "{stderr}");
    assert!(
        !["corrupt", "damaged", "replace", "delete", "empty"].iter().any(|word| stderr.contains(word)),
        "{stderr}"
    );
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn a_running_host_exits_instead_of_serving_a_flipped_bit() {
    for target in [KEY, VALUE] {
        let dir = tempdir().unwrap();
        let mut host = Host::with_data(dir.path()).await;
        let client = Grpc::default().client(vec![host.address()]);
        flip(dir.path(), target);
        let read = async {
            loop {
                if let Ok(value) = client.get(KEY).await {
                    assert_eq!(value.as_deref(), Some(VALUE));
                }
            }
        };
        tokio::select! {
            stderr = host.exits_with(6) => assert_advises_replacement(&stderr),
            () = read => {}
        }
        assert_advises_replacement(&rejected(dir.path()).await);
    }
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn a_stopped_host_does_not_start_with_a_flipped_bit() {
    for (target, is_closed) in [(KEY, false), (VALUE, true)] {
        let dir = tempdir().unwrap();
        drop(Host::with_data(dir.path()).await);
        if is_closed {
            // redb by itself verifies nothing after a clean close.
            drop(Database::open(dir.path().join(DATABASE)).unwrap());
        }
        flip(dir.path(), target);
        assert_advises_replacement(&rejected(dir.path()).await);
    }
}

#[tokio::test]
async fn a_killed_host_restarts_without_reporting_an_error() {
    let dir = tempdir().unwrap();
    drop(Host::with_data(dir.path()).await);
    let host = Host::start(dir.path());
    assert!(host.ready.is_some() && !host.stderr().contains("ERROR"), "{}", host.stderr());
}

#[test]
fn a_host_waits_for_the_lease_promises_of_the_previous_release() {
    let dir = tempdir().unwrap();
    drop(Host::start(dir.path()));
    let file = dir.path().join("lease-promise");
    fs::write(&file, "openconsensus lease promise, version 1\nms 200\ncrc32 bfd35ad7\n").unwrap();
    let host = Host::start(dir.path());
    assert!(host.ready.is_some() && host.stderr().contains("waiting 200 ms"), "{}", host.stderr());
    assert!(!file.exists());
}

#[tokio::test]
async fn a_log_without_its_database_is_rejected_unchanged() {
    let dir = tempdir().unwrap();
    drop(Host::start(dir.path()));
    fs::remove_file(dir.path().join(DATABASE)).unwrap();
    assert_advises_replacement(&rejected(dir.path()).await);
}

#[tokio::test]
async fn the_parent_of_a_data_directory_is_rejected_unchanged() {
    let parent = tempdir().unwrap();
    fs::create_dir(parent.path().join("7")).unwrap();
    fs::write(parent.path().join("7").join(DATABASE), "").unwrap();
    assert!(rejected(parent.path()).await.contains("is not a data directory: it contains \"7\""));
}

#[tokio::test]
async fn a_database_without_its_log_is_recovered_with_a_warning() {
    let (old, new) = (tempdir().unwrap(), tempdir().unwrap());
    drop(Host::with_data(old.path()).await);
    fs::remove_dir_all(old.path().join("log")).unwrap();
    let mut recover = Command::new(SHARDS);
    recover.args(["recover", "--address", "127.0.0.1:1", "--data-dir"]).arg(new.path()).arg(old.path());
    let output = recover.output().unwrap();
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{stderr}");
    assert!(
        stderr.contains("has no log") && stderr.contains("acknowledged writes may be missing"),
        "{stderr}"
    );
    let host = Host::start_as(1, new.path());
    let client = Grpc::default().client(vec![host.address()]);
    assert_eq!(client.get(KEY).await, Ok(Some(VALUE.into())));
}

/// Creates a data directory whose database has one more row.
async fn with_row<K: redb::Key + 'static>(
    table: &str,
    key: K::SelfType<'_>,
    value: &[u8],
) -> tempfile::TempDir {
    let dir = tempdir().unwrap();
    let file = dir.path().join(DATABASE);
    drop(Store::open(&file).unwrap());
    let database = eventually("the store to close", || Database::open(&file)).await;
    let transaction = database.begin_write().unwrap();
    transaction.open_table(TableDefinition::<K, &[u8]>::new(table)).unwrap().insert(key, value).unwrap();
    transaction.commit().unwrap();
    dir
}

#[tokio::test]
async fn a_database_of_another_version_is_rejected_unchanged() {
    for (dir, cause) in [
        (with_row::<&str>("single", "format", &[1]).await, "export"),
        (with_row::<&str>("single", "format", &[4]).await, "format 4"),
        (with_row::<&str>("single", "hosts", &[0, 7]).await, "unknown fields"),
        (with_row::<u64>("replicas", 1, &[7]).await, "cannot be decoded"),
        (with_row::<(u64, &[u8])>("locks", (1, KEY), &[7]).await, "cannot be decoded"),
        (with_row::<(u64, &[u8], u64)>("versions", (1, KEY, 1), &[2; 9]).await, "cannot be decoded"),
    ] {
        assert_unsupported(dir.path(), cause).await;
    }
}

/// Logs raw bytes as commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct OtherVersion;

impl TypeConfig for OtherVersion {
    type Command = [u8; 7];
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes(_: &[u8; 7]) -> u64 {
        7
    }
}

#[tokio::test]
async fn a_log_of_another_version_is_rejected_unchanged() {
    let (unknown_variant, split_without_leader) = ([99; 7], [7, 1, 1, b'm', 0, 8, 0]);
    let collect_with_more_fields = [5; 7];
    for command in [unknown_variant, split_without_leader, collect_with_more_fields] {
        let dir = with_row::<&str>("single", "hosts", &[0]).await;
        let options = WalOptions { segment_bytes: 1 << 20, ..WalOptions::default() };
        let log = HostLog::<OtherVersion, PostcardCodec>::open(
            dir.path().join("log"),
            &Identity::new("shards", 7),
            &options,
        )
        .unwrap();
        let entry =
            Entry { log_id: LogId::new(1, 1), time: LogTime::ZERO, payload: Payload::Command(command) };
        log.group(1).await.unwrap().append(vec![entry].into(), 0).await.unwrap();
        drop(log);
        assert_unsupported(dir.path(), "cannot be decoded").await;
    }
}
