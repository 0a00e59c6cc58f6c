//! Real `kv serve` processes on loopback ports, and `kv` commands against them.

pub(crate) mod scrape;

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use openconsensus_harness::{Child, Process, Signal, SmallDisk, free_addresses, poll_blocking, send_signal};
use tempfile::TempDir;

pub(crate) const KV: &str = env!("CARGO_BIN_EXE_kv");

/// How long anything may take on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

/// Most checks start a process, so they should not run often.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A free address that no other test of this process gets.
pub(crate) fn free_address() -> String {
    free_addresses(1).unwrap()[0].to_string()
}

/// Polls `condition`. Panics with its last error on timeout.
pub(crate) fn until<T>(what: &str, condition: impl FnMut() -> Result<T, String>) -> T {
    poll_blocking(PATIENCE, POLL_INTERVAL, condition)
        .unwrap_or_else(|last| panic!("still waiting for {what}: {last}"))
}

/// Repeats a command with a short timeout until it has received a response. A busy machine can delay that.
pub(crate) fn responded(mut command: impl FnMut() -> Ended) -> Ended {
    until("a response within the timeout", || {
        let ended = command();
        if ended.err.contains("no response from") { Err(ended.err) } else { Ok(ended) }
    })
}

/// Compiles C code into a library in `directory`, for `LD_PRELOAD`.
pub(crate) fn shared_library(directory: &Path, code: &str) -> PathBuf {
    let (source, library) = (directory.join("preload.c"), directory.join("preload.so"));
    fs::write(&source, code).unwrap();
    let built = Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
    assert!(built.unwrap().success());
    library
}

/// A `kv` command that has ended.
#[derive(Debug)]
pub(crate) struct Ended {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Ended {
    fn of(output: Output) -> Self {
        Self {
            code: output.status.code(),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Its standard output, if it has succeeded.
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.out
    }

    /// It has ended with `code`, and says `says` on standard error.
    #[track_caller]
    pub(crate) fn fails(self, code: i32, says: &str) {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert!(self.err.contains(says), "{says:?} is not in {self:?}");
    }

    #[track_caller]
    pub(crate) fn json(self) -> serde_json::Value {
        let out = self.ok();
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}"))
    }
}

fn kv_command(args: &[&str]) -> Command {
    let mut command = Command::new(KV);
    command.args(args).env_remove("KV_ENDPOINTS").env_remove("KV_LOG").stdin(Stdio::null());
    command.env("KV_TIMEOUT", "60");
    command
}

/// Runs `kv` without endpoints.
pub(crate) fn kv(args: &[&str]) -> Ended {
    Ended::of(kv_command(args).output().unwrap())
}

/// Runs `kv` where the reader of its standard output has gone.
pub(crate) fn kv_into_nowhere(args: &[&str], endpoints: &str) -> Ended {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = kv_command(args);
    let child = command.env("KV_ENDPOINTS", endpoints).stdout(writer).stderr(Stdio::piped()).spawn().unwrap();
    Ended::of(child.wait_with_output().unwrap())
}

/// Runs `kv` with `input` on its standard input.
pub(crate) fn kv_with_input(args: &[&str], endpoints: &str, input: &[u8]) -> Ended {
    let mut command = kv_command(args);
    command.env("KV_ENDPOINTS", endpoints);
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_vec();
    let writer = std::thread::spawn(move || {
        // A command that stops early does not read the rest.
        let _ = stdin.write_all(&input);
    });
    let ended = Ended::of(child.wait_with_output().unwrap());
    writer.join().unwrap();
    ended
}

/// A node: a process when it runs, and its files.
pub(crate) struct Node {
    pub id: u64,
    pub address: String,
    pub dir: PathBuf,
    /// The line that it has printed when it began to serve.
    pub ready: String,
    process: Process,
    disk: Option<SmallDisk>,
}

impl Node {
    pub(crate) fn new(folder: &Path, id: u64) -> Self {
        let dir = folder.join(format!("node{id}"));
        let process = Process::new(Path::new(KV), folder.join(format!("node{id}.log")));
        Self { id, address: free_address(), dir, ready: String::new(), process, disk: None }
    }

    /// Mounts a disk of `mib` MiB as the data directory, which must not exist yet.
    pub(crate) fn mount_small_disk(&mut self, mib: u32) {
        self.disk = Some(SmallDisk::mount(&self.dir, mib).unwrap().expect("permission to mount"));
    }

    fn args(&self, more: &[&str]) -> Vec<String> {
        let id = self.id.to_string();
        let dir = self.dir.to_str().unwrap();
        // Short files of the log: there are many nodes.
        let mut args =
            vec!["--log", "info", "serve", "--id", &id, "--listen", &self.address, "--data-dir", dir];
        if !more.contains(&"--disk-reserve-bytes") {
            args.extend(["--disk-reserve-bytes", "1048576"]);
        }
        if !more.contains(&"--log-segment-bytes") {
            args.extend(["--log-segment-bytes", "262144"]);
        }
        // Other programs may keep the processors busy for a while. A leader that is only slow must not lose its leadership:
        // hardly a test is about that.
        if !more.contains(&"--election-timeout-ms") {
            args.extend(["--election-timeout-ms", "2000"]);
        }
        args.iter().chain(more).map(|arg| (*arg).to_owned()).collect()
    }

    /// Starts it and waits until it serves.
    #[track_caller]
    pub(crate) fn start(&mut self, more: &[&str]) {
        let args = self.args(more);
        let command = kv_command(&args.iter().map(String::as_str).collect::<Vec<_>>());
        self.spawn(command);
    }

    /// As [`start`](Self::start), but none of its files may become larger than `bytes`: a full disk, as far as a
    /// process can tell.
    #[track_caller]
    pub(crate) fn start_with_small_disk(&mut self, bytes: u64, more: &[&str]) {
        let command = self.command_with_small_disk(bytes, more);
        self.spawn(command);
    }

    /// Starts it where no file can be so long as one that it needs.
    pub(crate) fn start_with_small_disk_fails(&self, bytes: u64, more: &[&str]) -> Ended {
        self.fails_to_start(self.command_with_small_disk(bytes, more))
    }

    fn command_with_small_disk(&self, bytes: u64, more: &[&str]) -> Command {
        self.command_within(&format!("-f {}", bytes / 512), more)
    }

    /// As [`start`](Self::start), under a limit in the words of `ulimit`.
    #[track_caller]
    pub(crate) fn start_within(&mut self, limit: &str, more: &[&str]) {
        let command = self.command_within(limit, more);
        self.spawn(command);
    }

    fn command_within(&self, limit: &str, more: &[&str]) -> Command {
        // A process that ignores the signal of a file that is too long gets an error from the system instead.
        self.command_in_shell(&format!("trap '' XFSZ; ulimit {limit}; exec \"$0\" \"$@\""), more)
    }

    /// As [`start`](Self::start), by a script that ends with `exec "$0" "$@"`.
    #[track_caller]
    pub(crate) fn start_in_shell(&mut self, script: &str, more: &[&str]) {
        let command = self.command_in_shell(script, more);
        self.spawn(command);
    }

    fn command_in_shell(&self, script: &str, more: &[&str]) -> Command {
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(script).arg(KV).args(self.args(more));
        command.stdin(Stdio::null());
        command
    }

    #[track_caller]
    fn spawn(&mut self, mut command: Command) {
        let line = self.process.start_until_ready(&mut command, PATIENCE).unwrap().unwrap_or_default();
        assert!(line.contains("ready"), "node {} is not ready: {line}\n{}", self.id, self.log());
        self.ready = line;
    }

    /// Starts it where it cannot start.
    pub(crate) fn start_fails(&self, more: &[&str]) -> Ended {
        let args = self.args(more);
        self.fails_to_start(kv_command(&args.iter().map(String::as_str).collect::<Vec<_>>()))
    }

    fn fails_to_start(&self, mut command: Command) -> Ended {
        let child = Child::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped())).unwrap();
        Ended::of(child.output(PATIENCE).expect("the node refuses to start"))
    }

    /// Sends SIGKILL.
    #[track_caller]
    pub(crate) fn kill(&mut self) {
        self.process.take_child().unwrap().kill().unwrap();
    }

    /// Sends SIGTERM, and waits for the exit.
    #[track_caller]
    pub(crate) fn terminate(&mut self) -> ExitStatus {
        let mut child = self.process.take_child().unwrap();
        child.signal(Signal::Terminate).unwrap();
        child.wait(PATIENCE).unwrap()
    }

    /// Sends SIGTERM, and returns at once.
    #[track_caller]
    pub(crate) fn begin_to_terminate(&self) {
        send_signal(self.process.id().expect("the node runs"), Signal::Terminate).unwrap();
    }

    /// Sends SIGSTOP.
    #[track_caller]
    pub(crate) fn pause(&self) {
        assert!(self.process.is_started(), "node {} is not running", self.id);
        self.process.pause().unwrap();
    }

    /// Sends SIGCONT.
    #[track_caller]
    pub(crate) fn resume(&self) {
        assert!(self.process.is_started(), "node {} is not running", self.id);
        self.process.resume().unwrap();
    }

    /// Waits until the node exits by itself.
    #[track_caller]
    pub(crate) fn wait(&mut self) -> ExitStatus {
        self.process.take_child().unwrap().wait(PATIENCE).unwrap()
    }

    /// Its peak resident memory.
    pub(crate) fn peak_bytes(&self) -> usize {
        let pid = self.process.id().expect("the node runs");
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a size");
        line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10
    }

    /// What it has logged.
    pub(crate) fn log(&self) -> String {
        self.process.read_log().unwrap_or_default()
    }

    /// Runs `kv` against this node, with input.
    pub(crate) fn kv_with_input(&self, args: &[&str], input: &[u8]) -> Ended {
        kv_with_input(args, &self.address, input)
    }

    /// Runs `kv` against this node.
    pub(crate) fn kv(&self, args: &[&str]) -> Ended {
        Ended::of(kv_command(args).env("KV_ENDPOINTS", &self.address).output().unwrap())
    }
}

/// Some nodes of one cluster, with ids from 1.
pub(crate) struct Cluster {
    pub nodes: Vec<Node>,
    pub folder: TempDir,
}

impl Cluster {
    /// Starts `count` first members, and waits until they take writes.
    #[track_caller]
    pub(crate) fn start(count: u64, more: &[&str]) -> Self {
        Self::start_at(count, free_address, more)
    }

    /// As [`start`](Self::start), with three members that have ports of their own for peers and clients.
    #[track_caller]
    pub(crate) fn start_with_two_ports() -> Self {
        Self::start_at(3, || format!("{}/{}", free_address(), free_address()), &[])
    }

    #[track_caller]
    fn start_at(count: u64, address: impl Fn() -> String, more: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let node = |id| {
            let mut node = Node::new(folder.path(), id);
            node.address = address();
            node
        };
        let nodes: Vec<Node> = (1..=count).map(node).collect();
        let mut cluster = Self { nodes, folder };
        let list = cluster.list();
        for node in &mut cluster.nodes {
            node.start(&[&["--init", list.as_str()], more].concat());
        }
        cluster.elect_first();
        cluster
    }

    /// Does not wait until an election timeout is over, and then until the cluster takes writes.
    #[track_caller]
    pub(crate) fn elect_first(&self) {
        // Another one may have been quicker, which is as good.
        let _ = self.nodes[0].kv(&["campaign", "--timeout", "5"]);
        self.kv(&["put", "started", "yes"]).ok();
    }

    /// Transfers leadership, and again if that was not done in time.
    #[track_caller]
    pub(crate) fn transfer(&self, args: &[&str]) -> Ended {
        until("a transfer of leadership", || {
            let ended = self.kv(&[&["transfer"], args].concat());
            if matches!(ended.code, Some(0 | 2 | 5)) { Ok(ended) } else { Err(format!("{ended:?}")) }
        })
    }

    /// For `--init`.
    pub(crate) fn list(&self) -> String {
        self.nodes.iter().map(|node| format!("{}={}", node.id, node.address)).collect::<Vec<_>>().join(",")
    }

    /// For `--endpoints`.
    pub(crate) fn endpoints(&self) -> String {
        self.nodes.iter().map(|node| node.address.clone()).collect::<Vec<_>>().join(",")
    }

    /// Runs `kv` against the cluster.
    pub(crate) fn kv(&self, args: &[&str]) -> Ended {
        Ended::of(kv_command(args).env("KV_ENDPOINTS", self.endpoints()).output().unwrap())
    }

    /// Runs `kv` against the cluster, with input.
    pub(crate) fn kv_with_input(&self, args: &[&str], input: &[u8]) -> Ended {
        kv_with_input(args, &self.endpoints(), input)
    }

    /// The place in `nodes` of the leader, as soon as there is one.
    #[track_caller]
    pub(crate) fn leader(&self) -> usize {
        until("a leader", || {
            let ended = self.kv(&["status", "--json"]);
            let status: serde_json::Value =
                serde_json::from_str(&ended.out).map_err(|_| format!("{ended:?}"))?;
            let id = status["leader"].as_u64().ok_or_else(|| ended.out.clone())?;
            self.nodes.iter().position(|node| node.id == id).ok_or_else(|| format!("node {id} leads"))
        })
    }

    /// What node `id` says of itself. A node that runs is asked until it answers.
    #[track_caller]
    pub(crate) fn status_of(&self, id: u64) -> serde_json::Value {
        let runs = self.nodes.iter().any(|node| node.id == id && node.process.is_started());
        until("the status of a node", || {
            let ended = self.kv(&["status", "--json"]);
            let status: serde_json::Value =
                serde_json::from_str(&ended.out).map_err(|error| format!("{error}: {ended:?}"))?;
            let members = status["members"].as_array().ok_or("no members")?;
            let member = members.iter().find(|member| member["member"]["id"] == id);
            let member = member.ok_or_else(|| format!("node {id} is no member: {status}"))?;
            if runs && member["status"].is_null() { Err(status.to_string()) } else { Ok(member.clone()) }
        })
    }
}
