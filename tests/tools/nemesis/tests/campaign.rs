//! Short nemesis runs, which must pass with linearizable reads and fail with stale ones, and the rechecking
//! of stored histories.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use openconsensus_nemesis::{Against, Campaign, Fault, KvHistory, Reads, recheck};
use openconsensus_tests::linearizability::{KvRequest, KvResponse, Outcome};
use tokio::sync::Mutex;

/// One run at a time, because each saturates the machine.
static MACHINE: Mutex<()> = Mutex::const_new(());

const PROGRAM: &str = env!("CARGO_BIN_EXE_openconsensus-nemesis");

fn campaign(against: Against, dir: &Path, reads: Reads, seconds: u64) -> Campaign {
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
        folder: dir.to_owned(),
    }
}

/// A busy machine gets less done, so a run is repeated with twice the duration until it has enough coverage,
/// or reaches this duration.
const SECONDS_MAX: u64 = 40;

async fn assert_run_passes(against: Against, mut seconds: u64) {
    let _machine = MACHINE.lock().await;
    loop {
        let dir = tempfile::tempdir().unwrap();
        let campaign = campaign(against, dir.path(), Reads::Linearizable, seconds);
        let summary = match campaign.run(|what| println!("{what}")).await {
            Ok(summary) => summary,
            Err(failed) => {
                let kept = dir.keep();
                panic!("{}\n\nkept in {}; SEED={} repeats it", failed.error, kept.display(), campaign.seed);
            }
        };
        println!("{summary}");
        assert_eq!(recheck(&dir.path().join("history.jsonl")).unwrap(), summary.report);
        let faults = summary.faults.values().sum::<u64>();
        if 3 <= faults && 100 < summary.counts.returned && 0 < summary.keys {
            return;
        }
        assert!(seconds < SECONDS_MAX, "too few faults or operations in the longest run");
        seconds *= 2;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a long run"]
async fn kv_is_linearizable_under_faults() {
    assert_run_passes(Against::Kv, 4).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs permission to mount"]
async fn shards_is_linearizable_and_keeps_its_balance_under_faults() {
    assert_run_passes(Against::Shards, 6).await;
}

async fn assert_stale_reads_are_detected(against: Against) {
    let _machine = MACHINE.lock().await;
    let mut seconds = 2;
    loop {
        let dir = tempfile::tempdir().unwrap();
        let result = campaign(against, dir.path(), Reads::Stale, seconds).run(|_| {}).await;
        let found = result.err().and_then(|failed| Some((failed.report?, failed.history?)));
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
async fn stale_reads_of_kv_are_detected() {
    assert_stale_reads_are_detected(Against::Kv).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs permission to mount"]
async fn stale_reads_of_shards_are_detected() {
    assert_stale_reads_are_detected(Against::Shards).await;
}

#[test]
fn check_flag_rechecks_a_stored_history() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("history.jsonl");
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
    let valid = checked("a");
    assert!(valid.status.success() && String::from_utf8_lossy(&valid.stdout).starts_with("linearizable"));
    let stale = checked("b");
    let text = String::from_utf8_lossy_owned(stale.stderr);
    assert!(!stale.status.success() && text.contains("client 3: get → \"a\""), "{text}");
    std::fs::write(&file, "no history").unwrap();
    let malformed = Command::new(PROGRAM).arg("--check").arg(&file).output().unwrap();
    assert!(!malformed.status.success() && String::from_utf8_lossy(&malformed.stderr).contains("line 1"));
}

#[test]
fn fault_names_are_unique() {
    let names: std::collections::BTreeSet<_> = Fault::ALL.iter().map(Fault::to_string).collect();
    assert_eq!(names.len(), Fault::ALL.len());
}
