//! The runbook: its commands do what it says, and its messages are those of the programs.
//!
//! A block marked `console` has commands, which begin with `$ `, and what they print. `…` stands for anything
//! there, and one space for any white space. Each section of the runbook begins with the cluster that the
//! first one has started, with pinned nodes and a pinned shell.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use tempfile::TempDir;

use crate::nodes::{Cluster, Node, free_address, until};

/// The pages with `console` blocks or tables of messages. The first is the runbook.
static PAGES: LazyLock<[String; 2]> = LazyLock::new(|| {
    let read = |name| fs::read_to_string(format!("../../service/guide/{name}.md")).unwrap();
    ["runbook", "members"].map(read)
});

/// The heading and text of each section that has commands.
fn sections() -> Vec<(&'static str, &'static str)> {
    let parts = PAGES.iter().flat_map(|page| page.split("\n## ").skip(1));
    let parts = parts.filter(|part| part.contains("```console\n"));
    parts.map(|part| part.split_once('\n').expect("a section has a text")).collect()
}

/// The commands of a section with what they print.
fn commands(heading: &str) -> Vec<(String, String)> {
    let (_, text) = *sections().iter().find(|(name, _)| *name == heading).expect("a section of this name");
    let blocks = text.split("```console\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let commands = blocks.flat_map(|block| {
        assert!(block.starts_with("$ "), "a block of {heading:?} does not begin with a command: {block}");
        block[2..].split("\n$ ")
    });
    let split = |command: &str| {
        let (line, prints) = command.split_once('\n').unwrap_or((command, ""));
        (line.to_owned(), prints.to_owned())
    };
    commands.map(split).collect()
}

/// Whether `text` is what `pattern` says.
fn fits(pattern: &str, text: &str) -> bool {
    let plain = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (pattern, text) = (plain(pattern), plain(text));
    let Some((begin, rest)) = pattern.split_once('…') else { return pattern == text };
    let (middle, end) = rest.rsplit_once('…').unwrap_or(("", rest));
    let found = middle.split('…').try_fold(text.strip_prefix(begin), |text, part| {
        text.map(|text| text.split_once(part).map(|(_, rest)| rest))
    });
    found.flatten().is_some_and(|text| text.ends_with(end))
}

/// As [`fits`], for lines in any order.
fn fits_in_any_order(pattern: &str, text: &str) -> bool {
    pattern.lines().count() == text.lines().count()
        && pattern.lines().all(|pattern| text.lines().any(|line| fits(pattern, line)))
}

/// The node id in a `ready` line, unless the line omits it.
fn id_of(ready: &str) -> Option<&str> {
    ready.strip_prefix("ready: node ")?.split(' ').next().filter(|id| id.parse::<u64>().is_ok())
}

/// The last cluster id in `text`.
fn cluster_id_in(text: &str) -> Option<&str> {
    text.split(|c: char| !c.is_ascii_hexdigit()).rfind(|word| word.len() == 32)
}

/// The machines that the page speaks of.
struct Machines {
    /// By the number in their names: `node1` and `new1` are the first.
    nodes: BTreeMap<u64, Node>,
    /// The addresses, directories and generated ids of the page, and what they are here.
    names: Vec<(String, String)>,
    /// What the page has exported.
    variables: BTreeMap<String, String>,
    folder: TempDir,
}

impl Machines {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
        let mut names: Vec<_> = (1..=4).map(|id| (format!("node{id}:7001"), free_address())).collect();
        names.extend((1..=3).map(|id| (format!("new{id}:7001"), free_address())));
        for (page, here) in [("/var/lib/kv", "data"), ("/etc/kv", "certs"), ("/backup", "backup")] {
            fs::create_dir(path(here)).unwrap();
            names.push((page.into(), path(here)));
        }
        let mut machines = Self { nodes: BTreeMap::new(), names, variables: BTreeMap::new(), folder };
        let (introduction, _) = PAGES[0].split_once("\n## ").unwrap();
        for line in introduction.lines().filter_map(|line| line.strip_prefix("export ")) {
            machines.export(&machines.here(line));
        }
        machines
    }

    /// The cluster of the first section, after the restart with which the pin takes effect.
    fn pinned() -> Self {
        let mut machines = Self::new();
        machines.run(FIRST);
        assert_eq!(machines.variables["KV_CLUSTER_ID"], machines.variables["KV_REQUIRE_CLUSTER_ID"]);
        (1..=3).for_each(|id| machines.node(id).kill());
        for id in 1..=3 {
            machines.serve(&format!("--listen node{id}:7001 --data-dir /var/lib/kv/{id}"));
        }
        until("pinned nodes", || {
            let printed = machines.shell("kv put greeting hello && kv status");
            printed.contains("pinned to it: all nodes").ok_or(printed)
        });
        machines
    }

    /// Where the page's `name` is here.
    fn here(&self, name: &str) -> String {
        self.names.iter().fold(name.to_owned(), |text, (page, here)| text.replace(page, here))
    }

    fn export(&mut self, assignments: &str) {
        let pairs = assignments.split(' ').map(|assignment| assignment.split_once('=').unwrap());
        self.variables.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }

    /// The page's variables, with the certificate `name` in place of `node`.
    fn variables_with(&self, name: &str) -> BTreeMap<String, String> {
        let mut variables = self.variables.clone();
        variables.insert("KV_TLS_CERT".into(), self.here(&format!("/etc/kv/{name}.pem")));
        variables.insert("KV_TLS_KEY".into(), self.here(&format!("/etc/kv/{name}-key.pem")));
        variables
    }

    /// Runs a command in an operator's shell, and returns what it prints.
    fn shell(&self, line: &str) -> String {
        let program = Path::new(env!("CARGO_BIN_EXE_kv")).parent().unwrap();
        let path = format!("{}:{}", program.display(), std::env::var("PATH").unwrap());
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &format!("exec 2>&1; {line}")]).env("PATH", path).env("KV_TIMEOUT", "60");
        let output = command.envs(self.variables_with("admin")).stdin(Stdio::null()).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    /// Starts a node with the page's arguments of `kv serve`, and returns what it prints.
    fn serve(&mut self, line: &str) -> String {
        let expand = |line: String, (name, value): (_, &String)| line.replace(&format!("${name}"), value);
        let line = self.variables.iter().fold(line.to_owned(), expand);
        let mut args: Vec<&str> = line.split_whitespace().collect();
        let mut take = |name: &str| {
            let place = args.iter().position(|arg| *arg == name)?;
            args.drain(place..place + 2).nth(1)
        };
        let (address, dir) =
            (take("--listen").expect("an address"), take("--data-dir").expect("a directory"));
        let machine = address.trim_start_matches(char::is_alphabetic).strip_suffix(":7001").unwrap();
        let variables = if args.contains(&"--id") {
            let mut variables = self.variables_with(&format!("node-{machine}"));
            variables.remove("KV_PEERS");
            variables
        } else {
            self.variables.clone()
        };
        let args: Vec<String> = args.iter().map(|arg| self.here(arg)).collect();
        let (address, dir, number) = (self.here(address), self.here(dir), machine.parse().unwrap());
        let node = self.nodes.entry(number).or_insert_with(|| Node::new(self.folder.path(), number));
        (node.address, node.dir) = (address, dir.into());
        node.start_without_id(&variables, &args.iter().map(String::as_str).collect::<Vec<_>>());
        node.ready.clone()
    }

    fn run(&mut self, heading: &str) {
        for (line, prints) in commands(heading) {
            let command = self.here(&line);
            let stopped = line.strip_prefix("ssh node").and_then(|rest| rest.split_once(" systemctl "));
            let printed = if let Some(args) = line.strip_prefix("kv serve ") {
                let ready = self.serve(args);
                // An id that the page has shown before must not change.
                let is_new = |id: &&str| !args.contains("--id") && self.here(id) == *id;
                if let Some(id) = id_of(&prints).filter(is_new) {
                    self.names.push((id.to_owned(), id_of(&ready).expect("an id").to_owned()));
                }
                ready
            } else if let Some(assignments) = command.strip_prefix("export ") {
                self.export(assignments);
                String::new()
            } else if let Some((machine, _)) = stopped {
                assert!(self.node(machine.parse().unwrap()).terminate().success());
                String::new()
            } else if ["kv status", "kv transfer", "kv member list"].contains(&&*line) {
                // An operator tries again, too. Members are listed in the order of their random ids.
                let fits = if line == "kv member list" { fits_in_any_order } else { fits };
                until(&format!("{line:?} of {heading:?} to print {}", self.here(&prints)), || {
                    let printed = self.shell(&command);
                    self.learn_cluster_id(&prints, &printed);
                    fits(&self.here(&prints), &printed).ok_or(printed)
                });
                continue;
            } else {
                self.shell(&command)
            };
            self.learn_cluster_id(&prints, &printed);
            let expected = self.here(&prints);
            assert!(fits(&expected, &printed), "{heading}: {line}\nprints\n{printed}\nand not\n{expected}");
        }
    }

    /// A cluster id that the page shows for the first time stands for the one that the command has printed.
    fn learn_cluster_id(&mut self, prints: &str, printed: &str) {
        if let (Some(page), Some(here)) = (cluster_id_in(prints), cluster_id_in(printed))
            && self.here(page) == page
        {
            self.names.push((page.to_owned(), here.to_owned()));
        }
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).expect("the node has been started")
    }

    /// Its machine has burnt.
    fn lose(&mut self, id: u64) {
        self.node(id).kill();
        fs::remove_dir_all(&self.node(id).dir).unwrap();
    }
}

const FIRST: &str = "Start a cluster";
const BY_HAND: &str = "Assigning ids by hand";

/// Makes a test of each section, which gets the machines as the section expects to find them.
macro_rules! sections {
    ($($test:ident: $heading:literal $(, |$prepared:ident| $prepare:block)?;)*) => {
        const RUN: &[&str] = &[FIRST, $($heading,)* BY_HAND];
        $(#[test]
        #[ignore = "needs some seconds and, for a full disk, permission to mount"]
        fn $test() {
            let mut machines = Machines::pinned();
            $(let $prepared = &mut machines; $prepare)?
            machines.run($heading);
        })*
    };
}

sections! {
    a_node_is_added: "Add a node";
    a_damaged_node_is_replaced: "Replace a damaged node", |machines| {
        let node = machines.node(2);
        node.kill();
        for file in fs::read_dir(node.dir.join("log")).unwrap().map(|entry| entry.unwrap().path()) {
            if file.extension().is_some_and(|ending| ending == "segment") {
                fs::File::options().write(true).open(file).unwrap().write_all_at(b"damage", 100).unwrap();
            }
        }
    };
    a_node_is_removed: "Remove a node";
    a_node_moves: "Move a node to another address";
    all_nodes_move: "All addresses have changed", |machines| {
        (1..=3).for_each(|id| machines.node(id).kill());
    };
    a_node_is_upgraded: "Upgrade";
    a_backup_is_made: "Back up";
    a_backup_is_restored: "Restore a backup", |machines| {
        machines.run("Back up");
        (1..=3).for_each(|id| machines.lose(id));
    };
    a_restore_is_rehearsed: "Rehearse a restore", |machines| {
        machines.run("Back up");
    };
    a_lost_majority_is_given_up: "The majority is lost", |machines| {
        (1..=2).for_each(|id| machines.lose(id));
    };
    a_full_disk_gets_room: "A disk is full", |machines| {
        (1..=3).for_each(|id| machines.lose(id));
        machines.node(1).mount_small_disk(160);
        machines.export(&machines.here("KV_PEERS=node1:7001"));
        machines.variables.retain(|name, _| !name.ends_with("CLUSTER_ID"));
        let options = UNLIMITED_LOG.join(" ");
        machines.serve(&format!("--listen node1:7001 --data-dir /var/lib/kv/1 --disk-reserve-bytes 41943040 {options}"));
        let value = "x".repeat(1 << 18);
        fs::write(machines.here("/backup/values"), format!("key\t{value}\n").repeat(16)).unwrap();
        until("the disk to be full", || {
            let printed = machines.shell(&machines.here("kv import /backup/values --format tsv"));
            printed.contains("nearly full").ok_or(printed)
        });
    };
    certificates_are_renewed: "New certificates";
    an_unhealthy_node_is_explained: "A node is unhealthy", |machines| {
        let snapshots = machines.node(3).dir.join("snapshots");
        fs::remove_dir_all(&snapshots).unwrap();
        fs::write(&snapshots, "not a directory").unwrap();
        until("a failed build", || {
            let printed = machines.shell(&machines.here("kv snapshot --node node3:7001"));
            printed.contains("Not a directory").ok_or(printed)
        });
    };
    slow_writes_are_explained: "Writes are slow";
}

#[test]
#[ignore = "needs some seconds"]
fn a_node_with_the_variable_of_another_cluster_exits_with_5() {
    let mut machines = Machines::new();
    machines.run(FIRST);
    machines.node(3).kill();
    machines.export(&format!("KV_REQUIRE_CLUSTER_ID={}", "7".repeat(32)));
    let serve = "KV_TLS_CERT=/etc/kv/node.pem KV_TLS_KEY=/etc/kv/node-key.pem timeout 60 kv serve --listen node3:7001 \
                 --data-dir /var/lib/kv/3 --disk-reserve-bytes 0; echo exit $?";
    let printed = machines.shell(&machines.here(serve));
    assert!(fits("… has the data of cluster … move the directory aside… exit 5", &printed), "{printed}");
    assert!(!printed.contains("ready:"), "{printed}");
}

#[test]
#[ignore = "needs some seconds"]
fn restore_and_recover_take_another_clusters_data_only_if_it_is_named() {
    let mut machines = Machines::new();
    machines.run(FIRST);
    machines.run("Back up");
    (1..=3).for_each(|id| machines.node(id).kill());
    let source = machines.variables.remove("KV_REQUIRE_CLUSTER_ID").unwrap();
    assert_eq!(machines.variables.remove("KV_CLUSTER_ID"), Some(source.clone()));
    let new = machines.here("/var/lib/kv/new");
    for command in ["kv restore /backup/monday", "kv recover /var/lib/kv/1 --yes"] {
        let command = machines.here(&format!("{command} --address node1:7001 --data-dir /var/lib/kv/new"));
        for variable in ["KV_REQUIRE_CLUSTER_ID", "KV_CLUSTER_ID"] {
            let pinned = format!("{variable}={} {command}", "7".repeat(32));
            let printed = machines.shell(&format!("{pinned}; echo exit $?"));
            let refusal =
                format!("… is from cluster {source}, but {variable} is 777… --from-cluster {source} exit 5");
            assert!(fits(&refusal, &printed) && !Path::new(&new).exists(), "{printed}");
            let printed = machines.shell(&format!("{pinned} --from-cluster {source}; echo exit $?"));
            assert!(fits(&format!("…{source}… a new cluster is in … exit 0"), &printed), "{printed}");
            fs::remove_dir_all(&new).unwrap();
        }
    }
}

#[test]
fn ids_are_assigned_by_hand() {
    Machines::new().run(BY_HAND);
}

#[test]
fn every_section_is_run() {
    let headings: Vec<&str> = sections().into_iter().map(|(heading, _)| heading).collect();
    assert_eq!(headings, RUN);
}

const NEARLY_FULL: &str = "writes that add data are rejected";

/// What `kv import` reads: the keys `k0` to `k7`, with 1 MiB in all.
fn eight_values() -> String {
    let value = "x".repeat(128 << 10);
    (0..8).map(|key| format!("k{key}\t{value}\n")).collect()
}

/// Puts a file of somebody else on the disk of a node: of so many MiB, or as large as there is room for.
fn others(node: &Node, mib: usize) {
    let mut file = fs::File::create(node.dir.join("others")).unwrap();
    let _no_room = (0..mib).try_for_each(|_| file.write_all(&vec![1; 1 << 20]));
}

/// Others write on until the disk of a node is full to the last byte.
fn fill(node: &Node) {
    let file = fs::File::options().create(true).append(true).open(node.dir.join("others"));
    while file.as_ref().is_ok_and(|mut file| file.write_all(&[1; 1 << 16]).is_ok()) {}
}

/// With it, writes to the same keys fill a disk. By default, a node compacts its log before that.
const UNLIMITED_LOG: [&str; 2] = ["--snapshot-after-bytes", "0"];

/// The nodes had stopped when their disks were full. Started again, they could neither be read, nor could
/// anything be deleted.
#[test]
#[ignore = "needs permission to mount"]
fn a_cluster_whose_disks_are_all_full_can_be_read_and_deleted_from_and_recovers() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = (1..=3).map(|id| Node::new(folder.path(), id)).collect();
    let mut cluster = Cluster { nodes, folder };
    cluster.nodes.iter_mut().for_each(|node| node.mount_small_disk(64));
    let list = cluster.list();
    let options =
        [["--disk-reserve-bytes", "16777216"], ["--uncommitted-bytes", "4194304"], UNLIMITED_LOG].concat();
    for node in &mut cluster.nodes {
        node.start(&[&["--init", list.as_str()], &options[..]].concat());
    }
    cluster.elect_first();

    let others = |cluster: &Cluster, mib: usize| cluster.nodes.iter().for_each(|node| others(node, mib));
    let all_say = |cluster: &Cluster, what: &str| {
        let ids = cluster.nodes.iter().map(|node| node.id);
        let told: Vec<String> =
            ids.map(|id| cluster.status_of(id)["status"]["conditions"].to_string()).collect();
        told.iter().all(|told| told.contains(what)).ok_or_else(|| format!("{told:?}"))
    };
    let reads = |cluster: &Cluster, key: &str| {
        cluster.kv(&["put", "new", "1"]).fails(5, "nearly full");
        assert_eq!(cluster.kv(&["get", key]).ok().len(), (128 << 10) + 1);
    };
    let deletes = |cluster: &Cluster, key: &str| {
        cluster.kv(&["delete", key]).ok();
        cluster.kv(&["get", key]).fails(1, "");
    };
    let shortens_logs = |cluster: &Cluster| {
        for node in &cluster.nodes {
            node.kv(&["snapshot", "--node", &node.address]).ok();
            node.kv(&["purge", "--node", &node.address]).ok();
        }
    };
    let restart = |cluster: &mut Cluster| {
        cluster.nodes.iter_mut().for_each(Node::kill);
        cluster.nodes.iter_mut().for_each(|node| node.start(&options));
    };

    until("a disk to be nearly full", || {
        let ended = cluster.kv_with_input(&["import", "-"], eight_values().as_bytes());
        ended.err.contains(NEARLY_FULL).ok_or_else(|| format!("{ended:?}"))
    });
    // Half of each reserve is kept for that.
    cluster.nodes.iter().for_each(fill);
    until("all disks to be nearly full", || all_say(&cluster, NEARLY_FULL));
    reads(&cluster, "k0");
    let term = || cluster.status_of(1)["status"]["term"].clone();
    let before = term();
    std::thread::sleep(std::time::Duration::from_secs(3)); // paces the delete, so that a transfer would come first
    deletes(&cluster, "k0");
    assert_eq!(term(), before, "leadership moves between full disks");
    restart(&mut cluster);
    reads(&cluster, "k1");
    deletes(&cluster, "k1");

    until("all disks to be full, and the reserves too", || {
        cluster.nodes.iter().for_each(fill);
        all_say(&cluster, "nothing is written until")
    });
    reads(&cluster, "k2");
    cluster.kv(&["delete", "k2"]).fails(5, "nearly full");
    restart(&mut cluster);
    reads(&cluster, "k2");

    others(&cluster, 8);
    until("some room", || all_say(&cluster, NEARLY_FULL));
    (2..8).for_each(|key| deletes(&cluster, &format!("k{key}")));
    shortens_logs(&cluster);
    until("writes to go on", || {
        let ended = cluster.kv(&["put", "new", "1"]);
        if ended.code == Some(0) { Ok(()) } else { Err(format!("{ended:?}")) }
    });
}

#[test]
#[ignore = "needs permission to mount"]
fn a_leader_whose_disk_alone_is_full_hands_over() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster { nodes: (1..=3).map(|id| Node::new(folder.path(), id)).collect(), folder };
    cluster.nodes[0].mount_small_disk(64);
    let list = cluster.list();
    cluster
        .nodes
        .iter_mut()
        .for_each(|node| node.start(&["--init", &list, "--disk-reserve-bytes", "16777216"]));
    cluster.elect_first();
    cluster.transfer(&["1"]);
    let until_health = |expected: &str| {
        until(expected, || {
            Some(cluster.status_of(1)).filter(|one| one["health"] == expected).ok_or_else(String::new)
        });
    };

    // It leaves 2 MiB, less than a quarter of the reserve.
    let free = openconsensus_store_common::room::free_bytes(&cluster.nodes[0].dir).unwrap();
    others(&cluster.nodes[0], (free >> 20) as usize - 2);
    until_health("disk_full");
    until("another leader", || if cluster.leader() == 0 { Err(String::new()) } else { Ok(()) });
    cluster.kv(&["put", "new", "1"]).ok();
    others(&cluster.nodes[0], 0);
    until_health("ok");
}

/// Its leader has more room, and keeps accepting writes.
#[test]
#[ignore = "needs permission to mount"]
fn a_follower_whose_disk_gets_full_is_shown_and_goes_on_when_it_has_room() {
    let mut cluster = Cluster::start(2, &[]);
    let mut small = Node::new(cluster.folder.path(), 3);
    small.mount_small_disk(72);
    let options = [["--disk-reserve-bytes", "16777216"], UNLIMITED_LOG].concat();
    small.start(&[&["--join"], &options[..]].concat());
    others(&small, 40);
    cluster.kv(&["member", "add", &format!("3={}", small.address), "--wait", "60"]).ok();
    cluster.kv(&["member", "promote", "3"]).ok();
    cluster.nodes.push(small);
    let says = |cluster: &Cluster, what: &str| {
        let said = cluster.kv(&["status"]).out;
        said.contains(what).ok_or(said)
    };
    until("the disk to be nearly full", || {
        cluster.kv_with_input(&["import", "-"], eight_values().as_bytes()).ok();
        says(&cluster, "the leader may have more room")
    });
    // Only the leader's disk decides, whichever node a client asks first.
    cluster.nodes[2].kv(&["put", "through", "the follower"]).ok();
    cluster.kv_with_input(&["import", "-"], eight_values().repeat(30).as_bytes()).ok();
    assert_eq!(cluster.nodes[2].wait().code(), Some(6));
    assert!(cluster.nodes[2].log().contains("No space left on device"));
    until("the leader to miss it", || says(&cluster, "node 3 does not respond to the leader"));

    others(&cluster.nodes[2], 0);
    cluster.nodes[2].start(&options);
    let last = cluster.status_of(1)["status"]["last_index"].as_u64().unwrap();
    until("the node to have everything", || {
        let applied = cluster.status_of(3)["status"]["applied_index"].as_u64();
        if Some(last) <= applied { Ok(()) } else { Err(format!("{applied:?} of {last}")) }
    });
}

/// All sources below a folder, with texts that go over several lines in one.
fn sources(folder: &Path) -> String {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let text = |path: PathBuf| if path.is_dir() { sources(&path) } else { fs::read_to_string(path).unwrap() };
    let paths = paths.filter(|path| path.extension().is_none_or(|end| end != "md"));
    paths.map(text).collect::<String>().split("\\\n").map(str::trim_start).collect()
}

#[test]
fn the_errors_that_are_explained_are_those_of_the_programs() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let crates = [
        "openconsensus",
        "network-grpc",
        "stores/common",
        "stores/redb",
        "stores/state",
        "stores/wal",
        "service",
        "examples/common",
        "examples/kv",
    ];
    let sources: String = crates.iter().map(|name| sources(&root.join(name).join("src"))).collect();
    let tables = PAGES.iter().flat_map(|page| page.split("\n\n"));
    let tables =
        tables.filter(|table| table.starts_with("| message |") || table.starts_with("| slow stage |"));
    let cells = tables.flat_map(|table| table.lines().skip(2)).filter_map(|row| row.split('|').nth(1));
    let messages: Vec<&str> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(12 < messages.len());
    for part in messages.iter().flat_map(|message| message.split('…')).map(str::trim) {
        assert!(sources.contains(part), "no program says {part:?}");
    }
}
