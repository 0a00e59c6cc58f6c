//! Directories that the stores of each release wrote open intact, accept writes, and open again.
//!
//! The data of `kv` and `shards`, in `tests/programs`, adds the redb stores with postcard.

use std::io;
use std::path::Path;

use futures::executor::block_on;
use openconsensus::{
    ApplyBatch, DeploymentId, Entries, Entry, EntryCodec, Groups, HardState, LogId, MessagePackCodec,
    Payload, PostcardCodec, RaftLogReader, RaftLogStorage, RaftStateMachine, StoreId,
};
use openconsensus_fjall::FjallStateMachine;
use openconsensus_redb::redb::ReadableTable;
use openconsensus_redb::{GroupStateMachine, GroupsOptions, Identity, RedbGroups, RedbStateMachine};
use openconsensus_snapshot_store::{SnapshotStateMachine, State};
use openconsensus_wal::{WalLog, WalOptions};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::bank::{
    ACCOUNTS, Account, Bank, Command, IN_FJALL, IN_REDB, Ledger, Model, Response, account_name, entries,
    last_of,
};
use crate::msgpack::Shape;

const RELEASES: [&str; 9] =
    ["6790a9c", "df0c0f0", "c7a456d", "4aa9991", "5a74f3f", "d9c9af3", "207718a", "7e23658", "0fd09305"];
/// The last term in the data. One node of each kind shut down after every term, and one crashed at the end of
/// its only run.
const TERMS: u64 = 6;
/// The snapshot covers this term, and the log is purged up to the one before.
const SNAPSHOT_TERM: u64 = 3;
/// These have a third node of each kind that stores its state once. It has no snapshot, and crashed too.
const RELEASES_THAT_FLUSH: [&str; 6] = ["4aa9991", "5a74f3f", "d9c9af3", "207718a", "7e23658", "0fd09305"];
/// After this term, that node flushed its state, purged its log and removed its snapshot.
const FLUSH_TERM: u64 = 4;

trait Machine: RaftStateMachine<Bank> {
    fn assert_holds(&self, ledger: &Ledger);
}

fn assert_rows(found: impl Iterator<Item = (Vec<u8>, Vec<u8>)>, ledger: &Ledger) {
    let found: Vec<_> = found.collect();
    assert_eq!(found.len(), ledger.accounts.len(), "number of rows");
    for (found, (name, account)) in found.into_iter().zip(&ledger.accounts) {
        assert!(found == (name.clone().into(), account.row()), "the row {name} differs");
    }
}

fn assert_redb_holds(reader: &openconsensus_redb::StateReader<Bank>, ledger: &Ledger) {
    let view = reader.view().unwrap();
    let table = view.open_table(IN_REDB).unwrap();
    let rows = table.iter().unwrap().map(Result::unwrap);
    assert_rows(rows.map(|(key, value)| (key.value().into(), value.value().into())), ledger);
}

impl Machine for RedbStateMachine<Bank, Bank> {
    fn assert_holds(&self, ledger: &Ledger) {
        assert_redb_holds(&self.reader(), ledger);
    }
}

impl Machine for GroupStateMachine<Bank> {
    fn assert_holds(&self, ledger: &Ledger) {
        assert_redb_holds(&self.reader(), ledger);
    }
}

impl Machine for FjallStateMachine<Bank, Bank> {
    fn assert_holds(&self, ledger: &Ledger) {
        let view = self.reader().view().unwrap();
        let rows = view.iter(IN_FJALL).unwrap().map(Result::unwrap);
        assert_rows(rows.map(|(key, value)| (key.to_vec(), value.to_vec())), ledger);
        // Only point reads use the filters.
        for name in (0..ACCOUNTS).map(account_name) {
            let found = view.get(IN_FJALL, &name).unwrap().map(|value| value.to_vec());
            assert_eq!(found, ledger.accounts.get(&name).map(Account::row), "{name}");
        }
    }
}

impl Machine for SnapshotStateMachine<Ledger, Bank> {
    fn assert_holds(&self, ledger: &Ledger) {
        assert!(self.reader().read(|found| found == ledger).unwrap(), "the state differs");
    }
}

async fn assert_state(machine: &mut impl Machine, term: u64) {
    let model = Model::after(term);
    assert_eq!(machine.applied_state().await.unwrap(), model.applied);
    assert_eq!(machine.sessions().await.unwrap(), Some(model.sessions));
    machine.assert_holds(&model.ledger);
}

fn hard_state(term: u64) -> HardState<Bank> {
    HardState {
        term,
        voted_for: Some(2),
        commit: last_of(term - 1).index,
        store: StoreId::new(1 << 90),
        ..HardState::default()
    }
}

/// Each term leaves this entry, and the next one truncates it.
fn uncommitted(term: u64) -> Entries<Bank> {
    let command = Payload::Command(Command::Close("large".into()));
    vec![Entry::new(LogId::new(term, last_of(term).index + 1), command)].into()
}

async fn read(log: &impl RaftLogStorage<Bank>, mut first: u64, last: u64) -> Entries<Bank> {
    let mut parts = Vec::new();
    while first <= last {
        let part = log.reader().read(first..last + 1, u64::MAX).await.unwrap();
        first = part.last().expect("a read returns an entry").index + 1;
        parts.push(part);
    }
    Entries::concat(parts)
}

async fn assert_log(log: &mut impl RaftLogStorage<Bank>, term: u64, purged: LogId) {
    let (found, expected) = (log.load().await.unwrap(), hard_state(term));
    assert_eq!(found.hard_state, HardState { commit: last_of(term).index, ..expected });
    assert_eq!((found.purged, Some(found.last)), (purged, uncommitted(term).last()));
    let found = read(log, purged.index + 1, found.last.index).await;
    let expected = Entries::concat([entries(purged.index + 1..=last_of(term).index), uncommitted(term)]);
    assert_eq!(found.len(), expected.len());
    for (found, expected) in found.iter().zip(expected.iter()) {
        assert!(found == expected, "entry {} differs", expected.log_id);
    }
}

/// Applies the log up to the end of `term`.
async fn replay(log: &impl RaftLogStorage<Bank>, machine: &mut impl Machine, term: u64) {
    let applied = machine.applied_state().await.unwrap();
    let entries = read(log, applied.last_applied.index + 1, last_of(term).index).await;
    if !entries.is_empty() {
        let mut sessions = machine.sessions().await.unwrap().unwrap();
        machine.apply(ApplyBatch::in_sessions(&applied, entries, &mut sessions)).await.unwrap();
    }
}

/// Does what a follower does in `term`.
async fn follow(
    log: &mut impl RaftLogStorage<Bank>,
    machine: &mut impl Machine,
    term: u64,
) -> io::Result<()> {
    let (before, last) = (last_of(term - 1).index, last_of(term).index);
    log.load().await?;
    log.save_hard_state(hard_state(term)).await?;
    if 1 < term {
        log.truncate(before + 1).await?;
    }
    log.append(entries(before + 1..=last), before).await?;
    log.append(uncommitted(term), last).await?;
    replay(log, machine, term).await;
    if term == SNAPSHOT_TERM {
        machine.build_snapshot().await?;
        log.purge(last_of(term - 1)).await?;
    }
    Ok(())
}

pub(crate) fn unpack(release: &str, name: &str) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let archive = format!("{}/golden/{release}/stores.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let tar =
        std::process::Command::new("tar").args(["-xzf", &archive, name]).current_dir(&directory).status();
    assert!(tar.is_ok_and(|status| status.success()), "cannot unpack {name}");
    directory
}

/// With `RECORD_STORES` set, writes the directories of a store there, and returns true.
fn record<L: RaftLogStorage<Bank>, M: Machine>(name: &str, open: impl Fn(&Path) -> (L, M)) -> bool {
    let Some(root) = std::env::var_os("RECORD_STORES") else { return false };
    let root = Path::new(&root).join(name);
    let (mut log, mut machine) = open(&root.join("crash"));
    for term in 1..=TERMS {
        block_on(follow(&mut log, &mut machine, term)).unwrap();
        let (mut log, mut machine) = open(&root.join("shutdown"));
        block_on(follow(&mut log, &mut machine, term)).unwrap();
    }
    // The process exits with these stores open.
    std::mem::forget((log, machine));
    true
}

/// Checks a state without a snapshot file. With `RECORD_STORES` set, writes its directory there instead.
async fn check_flushed<L: RaftLogStorage<Bank>, M: Machine>(name: &str, open: impl Fn(&Path) -> (L, M)) {
    let (name, purged) = (format!("{name}/flush"), last_of(FLUSH_TERM));
    if let Some(root) = std::env::var_os("RECORD_STORES") {
        let (mut log, mut machine) = open(&Path::new(&root).join(name));
        for term in 1..=TERMS {
            follow(&mut log, &mut machine, term).await.unwrap();
            if term == FLUSH_TERM {
                machine.make_durable().expect("the state is stored once").await.unwrap();
                log.purge(purged).await.unwrap();
                machine.remove_snapshot().await.unwrap();
            }
        }
        return std::mem::forget((log, machine));
    }
    for release in RELEASES_THAT_FLUSH {
        println!("{name} of {release}");
        let golden = unpack(release, &name);
        let (mut log, mut machine) = open(&golden.path().join(&name));
        assert!(machine.current_snapshot().await.unwrap().is_none());
        assert_log(&mut log, TERMS, purged).await;
        assert_state(&mut machine, FLUSH_TERM).await;
        follow(&mut log, &mut machine, TERMS + 1).await.unwrap();
        machine.build_snapshot().await.unwrap();
        drop((log, machine));
        let (mut log, mut machine) = open(&golden.path().join(&name));
        assert_log(&mut log, TERMS + 1, purged).await;
        assert_state(&mut machine, TERMS + 1).await;
    }
}

/// `flushed` is the last term that a shutdown leaves in the state. After the crash, the state is that of the
/// snapshot.
fn check<L: RaftLogStorage<Bank>, M: Machine>(name: &str, flushed: u64, open: impl Fn(&Path) -> (L, M)) {
    if record(name, &open) {
        return;
    }
    let purged = last_of(SNAPSHOT_TERM - 1);
    let endings = |release| [(release, "shutdown", flushed), (release, "crash", SNAPSHOT_TERM)];
    for (release, ending, durable) in RELEASES.into_iter().flat_map(endings) {
        println!("{name} of {release}, after a {ending}");
        let golden = unpack(release, &format!("{name}/{ending}"));
        let directory = golden.path().join(name).join(ending);
        let (mut log, mut machine) = open(&directory);
        let (_log, mut peer) = open(&golden.path().join(format!("peer-{ending}")));
        block_on(async {
            assert_log(&mut log, TERMS, purged).await;
            assert_state(&mut machine, durable).await;
            peer.install_snapshot(machine.current_snapshot().await.unwrap().unwrap()).await.unwrap();
            assert_state(&mut peer, SNAPSHOT_TERM).await;
            follow(&mut log, &mut machine, TERMS + 1).await.unwrap();
            machine.build_snapshot().await.unwrap();
        });
        drop((log, machine));
        let (mut log, mut machine) = open(&directory);
        block_on(assert_log(&mut log, TERMS + 1, purged));
        block_on(assert_state(&mut machine, TERMS + 1));
    }
}

pub(crate) fn identity() -> Identity {
    Identity::new("bank", 1)
}

pub(crate) fn wal() -> WalOptions {
    WalOptions { segment_bytes: 64 << 10, ..WalOptions::default() }
}

/// No fsync depends on time.
fn redb() -> openconsensus_redb::Options {
    openconsensus_redb::Options { state_sync_idle_ms: 1 << 40, ..Default::default() }
}

pub(crate) fn redb_stores(path: &Path) -> openconsensus_redb::StoresBuilder<MessagePackCodec> {
    openconsensus_redb::StoresBuilder::with_codec(path, &identity(), MessagePackCodec).options(redb())
}

#[test]
fn the_wal_and_the_redb_state_of_format_4_open_intact() {
    let open = |path: &Path| redb_stores(path).wal(wal()).open(Bank).unwrap();
    check("redb-wal", TERMS, open);
    block_on(check_flushed("redb-wal", open));
}

#[test]
fn the_redb_log_of_format_4_opens_intact() {
    check("redb-log", TERMS, |path| redb_stores(path).open_in_redb(Bank).unwrap());
}

#[test]
fn the_fjall_store_of_format_1_opens_intact() {
    let mut options = openconsensus_fjall::Options::default();
    options.wal = wal();
    let open = |path: &Path| {
        openconsensus_fjall::open_with(path, &identity(), Bank, MessagePackCodec, &options).unwrap()
    };
    check("fjall", TERMS, open);
    block_on(check_flushed("fjall", open));
}

fn open_snapshot_store<S: State<Command = Command, Response = Response>>(
    path: &Path,
) -> openconsensus_snapshot_store::Stores<S, Bank> {
    let mut options = openconsensus_snapshot_store::Options::default();
    options.wal = wal();
    openconsensus_snapshot_store::open_with(path, &identity(), MessagePackCodec, &options).unwrap()
}

#[test]
fn the_snapshot_store_of_formats_1_and_2_opens_intact() {
    check("snapshot-store", SNAPSHOT_TERM, open_snapshot_store::<Ledger>);
}

#[test]
fn a_released_state_opens_with_an_alias_and_an_added_field() {
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Later {
        shapes: Vec<Shape>,
        #[serde(default)]
        audits: u64,
        #[serde(alias = "accounts")]
        customers: std::collections::BTreeMap<String, Account>,
    }

    impl State for Later {
        type Command = Command;
        type Response = Response;

        fn apply(&mut self, command: &Command, _: openconsensus::Stamp) -> Response {
            command.response()
        }
    }

    let golden = unpack("6790a9c", "snapshot-store");
    let (_log, machine) = open_snapshot_store::<Later>(&golden.path().join("snapshot-store/shutdown"));
    let Ledger { accounts, shapes } = Model::after(SNAPSHOT_TERM).ledger;
    assert!(
        machine.reader().read(|found| *found == Later { shapes, audits: 0, customers: accounts }).unwrap()
    );
}

/// Opens group 7 of a host that also has group 8, with one term of the history, and has removed group 9.
async fn open_group<K: EntryCodec<Bank>>(
    path: &Path,
    codec: K,
) -> io::Result<(WalLog<Bank, K>, GroupStateMachine<Bank>)> {
    let (is_new, deployment) = (!path.exists(), DeploymentId::new(1 << 100 | 5));
    let options = GroupsOptions::default().wal(wal()).state(redb());
    let groups = RedbGroups::open_with(path, &identity(), Bank, codec, &options).unwrap();
    if is_new {
        groups.set_deployment(deployment).await?;
        for group in [8, 9] {
            let (mut log, mut machine) = groups.open(group, 1).await?;
            follow(&mut log, &mut machine, 1).await?;
        }
        groups.remove(9).await?;
    } else {
        assert_eq!((groups.load().await?, groups.deployment()), (vec![(7, 1), (8, 1)], deployment));
        assert!(
            !groups.invited(9, 1) && groups.invited(9, 2) && groups.unfinished_removals().await?.is_empty()
        );
        let (mut log, mut machine) = groups.open(8, 1).await?;
        assert_log(&mut log, 1, LogId::ZERO).await;
        assert_state(&mut machine, 1).await;
    }
    groups.open(7, 1).await
}

#[test]
fn redb_groups_of_format_3_open_intact() {
    check("groups-3", TERMS, |path| block_on(open_group(path, PostcardCodec)).unwrap());
}

#[test]
fn redb_groups_of_format_4_open_intact() {
    check("groups-4", TERMS, |path| block_on(open_group(path, MessagePackCodec)).unwrap());
}
