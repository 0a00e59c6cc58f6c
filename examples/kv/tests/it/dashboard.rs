//! The page that shows a cluster: its data, and how a browser shows them.

use std::env;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use openconsensus_harness::{Signal, send_signal};
use serde_json::Value;

use crate::nodes::scrape::ask;
use crate::nodes::{Cluster, Node, free_address, kv, until};

const WITH_PAGE: [&str; 2] = ["--dashboard", "127.0.0.1:0"];

/// Where the node says that its page is.
pub(crate) fn page_address(node: &Node) -> &str {
    let url = node.ready.split("dashboard at http://").nth(1).unwrap_or_else(|| panic!("{}", node.ready));
    url.split('/').next().unwrap()
}

/// Waits until the data of the page are as wanted.
#[track_caller]
pub(crate) fn shows(address: &str, what: &str, is_shown: impl Fn(&Value) -> bool) -> Value {
    until(what, || {
        let (status, _, body) = ask(address, "GET /cluster.json HTTP/1.1\r\nhost: x\r\n\r\n");
        // On a busy machine it may be that no node answers in time.
        let data = serde_json::from_str(&body).ok().filter(|_| status == "HTTP/1.1 200 OK");
        data.filter(|data| is_shown(data)).ok_or(body)
    })
}

fn is_well(data: &Value) -> bool {
    data["leader"].is_u64() && data["attention"] == serde_json::json!([])
}

#[test]
fn the_page_is_told_of_all_nodes_and_of_a_leader_that_dies() {
    let mut cluster = Cluster::start(3, &WITH_PAGE);
    let leader = cluster.leader();
    let (id, other) = (cluster.nodes[leader].id, (leader + 1) % 3);
    let address = page_address(&cluster.nodes[other]).to_owned();
    let before = shows(&address, "a cluster that is well", is_well);
    let members = before["members"].as_array().unwrap();
    assert!(members.len() == 3 && members.iter().all(|one| one["status"]["term"].is_u64()), "{before}");
    assert_eq!(before["host"], format!("node {}", cluster.nodes[other].id));
    let led = before["events"][0]["what"].as_str().unwrap();
    assert!(led.starts_with(&format!("node {id} leads in term ")), "{before}");

    cluster.nodes[leader].kill();
    let after = shows(&address, "another leader", |data| {
        data["leader"].as_u64().is_some_and(|leader| leader != id)
            && data["attention"]
                .to_string()
                .contains(&format!("node {id} does not respond to the leader: unreachable"))
    });
    let dead = after["members"].as_array().unwrap().iter().find(|one| one["member"]["id"] == id).unwrap();
    assert!(dead["status"].is_null() && dead["error"].is_string(), "{after}");
    let advice = after["attention"].to_string();
    assert!(advice.contains("Start it, or check the link to it."), "{advice}");
    let events = after["events"].as_array().unwrap();
    let leads = format!("node {} leads in term ", after["leader"]);
    assert!(events[0]["what"].as_str().unwrap().starts_with(&leads), "{events:?}");
    assert!(events[0]["at_ms"].as_u64() > before["events"][0]["at_ms"].as_u64(), "{events:?}");
}

#[test]
fn the_page_of_a_node_that_speaks_tls_shows_it_too() {
    let folder = tempfile::tempdir().unwrap();
    let certs = folder.path().join("certs");
    kv(&["certs", certs.to_str().unwrap(), "1"]).ok();
    let file = |name: &str| certs.join(name).to_str().unwrap().to_owned();
    let (cert, key, ca) = (file("node-1.pem"), file("node-1-key.pem"), file("ca.pem"));
    let mut node = Node::new(folder.path(), 1);
    node.address = format!("{}/{}", node.address, free_address());
    let list = format!("1={}", node.address);
    let tls = ["--tls-cert", &cert, "--tls-key", &key, "--tls-ca", &ca];
    node.start(&[&["--init", &list], &tls[..], &WITH_PAGE[..]].concat());
    shows(page_address(&node), "the node", is_well);
}

#[test]
fn the_demonstration_has_the_page_too() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_kv"));
    command.args(["demo", "--dashboard", "--election-timeout-ms", "2000"]).stderr(Stdio::piped());
    let mut demo = command.spawn().unwrap();
    let mut told = BufReader::new(demo.stderr.take().unwrap());
    let address = loop {
        let mut line = String::new();
        assert!(0 < told.read_line(&mut line).unwrap(), "it has ended");
        if let Some((_, address)) = line.trim().trim_end_matches('/').split_once("dashboard at http://") {
            break address.to_owned();
        }
    };
    let data =
        shows(&address, "three nodes", |data| data["members"].as_array().is_some_and(|all| all.len() == 3));
    assert_eq!(data["host"], "the demonstration");
    send_signal(demo.id(), Signal::Terminate).unwrap();
    demo.wait().unwrap();
}

/// A browser, if there is one.
fn browser() -> Option<PathBuf> {
    let folders: Vec<PathBuf> = env::split_paths(&env::var_os("PATH")?).collect();
    let names = ["chromium", "chromium-browser", "google-chrome"];
    names
        .iter()
        .flat_map(|name| folders.iter().map(move |folder| folder.join(name)))
        .find(|path| path.exists())
}

/// The page as the browser has it after some seconds.
fn render(browser: &PathBuf, address: &str) -> String {
    let profile = tempfile::tempdir().unwrap();
    let mut command = Command::new(browser);
    command.args([
        "--headless",
        "--disable-gpu",
        "--disable-quic",
        "--no-first-run",
        "--enable-logging=stderr",
    ]);
    command.args(["--disable-background-networking", "--disable-component-update", "--disable-sync"]);
    command.arg(format!("--user-data-dir={}", profile.path().display()));
    if fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0) {
        // It does not start for root otherwise.
        command.arg(concat!("--no-", "sand", "box"));
    }
    command.args(["--virtual-time-budget=5000", "--dump-dom", &format!("http://{address}/")]);
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !said.contains("Uncaught") && !said.contains("Refused"), "{said}");
    String::from_utf8(output.stdout).unwrap()
}

/// Waits until the browser has all `texts` on the page.
#[track_caller]
fn displays(browser: &PathBuf, address: &str, texts: &[&str]) {
    until("the page", || {
        let page = render(browser, address);
        let missing = texts.iter().find(|text| !page.contains(**text));
        missing.map_or(Ok(()), |text| Err(format!("{text:?} is not in {page}")))
    });
}

/// Serves `page` and nothing else, as if the node had ended after that. Returns where.
fn serve_once(page: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        // A browser may open connections that it does not need.
        let mut asks = listener
            .incoming()
            .flatten()
            .filter_map(|mut stream| (0 < stream.read(&mut [0; 4096]).ok()?).then_some(stream));
        let head = format!("HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ncontent-length: {}", page.len());
        write!(asks.next().unwrap(), "{head}\r\n\r\n{page}").unwrap();
    });
    address
}

#[test]
fn a_browser_shows_the_cluster_and_says_when_nobody_answers() {
    let Some(browser) = browser() else {
        // Past the harness, which keeps to itself what a test prints that succeeds.
        writeln!(std::io::stderr(), "NOT TRIED: the page in a browser, because Chromium is not installed")
            .unwrap();
        return;
    };
    let mut cluster = Cluster::start(3, &WITH_PAGE);
    let leader = cluster.leader();
    let (node, lost) = ((leader + 1) % 3, (leader + 2) % 3);
    let address = page_address(&cluster.nodes[node]).to_owned();
    let names: Vec<String> =
        cluster.nodes.iter().map(|node| format!("{} at {}", node.id, node.address)).collect();
    let nobody_is_missed = r#"<p id="lost" role="alert"></p>"#;
    let well = ["leads in term", "3 of 3 nodes respond", ">Nothing.</li>", nobody_is_missed];
    displays(
        &browser,
        &address,
        &[&well[..], &names.iter().map(String::as_str).collect::<Vec<_>>()].concat(),
    );

    cluster.nodes[lost].kill();
    let silent = [
        "2 of 3 nodes respond",
        "does not respond to the leader",
        ">no response</td>",
        ">unreachable</td>",
        ">no</td>",
    ];
    displays(&browser, &address, &silent);

    let (_, _, text) = ask(&address, "GET / HTTP/1.1\r\nhost: x\r\n\r\n");
    assert!(!text.contains("://"), "the page has something from elsewhere");
    let page = render(&browser, &serve_once(text));
    assert!(page.contains("The node has not responded since"), "{page}");
}
