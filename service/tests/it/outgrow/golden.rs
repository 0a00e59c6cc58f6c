//! Directories that releases left before, during and after a conversion open intact.

use std::fs;
use std::path::Path;
use std::process::Command;

use openconsensus_service::outgrow::Outgrown;
use openconsensus_service::store::Fjall;

use super::{C, FJALL_SUMS, Sites, Stopped, Tables, on_leader, open};
use crate::common::{Counters, add};

type OnFjall = Outgrown<Counters, Fjall<C, Tables>>;

/// The steps of a conversion to redb, after its commit.
const STEPS: usize = 5;

/// Writes one node's directory at each stage.
async fn record(root: &Path) {
    let node = Stopped::new().await;
    let save = |name: &str| {
        assert!(Command::new("cp").arg("-R").arg(&node.dir).arg(root.join(name)).status().unwrap().success())
    };
    save("unconverted");
    save("fjall");
    open::<OnFjall>(&root.join("fjall")).unwrap();
    node.assert_converts();
    let conversion = node.rewind();
    save("uncommitted");
    conversion.commit().unwrap();
    for step in 0..=STEPS {
        save(&format!("step-{step}"));
        assert_eq!(conversion.step().unwrap(), step < STEPS);
    }
}

#[tokio::test]
async fn released_directories_open_at_each_stage_of_a_conversion() {
    if let Some(root) = std::env::var_os("RECORD_OUTGROWN") {
        return record(root.as_ref()).await;
    }
    for release in ["df0c0f0", "c7a456d", "4aa9991", "5a74f3f", "d9c9af3", "207718a", "0fd09305"] {
        check(release).await;
    }
}

async fn check(release: &str) {
    println!("the directories of {release}");
    let archive = format!("{}/tests/golden/outgrown-{release}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let sites = Sites::new(1);
    let root = sites.root.path().to_owned();
    assert!(Command::new("tar").args(["-xzf", &archive]).current_dir(&root).status().unwrap().success());
    let node = Stopped::read(sites, &root.join("unconverted")).await;

    let (log, mut state, reader) = open::<OnFjall>(&root.join("fjall")).unwrap();
    node.assert_kept(log.opened_state(), &mut state);
    assert_eq!(*reader.view().unwrap().get(FJALL_SUMS, "a").unwrap().unwrap(), 5_i64.to_be_bytes());

    let steps = (0..=STEPS).map(|step| format!("step-{step}"));
    for stage in steps.chain(["unconverted".into(), "uncommitted".into()]) {
        println!("{stage}");
        fs::rename(root.join(stage), &node.dir).unwrap();
        node.assert_converts();
        let running = node.sites.after(1).start().await.unwrap();
        running.raft().skip_start_wait();
        let rafts = [running.raft().clone()];
        // The recorded session has expired by now, and a sole voter applies each accepted write.
        let sum = on_leader(&rafts, async |raft| raft.write(add("a", 10)).await).await;
        assert_eq!(sum, 16, "the snapshot has 5, and the log adds 1");
        running.shutdown().await;
        drop(rafts);
        fs::remove_dir_all(&node.dir).unwrap();
    }
}
