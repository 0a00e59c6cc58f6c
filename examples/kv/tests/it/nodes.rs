//! Real `kv serve` processes on loopback ports, and `kv` commands against them.

pub(crate) mod scrape;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openconsensus_harness::{Child, Process, Signal, SmallDisk, free_addresses, poll_blocking, send_signal};
use tempfile::TempDir;

pub(crate) const KV: &str = env!("CARGO_BIN_EXE_kv");

/// The upper bound on any wait, generous enough for a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(2);

/// Most checks start a process, so they should not run often.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A free address that no other test of this process gets.
pub(crate) fn free_address() -> String {
    free_addresses(1).unwrap()[0].to_string()
}

/// Polls `condition`. Panics with its last error on timeout.
pub(crate) fn until<T>(what: &str, condition: impl FnMut() -> Result<T, String>) -> T {
    poll_blocking(TIMEOUT, POLL_INTERVAL, condition)
        .unwrap_or_else(|last| panic!("still waiting for {what}: {last}"))
}

/// Repeats a command with a short timeout until it has received a response. A busy machine can delay that.
pub(crate) fn responded(mut command: impl FnMut() -> CommandResult) -> CommandResult {
    until("a response within the timeout", || {
        let result = command();
        if result.err.contains("no response from") { Err(result.err) } else { Ok(result) }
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

/// The exit code and output of a finished `kv` command.
#[derive(Debug)]
pub(crate) struct CommandResult {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl CommandResult {
    fn of(output: Output) -> Self {
        Self {
            code: output.status.code(),
            out: String::from_utf8_lossy_owned(output.stdout),
            err: String::from_utf8_lossy_owned(output.stderr),
        }
    }

    /// Asserts success and returns standard output.
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.out
    }

    /// Asserts that the exit code is `code` and that standard error contains `message`.
    #[track_caller]
    pub(crate) fn fails(self, code: i32, message: &str) {
        assert_eq!(self.code, Some(code), "{self:?}");
        assert!(self.err.contains(message), "{message:?} is not in {self:?}");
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
pub(crate) fn kv(args: &[&str]) -> CommandResult {
    CommandResult::of(kv_command(args).output().unwrap())
}

/// Runs `kv` with a closed pipe as its standard output.
pub(crate) fn kv_with_closed_stdout(args: &[&str], endpoints: &str) -> CommandResult {
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = kv_command(args);
    let child = command.env("KV_ENDPOINTS", endpoints).stdout(writer).stderr(Stdio::piped()).spawn().unwrap();
    CommandResult::of(child.wait_with_output().unwrap())
}

/// Runs `kv` with `input` on its standard input.
pub(crate) fn kv_with_input(args: &[&str], endpoints: &str, input: &[u8]) -> CommandResult {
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
    let result = CommandResult::of(child.wait_with_output().unwrap());
    writer.join().unwrap();
    result
}

/// A node's data directory and, while it runs, its process.
pub(crate) struct Node {
    pub id: u64,
    pub address: String,
    pub dir: PathBuf,
    /// The ready line that the node printed at its last start.
    pub ready: String,
    process: Process,
    disk: Option<SmallDisk>,
    /// Whether the latest command that named its cluster had an `--init` with no other node.
    is_alone: AtomicBool,
}

impl Node {
    pub(crate) fn new(directory: &Path, id: u64) -> Self {
        let dir = directory.join(format!("node{id}"));
        let process = Process::new(Path::new(KV), directory.join(format!("node{id}.log")));
        Self {
            id,
            address: free_address(),
            dir,
            ready: String::new(),
            process,
            disk: None,
            is_alone: AtomicBool::new(false),
        }
    }

    /// Mounts a disk of `mib` MiB as the data directory, which must not exist yet.
    pub(crate) fn mount_small_disk(&mut self, mib: u32) {
        self.disk = Some(SmallDisk::mount(&self.dir, mib).unwrap().expect("permission to mount"));
    }

    fn args(&self, extra: &[&str]) -> Vec<String> {
        let id = self.id.to_string();
        let dir = self.dir.to_str().unwrap();
        // Keep the disk reserve and the log segments small, because the tests run many nodes.
        let mut args =
            vec!["--log", "info", "serve", "--id", &id, "--listen", &self.address, "--data-dir", dir];
        if !extra.contains(&"--disk-reserve-bytes") {
            args.extend(["--disk-reserve-bytes", "1048576"]);
        }
        if !extra.contains(&"--log-segment-bytes") {
            args.extend(["--log-segment-bytes", "262144"]);
        }
        if let Some(list) = extra.iter().find_map(|arg| arg.strip_prefix("--init=")) {
            self.is_alone.store(!list.contains(','), Ordering::Relaxed);
        } else if let Some(at) = extra.iter().position(|arg| ["--init", "--join", "--peers"].contains(arg)) {
            let is_alone = extra[at] == "--init" && extra.get(at + 1).is_some_and(|list| !list.contains(','));
            self.is_alone.store(is_alone, Ordering::Relaxed);
        }
        // Default to a long election timeout, so that a busy machine does not cause unintended elections. A
        // single node has none, and would only prolong its start wait.
        if !extra.contains(&"--election-timeout-ms") && !self.is_alone.load(Ordering::Relaxed) {
            args.extend(["--election-timeout-ms", "2000"]);
        }
        let lists_several = |pair: &[&str]| ["--init", "--peers"].contains(&pair[0]) && pair[1].contains(',');
        if extra.windows(2).any(lists_several)
            || extra.iter().any(|it| it.starts_with("--init=") && it.contains(','))
        {
            args.push("--bootstrap-at-once");
        }
        args.iter().chain(extra).map(|arg| (*arg).to_owned()).collect()
    }

    /// Starts the node and waits for its ready line.
    #[track_caller]
    pub(crate) fn start(&mut self, extra: &[&str]) {
        let args = self.args(extra);
        let command = kv_command(&args.iter().map(String::as_str).collect::<Vec<_>>());
        self.spawn(command);
    }

    /// Starts the only voter of a restored or recovered cluster. The usual election timeout would make its
    /// start wait last 8 s.
    #[track_caller]
    pub(crate) fn start_alone(&mut self) {
        self.start(&["--election-timeout-ms", "400"]);
    }

    /// Like [`start`](Self::start), with environment variables, and with an id only if `extra` has one.
    #[track_caller]
    pub(crate) fn start_without_id(&mut self, variables: &BTreeMap<String, String>, extra: &[&str]) {
        let mut args = self.args(extra);
        let place = args.iter().position(|arg| arg == "--id").expect("an id");
        args.drain(place..place + 2);
        let mut command = kv_command(&args.iter().map(String::as_str).collect::<Vec<_>>());
        command.envs(variables);
        self.spawn(command);
    }

    /// Like [`start`](Self::start), but limits each file to `bytes`, which simulates a full disk.
    #[track_caller]
    pub(crate) fn start_with_small_disk(&mut self, bytes: u64, extra: &[&str]) {
        let command = self.command_with_small_disk(bytes, extra);
        self.spawn(command);
    }

    /// Like [`start_fails`](Self::start_fails), but limits each file to `bytes`.
    pub(crate) fn start_with_small_disk_fails(&self, bytes: u64, extra: &[&str]) -> CommandResult {
        self.fails_to_start(self.command_with_small_disk(bytes, extra))
    }

    fn command_with_small_disk(&self, bytes: u64, extra: &[&str]) -> Command {
        self.command_with_ulimit(&format!("-f {}", bytes / 512), extra)
    }

    /// Like [`start`](Self::start), with `limit` as the arguments of `ulimit`.
    #[track_caller]
    pub(crate) fn start_with_ulimit(&mut self, limit: &str, extra: &[&str]) {
        let command = self.command_with_ulimit(limit, extra);
        self.spawn(command);
    }

    fn command_with_ulimit(&self, limit: &str, extra: &[&str]) -> Command {
        // With SIGXFSZ ignored, a write beyond the file size limit returns an error instead of killing the
        // process.
        self.command_in_shell(&format!("trap '' XFSZ; ulimit {limit}; exec \"$0\" \"$@\""), extra)
    }

    /// Like [`start`](Self::start), through a shell script that ends with `exec "$0" "$@"`.
    #[track_caller]
    pub(crate) fn start_in_shell(&mut self, script: &str, extra: &[&str]) {
        let command = self.command_in_shell(script, extra);
        self.spawn(command);
    }

    fn command_in_shell(&self, script: &str, extra: &[&str]) -> Command {
        let mut command = Command::new("/bin/sh");
        command.arg("-c").arg(script).arg(KV).args(self.args(extra));
        command.stdin(Stdio::null());
        command
    }

    #[track_caller]
    fn spawn(&mut self, mut command: Command) {
        let line = self.process.start_until_ready(&mut command, TIMEOUT).unwrap().unwrap_or_default();
        assert!(line.contains("ready"), "node {} is not ready: {line}\n{}", self.id, self.log());
        self.ready = line;
    }

    /// Starts a node that is expected to fail at startup, and waits for it to exit.
    pub(crate) fn start_fails(&self, extra: &[&str]) -> CommandResult {
        let args = self.args(extra);
        self.fails_to_start(kv_command(&args.iter().map(String::as_str).collect::<Vec<_>>()))
    }

    fn fails_to_start(&self, mut command: Command) -> CommandResult {
        let child = Child::spawn(command.stdout(Stdio::piped()).stderr(Stdio::piped())).unwrap();
        CommandResult::of(child.output(TIMEOUT).expect("the node exits at startup"))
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
        child.wait(TIMEOUT).unwrap()
    }

    /// Sends SIGTERM without waiting for the exit.
    #[track_caller]
    pub(crate) fn send_sigterm(&self) {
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
        self.process.take_child().unwrap().wait(TIMEOUT).unwrap()
    }

    /// Adds a key to the state of the stopped node, bypassing the log.
    pub(crate) fn alter_state(&self) {
        let database = redb::Database::open(self.dir.join("state.redb")).unwrap();
        let transaction = database.begin_write().unwrap();
        let pairs = redb::TableDefinition::<&str, &[u8]>::new("kv");
        transaction.open_table(pairs).unwrap().insert("never written", &[1][..]).unwrap();
        transaction.commit().unwrap();
    }

    /// Returns the peak resident memory of the process.
    pub(crate) fn peak_bytes(&self) -> usize {
        let pid = self.process.id().expect("the node runs");
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("a VmHWM line");
        line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10
    }

    /// Returns the node's log output.
    pub(crate) fn log(&self) -> String {
        self.process.read_log().unwrap_or_default()
    }

    /// Runs `kv` against this node, with input.
    pub(crate) fn kv_with_input(&self, args: &[&str], input: &[u8]) -> CommandResult {
        kv_with_input(args, &self.address, input)
    }

    /// Runs `kv` against this node.
    pub(crate) fn kv(&self, args: &[&str]) -> CommandResult {
        CommandResult::of(kv_command(args).env("KV_ENDPOINTS", &self.address).output().unwrap())
    }
}

/// The nodes of one cluster, with ids from 1.
pub(crate) struct Cluster {
    pub nodes: Vec<Node>,
    pub folder: TempDir,
}

impl Cluster {
    /// Bootstraps a cluster of `count` voters and waits until it accepts writes.
    #[track_caller]
    pub(crate) fn start(count: u64, extra: &[&str]) -> Self {
        Self::start_at(count, free_address, extra)
    }

    /// Like [`start`](Self::start), with three nodes that have separate peer and client ports.
    #[track_caller]
    pub(crate) fn start_with_two_ports() -> Self {
        Self::start_at(3, || format!("{}/{}", free_address(), free_address()), &[])
    }

    #[track_caller]
    fn start_at(count: u64, address: impl Fn() -> String, extra: &[&str]) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let node = |id| {
            let mut node = Node::new(directory.path(), id);
            node.address = address();
            node
        };
        let nodes: Vec<Node> = (1..=count).map(node).collect();
        let mut cluster = Self { nodes, folder: directory };
        let list = cluster.list();
        for node in &mut cluster.nodes {
            node.start(&[&["--init", list.as_str()], extra].concat());
        }
        cluster.elect_first();
        cluster
    }

    /// Starts a single node, and restarts it with `--join`, so that it adds members.
    #[track_caller]
    pub(crate) fn start_to_grow(extra: &[&str]) -> Self {
        let mut cluster = Self::start(1, extra);
        cluster.nodes[0].kill();
        cluster.nodes[0].start(&[&["--join"], extra].concat());
        cluster.elect_first();
        cluster
    }

    /// Makes the first node campaign, to avoid waiting for an election timeout, and then writes the key
    /// `started`.
    #[track_caller]
    pub(crate) fn elect_first(&self) {
        // The campaign may fail because another node has already won.
        let _ = self.nodes[0].kv(&["campaign", "--timeout", "5"]);
        self.kv(&["put", "started", "yes"]).ok();
    }

    /// Transfers leadership, retrying if the transfer times out.
    #[track_caller]
    pub(crate) fn transfer(&self, args: &[&str]) -> CommandResult {
        until("a transfer of leadership", || {
            let result = self.kv(&[&["transfer"], args].concat());
            if matches!(result.code, Some(0 | 2 | 5)) { Ok(result) } else { Err(format!("{result:?}")) }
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
    pub(crate) fn kv(&self, args: &[&str]) -> CommandResult {
        CommandResult::of(kv_command(args).env("KV_ENDPOINTS", self.endpoints()).output().unwrap())
    }

    /// Runs `kv` against the cluster, with input.
    pub(crate) fn kv_with_input(&self, args: &[&str], input: &[u8]) -> CommandResult {
        kv_with_input(args, &self.endpoints(), input)
    }

    /// Waits for a leader and returns its index in `nodes`.
    #[track_caller]
    pub(crate) fn leader(&self) -> usize {
        until("a leader", || {
            let result = self.kv(&["status", "--json"]);
            let status: serde_json::Value =
                serde_json::from_str(&result.out).map_err(|_| format!("{result:?}"))?;
            let id = status["leader"].as_u64().ok_or_else(|| result.out.clone())?;
            self.nodes.iter().position(|node| node.id == id).ok_or_else(|| format!("node {id} leads"))
        })
    }

    /// Returns the entry of node `id` in `kv status --json`. If the node is running, retries until the entry
    /// has its status.
    #[track_caller]
    pub(crate) fn status_of(&self, id: u64) -> serde_json::Value {
        let is_running = self.nodes.iter().any(|node| node.id == id && node.process.is_started());
        until("the status of a node", || {
            let result = self.kv(&["status", "--json"]);
            let status: serde_json::Value =
                serde_json::from_str(&result.out).map_err(|error| format!("{error}: {result:?}"))?;
            let members = status["members"].as_array().ok_or("no members")?;
            let member = members.iter().find(|member| member["member"]["id"] == id);
            let member = member.ok_or_else(|| format!("node {id} is not a member: {status}"))?;
            if is_running && member["status"].is_null() {
                Err(status.to_string())
            } else {
                Ok(member.clone())
            }
        })
    }
}
