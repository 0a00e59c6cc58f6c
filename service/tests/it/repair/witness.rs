//! Recovery with the logs of witnesses, on stores that the tests write themselves.

use std::path::{Path, PathBuf};
use std::{assert_matches, fs};

use openconsensus::unstable::MembershipFields;
use openconsensus::{
    AppliedState, ApplyBatch, ClusterId, Entries, Entry, HardState, LogId, LogTime, Membership,
    MessagePackCodec, Payload, RaftLogReader, RaftLogStorage, RaftStateMachine, RepairError, StoreId,
    TokioRuntime, Witness, WitnessReplay, replay_witness_log,
};
use openconsensus_memstore::{MemLog, MemWitnessStorage};
use openconsensus_service::repair::{Inspection, OldNodes, Survey, recover};
use openconsensus_service::store::Identity;
use openconsensus_service::{Error, InMemory};
use openconsensus_tests::{FaultyLog, StoreFaults};
use openconsensus_wal::{WalLog, WalOptions, WitnessFiles};

use super::stores::{Types, open, target};
use super::{assert_refused, image, run, stop, text};
use crate::common::{Counters, TIMEOUT, add, addresses, builder};

const REPLICA: u64 = 1;
const WITNESS: u64 = 3;

/// What a stopped node has.
#[derive(Clone, Copy, Debug)]
struct Stored {
    /// The term of each entry. The first is the membership, and each other adds its term to `n`.
    terms: &'static str,
    /// It has a snapshot there.
    purged: u64,
    commit: u64,
    cluster: u128,
}

fn stored(terms: &'static str, purged: u64, commit: u64) -> Stored {
    Stored { terms, purged, commit, cluster: 7 }
}

impl Stored {
    fn store(self, id: u64) -> StoreId {
        let new = if id < WITNESS { StoreId::new } else { StoreId::of_witness };
        new(self.cluster * 10 + u128::from(id))
    }

    fn entries(self) -> Entries<Types> {
        let nodes = (1..=4).map(|id| (id, format!("127.0.0.1:{id}"))).collect();
        let membership = MembershipFields {
            cluster: ClusterId::new(self.cluster),
            stores: (1..=4).map(|id| (id, self.store(id))).collect(),
            ..MembershipFields::from(&Membership::<Types>::of_voters(nodes))
        };
        let entry = |(index, term): (u64, char)| {
            let term = term.to_digit(10).unwrap();
            let payload = match index {
                1 => Payload::Membership(membership.clone().into()),
                _ => Payload::Command(add("n", term.into())),
            };
            Entry { log_id: LogId::new(term.into(), index), time: LogTime::default(), payload }
        };
        (1..).zip(self.terms.chars()).map(entry).collect::<Vec<_>>().into()
    }

    async fn write(
        self,
        id: u64,
        log: &mut impl RaftLogStorage<Types>,
        mut state: impl RaftStateMachine<Types>,
    ) {
        let (entries, store) = (self.entries(), self.store(id));
        let term = entries.last().unwrap().term;
        log.load().await.unwrap();
        log.save_hard_state(HardState {
            term,
            voted_for: Some(id),
            commit: 0,
            store,
            ..HardState::default()
        })
        .await
        .unwrap();
        log.append(entries.clone(), self.commit).await.unwrap();
        if 0 < self.purged {
            state
                .apply(ApplyBatch::new(&AppliedState::default(), entries.slice(1..self.purged + 1)))
                .await
                .unwrap();
            log.purge(state.build_snapshot().await.unwrap().last).await.unwrap();
        }
    }

    /// Creates the data directory of node `id` in `root`.
    async fn create(self, root: &Path, id: u64) -> PathBuf {
        let dir = root.join(id.to_string());
        if id < WITNESS {
            let (mut log, state, _) = open(&InMemory::<Counters>::default(), &dir, id);
            self.write(id, &mut log, state).await;
        } else {
            let mut log = open_witness(&dir, id);
            let state = WitnessFiles::open(dir.join("witness")).unwrap().witness::<_, MessagePackCodec>(0);
            self.write(id, &mut log, state).await;
        }
        dir
    }
}

fn open_witness(dir: &Path, id: u64) -> WalLog<Types, MessagePackCodec> {
    let options = target(dir).store_options.wal(WalOptions::default());
    WalLog::open(dir.join("witness/log"), &Identity::new("test", id), &options).unwrap()
}

/// Replays `witness` on `replica`, whose `failing` write fails. Then replays it again, and returns that
/// result and the log.
async fn replay(
    replica: Stored,
    witness: Stored,
    failing: Option<u64>,
) -> (Result<WitnessReplay, RepairError>, MemLog<Types>) {
    let dir = tempfile::tempdir().unwrap();
    let state = || open(&InMemory::<Counters>::default(), dir.path(), REPLICA).1;
    let (mut log, mut witness_log, faults) = (MemLog::new(), MemLog::new(), StoreFaults::new());
    replica.write(REPLICA, &mut log, state()).await;
    witness.write(WITNESS, &mut witness_log, Witness::new(MemWitnessStorage::default())).await;
    let before = witness_log.state();
    let replay = |faults| {
        replay_witness_log(
            REPLICA,
            TokioRuntime,
            FaultyLog::new(log.clone(), faults),
            state(),
            witness_log.clone(),
        )
    };
    if let Some(nth) = failing {
        faults.fail_write(nth);
        replay(faults).await.unwrap_err();
    }
    let result = replay(StoreFaults::new()).await;
    assert_eq!(witness_log.state(), before);
    (result, log)
}

#[tokio::test]
async fn the_more_up_to_date_log_wins_unless_it_has_a_gap_or_conflicts_with_a_committed_entry() {
    use WitnessReplay::{Gap, NotNeeded, Replayed};
    for (replica, witness, expected) in [
        (stored("111", 0, 2), stored("11122", 0, 4), Replayed),
        (stored("111", 3, 3), stored("11122", 3, 4), Replayed),
        (stored("112222", 1, 2), stored("11233", 2, 2), Replayed),
        (stored("1122", 0, 1), stored("11233", 3, 3), Replayed),
        (stored("1122", 0, 1), stored("11111", 0, 2), NotNeeded),
        (stored("112", 0, 3), stored("113", 0, 2), NotNeeded),
        (stored("1122", 4, 4), stored("113", 0, 2), NotNeeded),
        (stored("111", 0, 3), stored("11111", 4, 5), Gap),
        (stored("1122", 0, 2), stored("11333", 3, 3), Gap),
    ] {
        let (result, log) = replay(replica, witness, None).await;
        let kept = if expected == Replayed { witness } else { replica };
        let (range, state) = (replica.purged + 1..kept.terms.len() as u64 + 1, log.state());
        assert_eq!(result.unwrap(), expected, "{replica:?} {witness:?}");
        assert_eq!(Some(state.last), kept.entries().last(), "{replica:?} {witness:?}");
        assert_eq!(log.entries(range.clone()), kept.entries().slice(range), "{replica:?} {witness:?}");
        assert!(state.last.term <= state.hard_state.term, "{state:?}");
    }
}

#[tokio::test]
async fn interrupted_replay_can_be_repeated() {
    let witness = stored("11233", 2, 4);
    for failing in 1..=3 {
        let (result, log) = replay(stored("112222", 0, 2), witness, Some(failing)).await;
        assert_eq!((result.unwrap(), log.entries(1..9)), (WitnessReplay::Replayed, witness.entries()));
    }
}

#[tokio::test]
async fn witness_of_another_cluster_is_rejected_although_its_log_ids_match() {
    for purged in [0, 2] {
        let witness = Stored { cluster: 8, ..stored("1111", purged, 4) };
        let (result, log) = replay(stored("111", 0, 3), witness, None).await;
        assert!(result.unwrap_err().to_string().contains("no member of the survivor's cluster"));
        assert_eq!(log.state().last.index, 3);

        let root = tempfile::tempdir().unwrap();
        let dirs = [
            stored("1", 0, 1).create(root.path(), REPLICA).await,
            witness.create(root.path(), WITNESS).await,
        ];
        assert_refused(recover_from(&dirs).await, "only one of the two was in use last");
    }
}

/// Returns the chosen node, the last index that is kept, and the witness beyond a gap. Checks that against
/// the new log.
async fn recover_from(dirs: &[PathBuf]) -> Result<(u64, u64, Option<u64>), Error> {
    let (root, store) = (tempfile::tempdir().unwrap(), InMemory::<Counters>::default());
    let (new, before) = (root.path().join("new"), Vec::from_iter(dirs.iter().map(|dir| image(dir))));
    let survey = Survey::take(&store, dirs, &target(&new)).await?;
    assert!(!new.exists(), "the survey left a copy");
    let choice = survey.choose()?.ok_or_else(|| Error::refused("no survivor"))?;
    let id = recover(&store, choice.survivor, OldNodes::Ignore, &target(&new)).await?.id;
    assert!(dirs.iter().map(|dir| image(dir)).eq(before), "a survivor changed");
    assert!(image(&new).keys().all(|file| !file.to_string_lossy().contains("witness")));

    let (mut log, ..) = open(&store, &new, id);
    assert_eq!(log.load().await.unwrap().last.index, choice.last.index + 1);
    let kept = log.reader().read(choice.last.index..choice.last.index + 1, 0).await.unwrap();
    assert_eq!(kept.last(), Some(choice.last));
    Ok((id, choice.last.index, choice.beyond_gap.map(|witness| witness.id)))
}

#[tokio::test]
async fn survivor_is_chosen_by_how_far_the_witnesses_continue_its_log() {
    let (replica, late) = (stored("111", 0, 3), stored("1111111", 5, 7));
    for (nodes, expected) in [
        (&[(1, replica), (3, late)][..], (1, 3, Some(3))),
        // Node 4 closes the gap.
        (&[(1, replica), (3, late), (4, stored("11111", 2, 5))], (1, 7, None)),
        // Node 1 has the later entry, but that one was never committed.
        (&[(1, stored("1122", 0, 2)), (2, stored("1111", 0, 2)), (3, stored("11113", 4, 5))], (2, 5, None)),
    ] {
        let (root, mut dirs) = (tempfile::tempdir().unwrap(), Vec::new());
        for (id, node) in nodes {
            dirs.push(node.create(root.path(), *id).await);
        }
        assert_eq!(recover_from(&dirs).await.unwrap(), expected, "{nodes:?}");
    }
}

#[tokio::test]
async fn witness_makes_up_for_a_lost_log_and_needs_only_its_own() {
    let root = tempfile::tempdir().unwrap();
    let dirs = [
        stored("111", 2, 3).create(root.path(), REPLICA).await,
        stored("1112", 2, 4).create(root.path(), WITNESS).await,
    ];
    let running = open_witness(&dirs[1], WITNESS);
    assert_refused(recover_from(&dirs).await, "is in use");
    drop(running);
    assert_refused(recover_from(&dirs[1..]).await, "no survivor");

    fs::remove_dir_all(dirs[0].join("log")).unwrap();
    fs::write(dirs[1].join("witness/0.witness"), "corrupt").unwrap();
    assert_eq!(recover_from(&dirs).await.unwrap().1, 4);

    image(&dirs[1]).keys().for_each(|file| fs::write(file, "corrupt").unwrap());
    let survey = Survey::take(&InMemory::<Counters>::default(), &dirs, &target(&root.path().join("new")))
        .await
        .unwrap();
    assert_matches!(
        &survey.inspections()[1],
        Inspection::Unusable { reason, .. } if reason.contains("log is lost"),
        "{survey:?}"
    );
}

#[tokio::test]
async fn witness_with_the_whole_log_becomes_a_node_that_has_every_write() {
    let (root, address) = (tempfile::tempdir().unwrap(), addresses(1).remove(0));
    let (old, new) = (stored("1123", 0, 2).create(root.path(), WITNESS).await, root.path().join("new"));
    run(&["recover", text(&old), "--yes", "--no-fence", "--address", &address, "--data-dir", text(&new)])
        .await
        .unwrap();
    let node = builder(&new, &address).id(WITNESS).start().await.unwrap();
    node.raft().wait(TIMEOUT).leader().await.unwrap();
    assert_eq!(node.query("n".into()).await.unwrap(), 6);
    stop(node).await;
}
