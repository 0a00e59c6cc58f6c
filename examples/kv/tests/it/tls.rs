//! TLS between nodes and clients: setup, rolling migration, certificate rotation, port changes and rejected
//! peers.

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
use tonic::codegen::{Service as _, http};

use crate::nodes::{Cluster, Node, TIMEOUT, free_address, kv, responded, until};

/// The maximum connection age for clients, which reconnect at half of it. Nodes keep the default, because a
/// write can take seconds on a busy machine and must not lose its connection.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(1);

/// A directory of certificates from `kv certs`.
struct Certs(PathBuf);

impl Certs {
    fn new(directory: &Path, extra: &[&str]) -> Self {
        let certs = Self(directory.to_owned());
        certs.add(extra);
        certs
    }

    fn add(&self, extra: &[&str]) {
        kv(&[&["certs", self.0.to_str().unwrap()], extra].concat()).ok();
    }

    fn path(&self, name: &str) -> String {
        self.0.join(name).to_str().unwrap().to_owned()
    }

    /// Returns the TLS flags for the certificate `name`.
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

fn as_strs(args: &[String]) -> Vec<&str> {
    args.iter().map(String::as_str).collect()
}

#[test]
fn oversized_file_is_rejected_by_its_size() {
    for name in ["ca.pem", "ca-key.pem", "client.pem", "client-key.pem"] {
        let directory = tempfile::tempdir().unwrap();
        let certs = Certs::new(directory.path(), &[]);
        fs::File::create(certs.path(name)).unwrap().set_len((64 << 20) + 1).unwrap();
        if name.starts_with("ca") {
            kv(&["certs", &certs.path("")]).fails(1, "at most 64 MiB");
        }
        if name != "ca-key.pem" {
            let status = ["status", "--endpoints", &free_address()];
            kv(&[&status[..], &as_strs(&certs.args("client"))].concat()).fails(2, "at most 64 MiB");
        }
    }
}

/// Reaching a node's port must not be enough to read or write data.
#[test]
fn unauthenticated_client_is_rejected_with_reason() {
    let directory = tempfile::tempdir().unwrap();
    let certs = Certs::new(&directory.path().join("certs"), &["1"]);
    let other = Certs::new(&directory.path().join("other"), &[]);
    let mut node = Node::new(directory.path(), 1);
    node.address = format!("{}/{}", node.address, free_address());
    let list = format!("1={}", node.address);
    node.start(&[&["--init", list.as_str()], &*as_strs(&certs.args("node-1"))].concat());
    let put =
        |args: &[String], extra: &[&str]| node.kv(&[&["put", "a", "1"], &*as_strs(args), extra].concat());
    put(&certs.args("client"), &[]).ok();

    // These errors are permanent, so the client fails immediately instead of retrying until its timeout.
    let assert_rejected = |args: &[String], extra: &[&str], message: &str| {
        put(args, &[extra, &["--timeout", "60"]].concat()).fails(5, message);
    };
    assert_rejected(&[], &[], "this node speaks only TLS");
    assert_rejected(&other.args("client"), &[], "the peer's certificate was issued by a CA that is not in");
    // The client trusts the node's CA, but the node does not trust the client's.
    fs::copy(certs.path("ca.pem"), other.path("ca.pem")).unwrap();
    assert_rejected(&other.args("client"), &[], "unknown CA");
    // Two clusters share one CA.
    fs::remove_file(certs.path("client.pem")).unwrap();
    fs::remove_file(certs.path("client-key.pem")).unwrap();
    certs.add(&["--cluster", "bills"]);
    assert_rejected(&certs.args("client"), &[], "not valid for name \"client.kv.openconsensus\"");
    assert_rejected(
        &certs.args("client"),
        &["--cluster", "bills"],
        "not valid for name \"node.bills.openconsensus\"",
    );
    // A certificate that is valid for 0 days expires immediately.
    fs::remove_file(certs.path("client.pem")).unwrap();
    fs::remove_file(certs.path("client-key.pem")).unwrap();
    certs.add(&["--days", "0"]);
    until("the certificate to expire", || {
        let result = put(&certs.args("client"), &["--timeout", "1"]);
        result.err.contains("it has expired").ok_or_else(|| format!("{result:?}"))
    });
}

/// Otherwise a rolling restart would move on to the next node while the peers reject this one.
#[test]
fn node_with_wrong_certificate_does_not_start() {
    let directory = tempfile::tempdir().unwrap();
    let certs = Certs::new(&directory.path().join("certs"), &["1"]);
    let node = Node::new(directory.path(), 2);
    for (name, message) in [("node-1", "node-2.kv.openconsensus"), ("client", "node-2.kv.openconsensus")] {
        node.start_fails(&[&["--join"], &*as_strs(&certs.args(name))].concat()).fails(
            2,
            &format!("{name}.pem: invalid peer certificate: certificate not valid for name \"{message}\""),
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
        Node::new(directory.path(), 1).start_fails(&[&["--join"], &*as_strs(&certs.args("node-1"))].concat());
    started.fails(2, "a CA whose certificate has expired");
}

/// The error must name the certificate problem. "No response" would make the operator look for a node that is
/// down.
#[test]
#[ignore = "needs a long run"]
fn member_add_reports_untrusted_certificate() {
    let directory = tempfile::tempdir().unwrap();
    let certs = Certs::new(&directory.path().join("certs"), &["1"]);
    let other = Certs::new(&directory.path().join("other"), &["2"]);
    let [mut node, mut new] = [1, 2].map(|id| Node::new(directory.path(), id));
    let list = format!("1={}", node.address);
    node.start(&[&["--init", list.as_str()], &*as_strs(&certs.args("node-1"))].concat());
    node.kv(&[&["put", "started", "yes"], &*as_strs(&certs.args("client"))].concat()).ok();
    node.kill();
    node.start(&[&["--join"], &*as_strs(&certs.args("node-1"))].concat());
    new.start(&[&["--join"], &*as_strs(&other.args("node-2"))].concat());
    let member = format!("2={}", new.address);
    let added = node.kv(&[&["member", "add", &member], &*as_strs(&certs.args("admin"))].concat());
    added.fails(5, "the peer's certificate was issued by a CA that is not in");
}

/// A starting node has bound its port but does not respond until its files are open. The write was never sent
/// to it, so the client must try another node instead of reporting an unknown outcome.
#[test]
fn write_fails_over_when_handshake_hangs() {
    let directory = tempfile::tempdir().unwrap();
    let certs = Certs::new(&directory.path().join("certs"), &["1"]);
    let mut node = Node::new(directory.path(), 1);
    let list = format!("1={}", node.address);
    node.start(&[&["--init", list.as_str()], &*as_strs(&certs.args("node-1"))].concat());
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoints = format!("{},{}", silent.local_addr().unwrap(), node.address);
    kv(&[&["put", "a", "1", "--endpoints", &endpoints], &*as_strs(&certs.args("client"))].concat()).ok();
}

/// Clients that write continuously. Each stops at its first failed write.
struct Load {
    stop: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<Result<(), String>>>,
}

impl Load {
    /// If `streams` is set, every second write goes through a stream.
    fn begin(runtime: &Runtime, endpoints: &str, tls: Option<Tls>, streams: bool) -> Self {
        let endpoints = endpoints.split(',').map(str::to_owned).collect();
        let client = Client::new(endpoints, ClientOptions { tls, timeout: TIMEOUT, ..Default::default() });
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

    /// Waits until 50 more writes have succeeded and `time` has passed, or until a client has stopped.
    fn wait_for_progress(&self, time: Duration) {
        let (begin, before) = (Instant::now(), self.written.load(Ordering::Relaxed));
        until("more writes", || {
            let written = self.written.load(Ordering::Relaxed) - before;
            let has_ended = self.tasks.iter().any(JoinHandle::is_finished);
            let is_done = 50 <= written && time <= begin.elapsed();
            if is_done || has_ended { Ok(()) } else { Err(format!("{written} writes")) }
        });
    }

    fn end(self, runtime: &Runtime) {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            runtime.block_on(task).unwrap().unwrap();
        }
    }
}

/// Restarts a node and waits until it serves reads, so that a rolling restart never has two nodes down.
fn restart(node: &mut Node, args: &[String], client: &[&str]) {
    assert!(node.terminate().success(), "{}", node.log());
    node.start(&as_strs(args));
    until("a node that has caught up", || {
        let read = node.kv(&[&["get", "started", "--timeout", "5"], client].concat());
        if read.code == Some(0) { Ok(()) } else { Err(format!("{read:?}")) }
    });
}

/// Migrates from plaintext to TLS and then rotates the CA, all under write load.
#[test]
#[ignore = "needs a long run"]
fn tls_migration_and_ca_rotation_fail_no_writes() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::start_with_two_ports();
    let certs = Certs::new(&cluster.folder.path().join("certs"), &["1", "2", "3"]);
    let next = Certs::new(&cluster.folder.path().join("next"), &["1", "2", "3"]);
    let client = certs.args("client");
    let of_node = |id: u64| certs.args(&format!("node-{id}"));

    let plain = Load::begin(&runtime, &cluster.endpoints(), None, false);
    plain.wait_for_progress(Duration::ZERO);
    for node in &mut cluster.nodes {
        let args = [of_node(node.id), vec!["--tls-optional".into()]].concat();
        restart(node, &args, &[]);
    }
    let encrypted = Load::begin(&runtime, &cluster.endpoints(), Some(certs.client()), false);
    encrypted.wait_for_progress(Duration::ZERO);
    plain.end(&runtime);
    for node in &mut cluster.nodes {
        let args = of_node(node.id);
        restart(node, &args, &as_strs(&client));
    }
    encrypted.end(&runtime);
    let encrypted = Load::begin(&runtime, &cluster.endpoints(), Some(certs.client()), true);
    cluster.kv(&["get", "started"]).fails(5, "this node speaks only TLS");

    // Rotate without restarts: trust both CAs, replace the certificates, and then drop the old CA.
    let read = |certs: &Certs, name: &str| fs::read_to_string(certs.path(name)).unwrap();
    let write = |name: &str, text: &str| {
        fs::write(certs.path("new"), text).unwrap();
        fs::rename(certs.path("new"), certs.path(name)).unwrap();
    };
    write("ca.pem", &(read(&certs, "ca.pem") + &read(&next, "ca.pem")));
    encrypted.wait_for_progress(CONNECTION_AGE_MAX);
    for name in ["node-1", "node-2", "node-3", "client"] {
        for file in [format!("{name}-key.pem"), format!("{name}.pem")] {
            write(&file, &read(&next, &file));
        }
    }
    encrypted.wait_for_progress(CONNECTION_AGE_MAX);
    write("ca.pem", &read(&next, "ca.pem"));
    encrypted.wait_for_progress(CONNECTION_AGE_MAX);
    // The restart forces new peer connections in both directions.
    restart(&mut cluster.nodes[0], &of_node(1), &as_strs(&next.args("client")));
    encrypted.end(&runtime);
}

/// Clients keep using the old port, and are never redirected to the peer port.
#[test]
#[ignore = "needs a long run"]
fn adding_peer_ports_fails_no_writes() {
    let runtime = Runtime::new().unwrap();
    let mut cluster = Cluster::start(3, &[]);
    let known = cluster.endpoints();
    let load = Load::begin(&runtime, &known, None, true);
    load.wait_for_progress(Duration::ZERO);
    for node in &mut cluster.nodes {
        node.address = format!("{}/{}", free_address(), node.address);
        restart(node, &[], &[]);
        node.kv(&["member", "address", &format!("{}={}", node.id, node.address)]).ok();
    }
    load.wait_for_progress(Duration::ZERO);
    load.end(&runtime);
    kv(&["get", "started", "--endpoints", &known]).ok();
    let (peers, _) = cluster.nodes[0].address.split_once('/').unwrap();
    responded(|| kv(&["get", "started", "--endpoints", peers, "--timeout", "1"]))
        .fails(3, "only peers are served on this port");
}

/// A node that authenticates no peer or client must not be reachable from other machines by default.
#[test]
fn plaintext_beyond_loopback_requires_insecure() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = Node::new(directory.path(), 1);
    let port = node.address.rsplit(':').next().unwrap().to_owned();
    let here = node.address.clone();
    node.address = format!("0.0.0.0:{port}");
    let args = ["--join", "--advertise", &here];
    node.start_fails(&args).fails(2, "other machines can reach 0.0.0.0");
    assert!(!node.dir.exists(), "the data directory was created");
    // `--tls-optional` also accepts plaintext connections, so the same rule applies.
    let certs = Certs::new(&directory.path().join("certs"), &["1"]).args("node-1");
    let optional = [&args[..], &["--tls-optional"], &as_strs(&certs)].concat();
    node.start_fails(&optional).fails(2, "other machines can reach 0.0.0.0");
    let monitored = [&args[..], &["--metrics", "0.0.0.0:0", "--expose-monitoring"]].concat();
    node.start_fails(&monitored).fails(2, "without TLS any client there controls the cluster");
    node.start(&[&args[..], &["--insecure"]].concat());
}

/// The metrics port has no TLS, even if the node's other ports do.
#[test]
fn metrics_beyond_loopback_require_their_own_flag() {
    let directory = tempfile::tempdir().unwrap();
    let certs = Certs::new(&directory.path().join("certs"), &["1"]);
    let mut node = Node::new(directory.path(), 1);
    let tls = certs.args("node-1");
    let args = [&["--join", "--metrics", "0.0.0.0:0"], &as_strs(&tls)[..]].concat();
    node.start_fails(&args)
        .fails(2, "other machines can reach 0.0.0.0:0, and there is no TLS on the port for metrics");
    assert!(!node.dir.exists(), "the data directory was created");
    node.start(&[&args[..], &["--expose-monitoring"]].concat());
}

/// The protocol of `kv` has its own copies of the admin calls.
#[test]
fn client_certificate_uses_data_and_reads_the_condition_but_does_not_administer() {
    let directory = tempfile::tempdir().unwrap();
    let certs = Certs::new(&directory.path().join("certs"), &["1"]);
    let mut node = Node::new(directory.path(), 1);
    let list = format!("1={}", node.address);
    node.start(&[&["--init", list.as_str()], &*as_strs(&certs.args("node-1"))].concat());
    let run = |name: &str, args: &[&str]| node.kv(&[args, &as_strs(&certs.args(name))].concat());
    for args in [&["put", "a", "1"][..], &["export"], &["status"], &["member", "list"], &["zones", "show"]] {
        run("client", args).ok();
    }
    // An operator whose CA has issued no admin certificate yet.
    for file in ["admin.pem", "admin-key.pem"] {
        fs::remove_file(certs.path(file)).unwrap();
    }
    run("client", &["config", "show"]).fails(5, "use admin.pem, which `kv certs DIR` adds");
    certs.add(&[]);
    run("admin", &["config", "show"]).ok();

    let schema = include_str!("../../proto/kv.proto");
    let methods = schema.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    let allowed = Runtime::new().unwrap().block_on(async {
        let endpoint = format!("http://{}", node.address).parse().unwrap();
        let mut channel = certs.client().connect_client(&endpoint).await.unwrap();
        let mut allowed = Vec::new();
        for method in methods {
            std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
            let request = http::Request::post(format!("/kv.v1.Kv/{method}"));
            let request = request.header("content-type", "application/grpc").body(tonic::body::Body::empty());
            let response = channel.call(request.unwrap()).await.unwrap();
            let status = tonic::Status::from_header_map(response.headers());
            if status.is_none_or(|status| status.code() != tonic::Code::PermissionDenied) {
                allowed.push(method);
            }
        }
        allowed
    });
    assert_eq!(allowed, ["BeginSession", "Apply", "ApplyStream", "Get", "Scan", "Watch", "Checksum"]);
}

/// Runs the TLS commands of the README, with free ports and a longer election timeout.
#[test]
fn readme_tls_commands_work() {
    let readme = include_str!("../../README.md");
    let (_, section) = readme.split_once("## TLS\n").expect("a section");
    let (_, script) = section.split_once("```sh\n").expect("commands");
    let (script, _) = script.split_once("```").expect("a closing fence");
    let directory = tempfile::tempdir().unwrap();
    let nodes: Vec<Node> = (1..=3).map(|id| Node::new(directory.path(), id)).collect();
    let mut script = format!("set -e\ntrap 'kill $(jobs -p)' EXIT\n{script}");
    for node in &nodes {
        script = script.replace(&format!("127.0.0.1:700{}", node.id), &node.address);
    }
    // As in the other tests, a busy machine must not cause an election.
    script = script.replace("--init $LIST", "--init $LIST --election-timeout-ms 2000");
    // Maps the loop variable to each node's address.
    let ports = nodes.iter().map(|node| format!("{}) echo {};;", node.id, node.address)).collect::<String>();
    script = script.replace("127.0.0.1:700$i", &format!("$(case $i in {ports} esac)"));
    let program = Path::new(env!("CARGO_BIN_EXE_kv"));
    let path = format!("{}:{}", program.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let result = Program::new("bash")
        .args(["-c", &script])
        .env("PATH", path)
        .env("KV_TIMEOUT", "60")
        .current_dir(directory.path())
        .output()
        .unwrap();
    let (out, err) = (String::from_utf8_lossy(&result.stdout), String::from_utf8_lossy(&result.stderr));
    assert!(result.status.success() && out.ends_with("hello\n"), "{out}\n{err}");
}

#[test]
fn naming_one_more_node_keeps_the_existing_certificates() {
    let directory = tempfile::tempdir().unwrap();
    let certs = Certs::new(directory.path(), &["1"]);
    let read = || ["node-1.pem", "node-1-key.pem"].map(|name| fs::read(certs.path(name)).unwrap());
    let before = read();
    assert!(kv(&["certs", &certs.path(""), "1,2"]).ok().contains("node-2\nkept as they are: node-1"));
    assert_eq!(read(), before);
    fs::remove_file(certs.path("node-2.pem")).unwrap();
    kv(&["certs", &certs.path(""), "2"]).fails(1, "exists without node-2.pem");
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
    node.start(&as_strs(&args));
    node.kill();
    fs::write(node.dir.join("fence-targets"), format!("{} {}\n", "7".repeat(32), old.address)).unwrap();
    node.start(&as_strs(&args));
    let shows = |words: &[&str], text: String| {
        text.lines().any(|line| words.iter().all(|word| line.contains(word))).ok_or(text)
    };
    until("a closed port", || shows(&["INFO", "cannot fence"], node.log()));
    old.start(&[&["--join"], &*as_strs(&other.args("node-2"))].concat());
    until("an untrusted node", || shows(&["WARN", "cannot fence", "certificate"], node.log()));

    fs::write(certs.path("node-1.pem"), "corrupt").unwrap();
    let status = || node.kv(&[&["status"], &*as_strs(&certs.args("client"))].concat()).out;
    until("a failed reload", || shows(&["node 1: TLS reload failed"], status()));
}
