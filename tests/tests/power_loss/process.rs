//! Runs the calling test again in a child process, and records a crash point before each of its fsyncs.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use openconsensus_tests::disk::tree::Tree;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};

/// The environment variable with the child's directory.
const ROOT: &str = "POWER_LOSS_ROOT";

/// What a process has acknowledged: the highest value of each counter, such as its last log index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Acknowledged(BTreeMap<String, u64>);

impl Acknowledged {
    pub(super) fn get(&self, counter: &str) -> u64 {
        self.0.get(counter).copied().unwrap_or(0)
    }

    /// Fails if `found` is less than what was acknowledged.
    pub(super) fn check(&self, counter: &str, found: u64) -> io::Result<()> {
        let value = self.get(counter);
        super::ensure(value <= found, format!("{counter} {value} was acknowledged, but {found} is found"))
    }
}

/// Reports from the child that `counter` has durably reached `value`.
pub(super) fn acknowledge(counter: &str, value: u64) {
    println!("\nacknowledged {counter} {value}");
}

/// A moment at which the process may be killed or the power may fail.
pub(super) struct Point {
    pub(super) disk: Tree,
    pub(super) acknowledged: Acknowledged,
    /// The path that the process is about to fsync, or `None` after its exit.
    pub(super) next_fsync: Option<PathBuf>,
}

/// A forked child shares the file locks of all tests until it calls `exec`, which would keep a closed store locked. So
/// no process is spawned while a test has a store open.
static SPAWNING: std::sync::RwLock<()> = std::sync::RwLock::new(());

pub(super) fn spawn(command: &mut Command) -> io::Result<std::process::Child> {
    let _exclusive = SPAWNING.write();
    command.spawn()
}

pub(super) fn without_spawning<T>(use_stores: impl FnOnce() -> T) -> T {
    let _shared = SPAWNING.read();
    use_stores()
}

/// The directory to work in, if this process is the child.
pub(super) fn child_root() -> Option<PathBuf> {
    std::env::var_os(ROOT).map(PathBuf::from)
}

/// Runs the child on `disk`. It is an error if the child fails.
pub(super) fn record(disk: Tree, mut acknowledged: Acknowledged, scratch: &Path) -> io::Result<Vec<Point>> {
    let (root, output) = (tempfile::tempdir_in(scratch)?, tempfile::NamedTempFile::new()?);
    let mut mounted = disk.mount(root.path())?;
    let writer = File::options().append(true).open(&output)?;
    let mut command = Command::new(std::env::current_exe()?);
    command
        .args([test_name().as_str(), "--exact", "--include-ignored", "--nocapture"])
        .envs([(ROOT, root.path()), ("LD_PRELOAD", &SHIM)])
        .stdout(writer.try_clone()?)
        .stderr(writer);
    let mut child = spawn(&mut command)?;
    let (pid, mut points, mut unread) = (Pid::from_child(&child), Vec::new(), File::open(&output)?);
    let until_stopped = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
    while waitid(WaitId::Pid(pid), until_stopped)?.is_some_and(|status| status.stopped()) {
        if let Some(inode) = parse(&io::read_to_string(&mut unread)?, &mut acknowledged) {
            mounted.scan()?;
            let disk = mounted.tree.clone();
            if let next_fsync @ Some(_) = mounted.fsync(inode) {
                points.push(Point { disk, acknowledged: acknowledged.clone(), next_fsync });
            }
        }
        kill_process(pid, Signal::CONT)?;
    }
    let status = child.wait()?;
    super::ensure(status.success(), format!("the process failed, {status}:\n{}", messages(output.path())?))?;
    parse(&io::read_to_string(&mut unread)?, &mut acknowledged);
    mounted.scan()?;
    points.push(Point { disk: mounted.tree, acknowledged, next_fsync: None });
    Ok(points)
}

/// The harness names each thread after its test.
pub(super) fn test_name() -> String {
    std::thread::current().name().expect("a test has a name").into()
}

/// Records the acknowledgements in `output`, and returns the inode of the pending fsync.
fn parse(output: &str, acknowledged: &mut Acknowledged) -> Option<(u64, u64)> {
    let mut inode = None;
    for line in output.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["fsync", device, number] => inode = Some((device.parse().unwrap(), number.parse().unwrap())),
            ["acknowledged", counter, value] => {
                let highest = acknowledged.get(counter).max(value.parse().unwrap());
                acknowledged.0.insert(counter.into(), highest);
            }
            _ => {}
        }
    }
    inode
}

fn messages(output: &Path) -> io::Result<String> {
    let output = fs::read_to_string(output)?;
    Ok(output
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with("fsync "))
        .collect::<Vec<_>>()
        .join("\n"))
}

/// The compiled shim. It gets its name atomically, because other test processes may be loading it.
static SHIM: LazyLock<PathBuf> = LazyLock::new(|| {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (built, library) = (dir.path().join("shim.so"), dir.path().with_file_name("power-loss.so"));
    let source = dir.path().join("shim.c");
    fs::write(&source, include_str!("shim.c")).unwrap();
    let status =
        spawn(Command::new("cc").args(["-shared", "-fPIC", "-pthread", "-o"]).args([&built, &source]))
            .and_then(|mut child| child.wait());
    assert!(status.expect("the C compiler `cc` is needed").success());
    fs::rename(built, &library).unwrap();
    library
});
