//! The commands of the README do what it says.

use std::path::Path;
use std::process::{Command, Stdio};

use openconsensus_harness::{Child, free_addresses};

use crate::{LEASE, parse, run, token};

#[test]
#[cfg_attr(not(unix), ignore = "needs a Unix shell")]
fn three_nodes_start_and_grant_a_lease() {
    let mut blocks = include_str!("../../README.md").split("```");
    let mut script = blocks.find(|block| block.contains("lease serve")).unwrap().to_owned();
    for (port, address) in (7001..).zip(free_addresses(3).unwrap()) {
        script = script.replace(&format!("127.0.0.1:{port}"), &address.to_string());
    }
    let dir = tempfile::tempdir().unwrap();
    let path = format!("{}:{}", Path::new(LEASE).parent().unwrap().display(), std::env::var("PATH").unwrap());
    let (mut exports, mut nodes, mut outputs) = (String::new(), Vec::new(), Vec::new());
    for line in script.lines().skip(1).filter(|line| !line.is_empty()) {
        if line.starts_with("export ") {
            exports += &format!("{line}\n");
            continue;
        }
        let mut shell = Command::new("sh");
        shell.current_dir(&dir).env("PATH", &path).env("LEASE_TIMEOUT", "60");
        shell.arg("-c").arg(format!("{exports}exec {}", line.trim_end_matches('&')));
        if line.ends_with('&') {
            nodes.push(Child::spawn(shell.stdout(Stdio::null())).unwrap());
        } else {
            outputs.push(run(&mut shell));
        }
    }
    let [granted, denied, queried, released, status] = &outputs[..] else { panic!("{outputs:?}") };
    assert!(parse(granted)["holder"] == "a" && (0, 0) < token(&parse(granted)), "{granted}");
    assert_eq!([denied, queried], [granted, granted]);
    assert_eq!(released, "null\n");
    assert!(status.contains("leader") && status.matches("127.0.0.1:").count() >= nodes.len(), "{status}");
}
