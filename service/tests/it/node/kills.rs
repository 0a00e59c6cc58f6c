//! A node in memory, and a witness, are killed after each step of a first start and of a rejoin.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Output};
use std::{env, fs};

use super::files::start;

const TEST: &str = "node::kills::node_that_is_killed_at_any_step_of_a_first_start_or_rejoin_starts_again";

#[tokio::test]
#[ignore = "needs cc"]
async fn node_that_is_killed_at_any_step_of_a_first_start_or_rejoin_starts_again() {
    if let Ok(dir) = env::var("CHILD_DIR") {
        let node = start(dir.as_ref(), dir.ends_with("witness")).await.unwrap();
        println!("\nid {}", node.id());
        return node.shutdown().await;
    }
    let root = tempfile::tempdir().unwrap();
    let (source, shim) =
        (concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/node/kill.c"), root.path().join("kill.so"));
    assert!(
        Command::new("cc").args(["-shared", "-fPIC", source, "-o"]).arg(&shim).status().unwrap().success()
    );
    for (kind, rejoins) in [("full", 0), ("witness", 0), ("full", 2), ("witness", 2)] {
        let dir = root.path().join(kind);
        let run = |kill_after: Option<u32>| {
            let mut command = Command::new(env::current_exe().unwrap());
            command.args([TEST, "--exact", "--ignored", "--nocapture"]).env("CHILD_DIR", &dir);
            if let Some(step) = kill_after {
                command.env("LD_PRELOAD", &shim).env("KILL_AFTER", step.to_string());
            }
            command.output().unwrap()
        };
        for step in 1.. {
            let mut former = None;
            for _ in 0..rejoins {
                former = Some(id(&run(None)));
                fs::write(dir.join("backup"), "mine").unwrap();
                fs::create_dir_all(dir.join("retired/cluster.incomplete")).unwrap();
            }
            let is_killed = run(Some(step)).status.signal().is_some();
            let new = id(&run(None));
            if let Some(former) = former {
                assert!(new != former && dir.join("backup").exists(), "{kind}, step {step}");
                let retired = fs::read_to_string(dir.join("retired/cluster/node-id")).unwrap();
                assert!(retired.contains(&former), "{kind}, step {step}");
            }
            fs::remove_dir_all(&dir).unwrap();
            if !is_killed {
                assert!(10 < step, "the shim saw only {step} steps");
                break;
            }
        }
    }
}

#[track_caller]
fn id(output: &Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().find_map(|line| line.strip_prefix("id ")).unwrap().into()
}
