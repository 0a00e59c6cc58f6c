//! Tests on data that the release of format 1 wrote. The directory `golden` has the archives and their
//! generators.

mod content;
mod crashes;
mod rejections;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use openconsensus::ClusterId;
use openconsensus_memstore::kv::Kv;
use tempfile::TempDir;

use crate::{MigrateError, Options, Report};

const CLUSTER: ClusterId = ClusterId::new(7);
const OPTIONS: Options = Options { cluster_id: Some(CLUSTER), node: None };

fn unpack(archive: &str) -> TempDir {
    let dir = TempDir::new().unwrap();
    let archive = format!("{}/golden/{archive}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    assert!(Command::new("tar").args(["-xzf", &archive]).current_dir(&dir).status().unwrap().success());
    dir
}

/// The files of both archives. Unpacked once, before any test takes a lock that the child process would
/// inherit.
static GOLDEN: std::sync::LazyLock<Files> = std::sync::LazyLock::new(|| {
    ["format-1", "histories"].into_iter().flat_map(|name| files(unpack(name).path())).collect()
});

/// File contents by relative path.
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// A copy of one golden directory.
fn golden(name: &str) -> TempDir {
    let dir = TempDir::new().unwrap();
    for (path, bytes) in GOLDEN.iter() {
        if let Ok(path) = path.strip_prefix(name).map(|path| dir.path().join(path)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
    }
    dir
}

fn files(root: &Path) -> Files {
    let (mut found, mut paths) = (Files::new(), vec![root.to_owned()]);
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            found.insert(path.strip_prefix(root).unwrap().into(), fs::read(path).unwrap());
        }
    }
    found
}

fn migrate(dir: impl AsRef<Path>) -> Result<Report, MigrateError> {
    crate::migrate::<Kv>(dir, &OPTIONS)
}

/// What `kv log inspect --json` of the old release printed.
fn inspected(name: &str) -> serde_json::Value {
    serde_json::from_slice(&GOLDEN[Path::new(&format!("{name}.json"))]).unwrap()
}

fn flip(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[offset] ^= 4;
    fs::write(path, bytes).unwrap();
}

fn wal_options() -> openconsensus_wal::WalOptions {
    openconsensus_wal::WalOptions { segment_bytes: 1 << 16, ..Default::default() }
}

/// The application of `golden/histories.rs`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Texts;

impl openconsensus::TypeConfig for Texts {
    type Command = String;
    type Response = ();
    type NodeId = u64;
    type Node = ();

    fn command_bytes(command: &String) -> u64 {
        command.len() as u64
    }
}
