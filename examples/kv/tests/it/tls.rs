//! Nodes and clients that speak TLS: trying it out, changing to it, changing certificates and ports, and who is refused.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command as Program;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kv::client::{Client, ClientOptions, Command};
use openconsensus_network_grpc::{Tls, TlsConfig};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::nodes::{Cluster, Node, PATIENCE, free_address, kv, responded, until};

/// For clients, which replace their connections at half of it. Nodes keep to the default: a write may take seconds on a busy machine,
/// and must not lose its connection.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(1);

/// A folder that `kv certs` has filled.
struct Certs(PathBuf);

impl Certs {
    fn new(folder: &Path, more: &[&str]) -> Self {
        let certs = Self(folder.to_owned());
        certs.add(more);
        certs
    }

    fn add(&self, more: &[&str]) {
        kv(&[&["certs", self.0.to_str().unwrap()], more].concat()).ok();
    }

    fn path(&self, name: &str) -> String {
        self.0.join(name).to_str().unwrap().to_owned()
    }

    /// The arguments for whoever has the certificate of that name.
    fn args(&self, name: &str) -> Vec<String> {
        let mut args = vec!["--tls-cert".into(), self.path(&format!("{name}.pem"))];
        args.extend(["--tls-key".into(), self.path(&format!("{name}-key.pem"))]);
        args.extend(["--tls-ca".into(), self.path("ca.pem")]);
        args
    }

    fn client(&self) -> Tls {
        let [cert, key, ca] = ["client.pem", "client-key.pem", "ca.pem"].map(|name| self.path(name));
        let connection_age_ms_max = CONNECTION_AGE_MAX.as_millis() as u64;
        Tls::new(TlsConfig { connection_age_ms_max, ..TlsConfig::new("kv", cert, key, ca) }).unwrap()
    }
}

fn texts(args: &[String]) -> Vec<&str> {
    args.iter().map(String::as_str).collect()
}

/// Whoever reached the port of a node could read and write everything.
#[test]
fn a_client_that_cannot_prove_who_it_is_is_refused_and_told_why() {
    let folder = tempfile::tempdir().unwrap();
    let certs = Certs::new(&folder.path().join("certs"), &["1"]);
    let other = Certs::new(&folder.path().join("other"), &[]);
    let mut node = Node::new(folder.path(), 1);
    node.address = format!("{}/{}", node.address, free_address());
    let list = format!("1={}", node.address);
    node.start(&[&["--init", list.as_str()], &*texts(&certs.args("node-1"))].concat());
    let put = |args: &[String], more: &[&str]| node.kv(&[&["put", "a", "1"], &*texts(args), more].concat());
    put(&certs.args("client"), &[]).ok();

    // At once: it does not wait for something that does not change by itself.
    let refused = |args: &[String], more: &[&str], says: &str| {
        put(args, &[more, &["--timeout", "60"]].concat()).fails(5, says);
    };
    refused(&[], &[], "this node speaks only TLS");
    refused(&other.args("client"), &[], "the peer's certificate was issued by a CA that is not in");
    // It knows the node's authority, but not the other way round.
    fs::copy(certs.path("ca.pem"), other.path("ca.pem")).unwrap();
    refused(&other.args("client"), &[], "unknown CA");
    // One authority for two clusters.
    fs::remove_file(certs.path("client.pem")).unwrap();
    fs::remove_file(certs.path("client-key.pem")).unwrap();
    certs.add(&["--cluster", "bills"]);
    refused(&certs.args("client"), &[], "not valid for name \"client.kv.openconsensus\"");
    refused(
        &certs.args("client"),
        &["--cluster", "bills"],
        "not valid for name \"node.bills.openconsensus\"",
    );
    // It is over at once.
    fs::remove_file(certs.path("client.pem")).unwrap();
    fs::remove_file(certs.path("client-key.pem")).unwrap();
    certs.add(&["--days", "0"]);
    until("the end of a certificate", || {
        let ended = put(&certs.args("client"), &["--timeout", "1"]);
        if ended.err.contains("it has expired") { Ok(()) } else { Err(format!("{ended:?}")) }
    });
}

/// In a rolling change, the next node would be restarted while the peers of this one refuse it.
#[test]
fn a_node_with_the_certificate_of_another_one_does_not_start() {
    let folder = tempfile::tempdir().unwrap();
    let certs = Certs::new(&folder.path().join("certs"), &["1"]);
    let node = Node::new(folder.path(), 2);
    for (name, says) in [("node-1", "node-2.kv.openconsensus"), ("client", "node-2.kv.openconsensus")] {
        node.start_fails(&[&["--join"], &*texts(&certs.args(name))].concat()).fails(
            2,
            &format!("{name}.pem: invalid peer certificate: certificate not valid for name \"{says}\""),
        );
    }
}

#[test]
fn renewal_replaces_an_expired_ca_and_keeps_the_rest_of_its_file() {
    let directory = tempfile::tempdir().unwrap();
    let (certs, other) = (Certs(directory.path().into()), Certs::new(&directory.path().join("other"), &[]));
    let (key, mut params) = (rcgen::KeyPair::generate().unwrap(), rcgen::CertificateParams::default());
    params.distinguished_name.push(rcgen::DnType::CommonName, "authority of openconsensus");
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let (expired, before) =
        (params.self_signed(&key).unwrap().pem(), fs::read_to_string(other.path("ca.pem")).unwrap());
    fs::write(certs.path("ca-key.pem"), key.serialize_pem()).unwrap();
    fs::write(certs.path("ca.pem"), format!("{before}{expired}# after\n")).unwrap();

    assert!(kv(&["certs", &certs.path(""), "1"]).ok().contains("renewed the CA"));
    let renewed = fs::read_to_string(certs.path("ca.pem")).unwrap();
    assert!(renewed.starts_with(&before) && renewed.ends_with("\n# after\n") && !renewed.contains(&expired));
    let status = Runtime::new().unwrap().block_on(certs.client().status());
    assert!(status.error.is_none() && Some(status.certificate_expires) < status.ca_expires, "{status:?}");
    certs.add(&["2"]);
    assert_eq!(fs::read_to_string(certs.path("ca.pem")).unwrap(), renewed);

    fs::write(certs.path("ca.pem"), expired).unwrap();
    let started =
        Node::new(directory.path(), 1).start_fails(&[&["--join"], &*texts(&certs.args("node-1"))].concat());
    started.fails(2, "a CA whose certificate has expired");
}

/// The operator heard only that the node did not answer, and looked for it where it was.
#[test]
#[ignore = "needs a long run"]
fn a_node_of_another_authority_is_not_added_and_its_certificate_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let certs = Certs::new(&folder.path().join("certs"), &["1"]);
    let other = Certs::new(&folder.path().join("other"), &["2"]);
    let [mut node, mut new] = [1, 2].map(|id| Node::new(folder.path(), id));
    let list = format!("1={}", node.address);
    node.start(&[&["--init", list.as_str()], &*texts(&certs.args("node-1"))].concat());
    new.start(&[&["--join"], &*texts(&other.args("node-2"))].concat());
    let member = format!("2={}", new.address);
    let added = node.kv(&[&["member", "add", &member], &*texts(&certs.args("client"))].concat());
    added.fails(5, "the peer's certificate was issued by a CA that is not in");
}

/// A node has taken its port and still opens its files: it answers nobody yet. A write that was never sent to it was of
/// unknown outcome, and no other node was asked.
#[test]
fn a_write_goes_elsewhere_when_a_node_does_not_answer_yet() {
    let folder = tempfile::tempdir().unwrap();
    let certs = Certs::new(&folder.path().join("certs"), &["1"]);
    let mut node = Node::new(folder.path(), 1);
    let list = format!("1={}", node.address);
    node.start(&[&["--init", list.as_str()], &*texts(&certs.args("node-1"))].concat());
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints = format!("{},{}", silent.local_addr().unwrap(), node.address);
    kv(&[&["put", "a", "1", "--endpoints", &endpoints], &*texts(&certs.args("client"))].concat()).ok();
}

/// Clients that write without a pause, and end with the first write that was not carried out.
struct Load {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<Result<(), String>>>,
}

impl Load {
    /// Every second write goes through a stream, if `streams`.
    fn begin(runtime: &Runtime, endpoints: &str, tls: Option<Tls>, streams: bool) -> Self {
        let endpoints = endpoints.split(',').map(str::to_owned).collect();
        let client = Client::new(endpoints, ClientOptions { tls, timeout: PATIENCE, ..Default::default() });
        let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let task = |key: usize| {
            let (client, stop, written) = (client.clone(), stop.clone(), written.clone());
            runtime.spawn(async move {
                let writer = client.writer();
                for count in 0_u64.. {
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let key = format!("load{key}");
                    let put = Command::Put { key, value: count.to_string().into_bytes() };
                    let streamed = streams && count % 2 == 0;
                    let done = if streamed { writer.apply(put).await } else { client.apply(put).await };
                    done.map_err(|error| format!("write {count}: {error}"))?;
                    written.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_millis(50)).await; // paces the writers
                }
                Ok(())
            })
        };
        let tasks = (0..4).map(task).collect();
        Self { stop, written, tasks }
    }

    /// Waits until some more writes are done, and `time` is over.
    fn goes_on(&self, time: Duration) {
        let (begin, before) = (Instant::now(), self.written.load(Ordering::Relaxed));
        until("more writes", || {
            let written = self.written.load(Ordering::Relaxed) - before;
            let has_ended = self.tasks.iter().any(JoinHandle::is_finished);
            let is_over = 50 <= written && time <= begin.elapsed();
            if is_over || has_ended { Ok(()) } else { Err(format!("{written} writes")) }
        });
    }

    fn end(self, runtime: &Runtime) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            runtime.block_on(task).unwrap().unwrap();
        }
    }
}

/// Restarts a node, and waits until it is back: it follows a leader before the next one leaves.
fn restart(node: &mut Node, args: &[String], client: &[&str]) {
    assert!(node.terminate().success(), "{}", node.log());
    node.start(&texts(args));
    until("a node that has caught up", || {
        let read = node.kv(&[&["get", "started", "--timeout", "5"], client].concat());
        if read.code == Some(0) { Ok(()) } else { Err(format!("{read:?}")) }
    });
}

/// From plain connections to TLS, and from one authority to another: nobody has to stop writing for that.
#[test]
#[ignore = "needs a long run"]
fn a_cluster_changes_to_tls_and_to_another_authority_without_a_failed_write() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::start_with_two_ports();
    let certs = Certs::new(&cluster.folder.path().join("certs"), &["1", "2", "3"]);
    let next = Certs::new(&cluster.folder.path().join("next"), &["1", "2", "3"]);
    let client = certs.args("client");
    let of_node = |id: u64| certs.args(&format!("node-{id}"));

    let plain = Load::begin(&runtime, &cluster.endpoints(), None, false);
    plain.goes_on(Duration::ZERO);
    for node in &mut cluster.nodes {
        let args = [of_node(node.id), vec!["--tls-optional".into()]].concat();
        restart(node, &args, &[]);
    }
    let encrypted = Load::begin(&runtime, &cluster.endpoints(), Some(certs.client()), false);
    encrypted.goes_on(Duration::ZERO);
    plain.end(&runtime);
    for node in &mut cluster.nodes {
        let args = of_node(node.id);
        restart(node, &args, &texts(&client));
    }
    encrypted.end(&runtime);
    let encrypted = Load::begin(&runtime, &cluster.endpoints(), Some(certs.client()), true);
    cluster.kv(&["get", "started"]).fails(5, "this node speaks only TLS");

    // First everybody trusts both, then certificates change, then the old authority goes. No process is restarted for that.
    let read = |certs: &Certs, name: &str| fs::read_to_string(certs.path(name)).unwrap();
    let write = |name: &str, text: &str| {
        fs::write(certs.path("new"), text).unwrap();
        fs::rename(certs.path("new"), certs.path(name)).unwrap();
    };
    write("ca.pem", &(read(&certs, "ca.pem") + &read(&next, "ca.pem")));
    encrypted.goes_on(CONNECTION_AGE_MAX);
    for name in ["node-1", "node-2", "node-3", "client"] {
        for file in [format!("{name}-key.pem"), format!("{name}.pem")] {
            write(&file, &read(&next, &file));
        }
    }
    encrypted.goes_on(CONNECTION_AGE_MAX);
    write("ca.pem", &read(&next, "ca.pem"));
    encrypted.goes_on(CONNECTION_AGE_MAX);
    // Both ways between this node and the others need new connections.
    restart(&mut cluster.nodes[0], &of_node(1), &texts(&next.args("client")));
    encrypted.end(&runtime);
}

/// Clients keep the port that they know, and are never sent to that of the peers.
#[test]
#[ignore = "needs a long run"]
fn a_cluster_gets_ports_for_peers_alone_without_a_failed_write() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::start(3, &[]);
    let known = cluster.endpoints();
    let load = Load::begin(&runtime, &known, None, true);
    load.goes_on(Duration::ZERO);
    for node in &mut cluster.nodes {
        node.address = format!("{}/{}", free_address(), node.address);
        restart(node, &[], &[]);
        node.kv(&["member", "address", &format!("{}={}", node.id, node.address)]).ok();
    }
    load.goes_on(Duration::ZERO);
    load.end(&runtime);
    kv(&["get", "started", "--endpoints", &known]).ok();
    let (peers, _) = cluster.nodes[0].address.split_once('/').unwrap();
    responded(|| kv(&["get", "started", "--endpoints", peers, "--timeout", "1"]))
        .fails(3, "only peers are served on this port");
}

/// Other machines must not reach a node that believes everybody.
#[test]
fn without_tls_a_node_listens_on_this_machine_only_unless_it_is_told_to() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::new(folder.path(), 1);
    let port = node.address.rsplit(':').next().unwrap().to_owned();
    let here = node.address.clone();
    node.address = format!("0.0.0.0:{port}");
    let args = ["--join", "--advertise", &here];
    node.start_fails(&args).fails(2, "other machines can reach 0.0.0.0");
    assert!(!node.dir.exists(), "it has touched its folder");
    // While a cluster changes over, whoever comes without TLS is served too.
    let certs = Certs::new(&folder.path().join("certs"), &["1"]).args("node-1");
    let optional = [&args[..], &["--tls-optional"], &texts(&certs)].concat();
    node.start_fails(&optional).fails(2, "other machines can reach 0.0.0.0");
    node.start(&[&args[..], &["--insecure"]].concat());
}

/// Everybody in the network could read them, though the node spoke TLS with everybody else.
#[test]
fn metrics_are_for_this_machine_only_unless_the_node_is_told_otherwise() {
    let folder = tempfile::tempdir().unwrap();
    let certs = Certs::new(&folder.path().join("certs"), &["1"]);
    let mut node = Node::new(folder.path(), 1);
    let tls = certs.args("node-1");
    let args = [&["--join", "--metrics", "0.0.0.0:0"], &texts(&tls)[..]].concat();
    node.start_fails(&args)
        .fails(2, "other machines can reach 0.0.0.0:0, and there is no TLS on the port for metrics");
    assert!(!node.dir.exists(), "it has touched its folder");
    node.start(&[&args[..], &["--insecure"]].concat());
}

/// The commands of the README, as they stand there but for the ports.
#[test]
fn the_readme_tells_how_to_try_it_out() {
    let readme = include_str!("../../README.md");
    let (_, section) = readme.split_once("## TLS\n").expect("a section");
    let (_, script) = section.split_once("```sh\n").expect("commands");
    let (script, _) = script.split_once("```").expect("their end");
    let folder = tempfile::tempdir().unwrap();
    let nodes: Vec<Node> = (1..=3).map(|id| Node::new(folder.path(), id)).collect();
    let mut script = format!("set -e\ntrap 'kill $(jobs -p)' EXIT\n{script}");
    for node in &nodes {
        script = script.replace(&format!("127.0.0.1:700{}", node.id), &node.address);
    }
    // As in all tests: on a busy machine a slow leader keeps its leadership.
    script = script.replace("--init $LIST", "--init $LIST --election-timeout-ms 2000");
    // The port of each node in the loop.
    let ports = nodes.iter().map(|node| format!("{}) echo {};;", node.id, node.address)).collect::<String>();
    script = script.replace("127.0.0.1:700$i", &format!("$(case $i in {ports} esac)"));
    let program = Path::new(env!("CARGO_BIN_EXE_kv"));
    let path = format!("{}:{}", program.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let ended = Program::new("bash")
        .args(["-c", &script])
        .env("PATH", path)
        .env("KV_TIMEOUT", "60")
        .current_dir(folder.path())
        .output()
        .unwrap();
    let (out, err) = (String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
    assert!(ended.status.success() && out.ends_with("hello\n"), "{out}\n{err}");
}

#[test]
fn the_key_of_another_ca_issues_no_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let [certs, other] = ["certs", "other"].map(|name| Certs::new(&directory.path().join(name), &[]));
    fs::copy(other.path("ca.pem"), certs.path("ca.pem")).unwrap();
    kv(&["certs", &certs.path(""), "1"]).fails(1, "matches ca-key.pem");
    assert!(!certs.0.join("node-1-key.pem").exists());
}

#[test]
fn tls_faults_appear_in_the_fencing_log_and_the_status() {
    let directory = tempfile::tempdir().unwrap();
    let [certs, other] = ["1", "2"].map(|id| Certs::new(&directory.path().join(id), &[id]));
    let [mut node, mut old] = [1, 2].map(|id| Node::new(directory.path(), id));
    let args = [certs.args("node-1"), vec![format!("--init=1={}", node.address)]].concat();
    node.start(&texts(&args));
    node.kill();
    fs::write(node.dir.join("fence-targets"), format!("{} {}\n", "7".repeat(32), old.address)).unwrap();
    node.start(&texts(&args));
    let shows = |words: &[&str], text: String| {
        if text.lines().any(|line| words.iter().all(|word| line.contains(word))) { Ok(()) } else { Err(text) }
    };
    until("a closed port", || shows(&["INFO", "cannot fence"], node.log()));
    old.start(&[&["--join"], &*texts(&other.args("node-2"))].concat());
    until("an untrusted node", || shows(&["WARN", "cannot fence", "certificate"], node.log()));

    fs::write(certs.path("node-1.pem"), "corrupt").unwrap();
    let status = || node.kv(&[&["status"], &*texts(&certs.args("client"))].concat()).out;
    until("a failed reload", || shows(&["node 1: TLS reload failed"], status()));
}
