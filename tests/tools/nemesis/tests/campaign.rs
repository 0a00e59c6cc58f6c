//! Short campaigns: one that must find nothing, and one whose reads are stale, which must be found; stored histories.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use openconsensus_nemesis::{Against, Campaign, Fault, KvHistory, Reads, recheck};
use openconsensus_tests::linearizability::{KvRequest, KvResponse, Outcome};
use tokio::sync::Mutex;

/// One campaign at a time: each keeps a whole machine busy.
static MACHINE: Mutex<()> = Mutex::const_new(());

const PROGRAM: &str = env!("CARGO_BIN_EXE_openconsensus-nemesis");

fn campaign(against: Against, folder: &Path, reads: Reads, seconds: u64) -> Campaign {
    if matches!(against, Against::Shards) {
        let probe = tempfile::tempdir().unwrap();
        let disk = openconsensus_harness::SmallDisk::mount(&probe.path().join("disk"), 1).unwrap();
        assert!(disk.is_some(), "the full-disk fault needs permission to mount");
    }
    let seed = std::env::var("SEED").ok().map_or(1, |seed| seed.parse().expect("SEED is a number"));
    let duration = Duration::from_secs(seconds);
    Campaign {
        against,
        program: PathBuf::from(PROGRAM),
        duration,
        seed,
        clients: 10,
        reads,
        folder: folder.to_owned(),
    }
}

/// A busy machine does less in the same time: campaigns are repeated, each twice as long, until one has done enough. The last
/// has this length.
const SECONDS_MAX: u64 = 40;

/// Nothing may be wrong.
async fn is_well(against: Against, mut seconds: u64) {
    let _machine = MACHINE.lock().await;
    loop {
        let folder = tempfile::tempdir().unwrap();
        let campaign = campaign(against, folder.path(), Reads::Linearizable, seconds);
        let summary = match campaign.run(|what| println!("{what}")).await {
            Ok(summary) => summary,
            Err(failed) => {
                let kept = folder.keep();
                panic!("{}\n\nkept in {}; SEED={} repeats it", failed.error, kept.display(), campaign.seed);
            }
        };
        println!("{summary}");
        assert_eq!(recheck(&folder.path().join("history.jsonl")).unwrap(), summary.report);
        let faults = summary.faults.values().sum::<u64>();
        if 3 <= faults && 100 < summary.counts.returned && 0 < summary.keys {
            return;
        }
        assert!(seconds < SECONDS_MAX, "hardly anything was done to the cluster or asked of it");
        seconds *= 2;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn five_nodes_of_kv_under_faults_are_linearizable() {
    is_well(Against::Kv, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs permission to mount"]
async fn five_hosts_of_shards_under_faults_are_linearizable_and_lose_no_money() {
    is_well(Against::Shards, 6).await;
}

/// Something must be found.
async fn is_found_to_be_stale(against: Against) {
    let _machine = MACHINE.lock().await;
    let mut seconds = 2;
    loop {
        let folder = tempfile::tempdir().unwrap();
        let ended = campaign(against, folder.path(), Reads::Stale, seconds).run(|_| {}).await;
        let found = ended.err().and_then(|failed| Some((failed.report?, failed.history?)));
        if let Some((report, history)) = found.filter(|(report, _)| !report.violations.is_empty()) {
            println!("{report}");
            assert_eq!(recheck(&history).unwrap().violations, report.violations);
            return;
        }
        assert!(seconds < SECONDS_MAX, "no stale read was found in {seconds} s");
        seconds *= 2;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn stale_reads_of_kv_are_found() {
    is_found_to_be_stale(Against::Kv).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs permission to mount"]
async fn stale_reads_of_shards_are_found() {
    is_found_to_be_stale(Against::Shards).await;
}

#[test]
fn a_stored_history_is_checked_again_by_command() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("history.jsonl");
    let checked = |second: &str| {
        let mut history = KvHistory::new();
        for (client, value) in [(1, "a"), (2, second)] {
            let write = history.call(client, Duration::from_millis(client), KvRequest::put("k", value));
            history.end(write, Duration::from_millis(client), Outcome::Returned(KvResponse::Done));
        }
        let read = history.call(3, Duration::from_millis(3), KvRequest::get("k"));
        let seen = KvResponse::Value(Some("a".to_string()));
        history.end(read, Duration::from_millis(4), Outcome::Returned(seen));
        history.write(File::create(&file).unwrap()).unwrap();
        Command::new(PROGRAM).arg("--check").arg(&file).output().unwrap()
    };
    let right = checked("a");
    assert!(right.status.success() && String::from_utf8_lossy(&right.stdout).starts_with("linearizable"));
    let wrong = checked("b");
    let text = String::from_utf8_lossy(&wrong.stderr).into_owned();
    assert!(!wrong.status.success() && text.contains("client 3: get → \"a\""), "{text}");
    std::fs::write(&file, "no history").unwrap();
    let none = Command::new(PROGRAM).arg("--check").arg(&file).output().unwrap();
    assert!(!none.status.success() && String::from_utf8_lossy(&none.stderr).contains("line 1"));
}

#[test]
fn every_fault_has_a_name_of_its_own() {
    let names: std::collections::BTreeSet<_> = Fault::ALL.iter().map(Fault::to_string).collect();
    assert_eq!(names.len(), Fault::ALL.len());
}
