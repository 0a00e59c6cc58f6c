//! The dashboard of a host process.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use openconsensus_tests::eventually;
use serde_json::Value;

use crate::host::{Host, SHARDS};

pub(crate) fn get(address: &str, path: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.lines().next().unwrap().to_owned(), body.to_owned())
}

#[tokio::test]
async fn dashboard_shows_hosts_and_regions() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(SHARDS);
    command.args(["serve", "7", "--listen", "127.0.0.1:0", "--dashboard", "127.0.0.1:0", "--data-dir"]);
    let host = Host::spawn(command.arg(dir.path()));
    let ready = host.ready.as_deref().unwrap_or_default();
    let address = ready.split("dashboard at http://").nth(1).unwrap_or_else(|| panic!("{ready:?}"));
    let address = address.trim_end().trim_end_matches('/');

    let store = eventually("the region to have a leader", || {
        let (_, body) = get(address, "/store.json");
        let store: Option<Value> = serde_json::from_str(&body).ok();
        store.filter(|store| store["regions"][0]["leader"] == 7).ok_or(body)
    })
    .await;
    assert_eq!(store["hosts"][0]["id"], 7, "{store}");
    assert_eq!(store["regions"][0]["hosts"], serde_json::json!([7]), "{store}");
    assert!(store["regions"][0]["doing"].is_null(), "there is no other host for a replica: {store}");
    assert_eq!(store["regions"][0]["state"], "under-replicated", "{store}");
    let (status, page) = get(address, "/");
    assert!(status.ends_with("200 OK") && page.contains("store.json"), "{status}");
    assert!(get(address, "/elsewhere").0.contains("404"));
}

#[tokio::test]
async fn neither_the_pages_nor_the_log_show_a_key() {
    let dir = tempfile::tempdir().unwrap();
    let serve = "serve 1 --listen 127.0.0.1:0 --metrics 127.0.0.1:0 --dashboard 127.0.0.1:0 --data-dir data";
    let host = Host::spawn(Command::new(SHARDS).current_dir(&dir).args(serve.split(' ')));
    let run = |line: &str| {
        let output =
            Command::new(SHARDS).args(line.split(' ')).env("SHARDS_HOSTS", host.address()).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    run("txn a=1 secret=2");
    let store = eventually("the split", || {
        run("split secret");
        let (_, body) = get(&host.nth_address(2), "/store.json");
        let store: Value = serde_json::from_str(&body).unwrap_or_default();
        if store["regions"][1].is_object() { Ok(body) } else { Err(body) }
    })
    .await;
    assert!(run("regions").contains("secret"));
    let [metrics, health] = ["/metrics", "/health"].map(|path| get(&host.nth_address(1), path).1);
    for text in [store, metrics, health, host.stderr()] {
        // `Debug` prints a key as a list of numbers.
        assert!(!text.contains("secret") && !text.contains("115, 101, 99"), "{text}");
    }
}
