//! Every durable store survives repeated crashes.

use std::io;
use std::path::Path;

use futures::executor::block_on;
use openconsensus::{ApplyBatch, Groups, HardState, PostcardCodec, RaftLogStorage, RaftStateMachine, Stamp};
use openconsensus_fjall::{BoxError, FjallStateMachine, Table, Transaction};
use openconsensus_memstore::kv::{Command, Kv, Response};
use openconsensus_redb::kv::{KvApplication, KvReader};
use openconsensus_redb::{GroupStateMachine, GroupsOptions, Identity, RedbGroups, RedbLog, RedbStateMachine};
use openconsensus_snapshot_store::{SnapshotStateMachine, State};
use openconsensus_wal::{WalLog, WalOptions};
use serde::{Deserialize, Serialize};

use super::lost_files::{HAS_TIMERS, assert_foreign_files_stay, assert_losses_are_noticed};
use super::node::{Node, Pairs, Store};
use super::{Acknowledged, Scenario, acknowledge, ensure, scenario_tests};

scenario_tests!(redb_with_the_wal, Node<RedbWithWal>);
scenario_tests!(redb_with_its_own_log, Node<RedbWithOwnLog>);
scenario_tests!(redb_group, Node<Group>);
scenario_tests!(creating_and_removing_groups, Registry);
scenario_tests!(fjall, Node<Fjall>);
scenario_tests!(snapshot_store, Node<Map>);

#[test]
fn every_store_notices_the_loss_of_a_file_that_it_needs() {
    let checks = [
        assert_losses_are_noticed::<RedbWithWal>,
        assert_losses_are_noticed::<RedbWithOwnLog>,
        assert_losses_are_noticed::<Group>,
        assert_losses_are_noticed::<Fjall>,
        assert_losses_are_noticed::<Map>,
    ];
    std::thread::scope(|scope| drop(checks.map(|check| scope.spawn(check))));
}

#[test]
fn no_store_deletes_or_reads_foreign_files() {
    assert_foreign_files_stay::<RedbWithWal>();
    assert_foreign_files_stay::<Group>();
    assert_foreign_files_stay::<Fjall>();
    assert_foreign_files_stay::<Map>();
}

#[test]
fn state_in_memory_is_saved_when_its_snapshot_is_lost() {
    super::lost_files::assert_restart_after_lost_snapshots::<Map>();
}

pub(super) type Wal = WalLog<Kv, PostcardCodec>;

pub(super) fn identity() -> Identity {
    Identity::new("test", 1)
}

/// One thread makes all changes, so that a seed finds the same crash points again.
fn wal() -> WalOptions {
    WalOptions {
        segment_bytes: 64 << 10,
        housekeeping_aside: HAS_TIMERS.get(),
        spin_us_max: 0,
        ..WalOptions::default()
    }
}

fn redb() -> openconsensus_redb::Options {
    openconsensus_redb::Options { state_sync_idle_ms: 1 << 40, ..Default::default() }
}

fn groups(dir: &Path) -> io::Result<RedbGroups<Kv, PostcardCodec>> {
    let options = GroupsOptions::default().wal(wal()).state(redb()).snapshot_threads(1);
    Ok(RedbGroups::open_with(dir, &identity(), KvApplication, PostcardCodec, &options)?)
}

fn scan(reader: &KvReader) -> io::Result<Pairs> {
    reader.scan(.., usize::MAX).map(Pairs::from_iter)
}

struct RedbWithWal;

impl Store for RedbWithWal {
    type Log = Wal;
    type Machine = RedbStateMachine<Kv, KvApplication>;

    fn open(dir: &Path) -> io::Result<(Wal, Self::Machine)> {
        Ok(openconsensus_redb::StoresBuilder::with_codec(dir, &identity(), PostcardCodec)
            .wal(wal())
            .options(redb())
            .open(KvApplication)?)
    }

    fn pairs(machine: &Self::Machine) -> io::Result<Pairs> {
        scan(&KvReader::new(machine))
    }
}

struct RedbWithOwnLog;

impl Store for RedbWithOwnLog {
    type Log = RedbLog<Kv>;
    type Machine = RedbStateMachine<Kv, KvApplication>;

    fn open(dir: &Path) -> io::Result<(Self::Log, Self::Machine)> {
        Ok(openconsensus_redb::StoresBuilder::with_codec(dir, &identity(), PostcardCodec)
            .options(redb())
            .open_in_redb(KvApplication)?)
    }

    fn pairs(machine: &Self::Machine) -> io::Result<Pairs> {
        scan(&KvReader::new(machine))
    }
}

struct Group;

impl Store for Group {
    type Log = Wal;
    type Machine = GroupStateMachine<Kv>;

    fn open(dir: &Path) -> io::Result<(Wal, Self::Machine)> {
        // Executors do not nest, and the scenario opens the leader's store inside one.
        let groups = groups(dir)?;
        std::thread::scope(|scope| scope.spawn(|| block_on(groups.open(7, 1))).join().unwrap())
    }

    fn pairs(machine: &Self::Machine) -> io::Result<Pairs> {
        scan(&machine.reader().into())
    }
}

/// Creates the next group, votes in it, and removes the groups before it.
struct Registry;

impl Scenario for Registry {
    fn run(root: &Path) -> io::Result<()> {
        let groups = groups(&root.join("host"))?;
        block_on(async {
            for group in groups.unfinished_removals().await? {
                groups.remove(group).await?;
            }
            for _ in 0..2 {
                let older = groups.load().await?;
                let newest = older.last().map_or(0, |(group, _)| *group);
                acknowledge("group", newest);
                let (mut log, mut machine) = groups.open(newest + 1, 1).await?;
                log.save_hard_state(HardState { term: 1, voted_for: Some(1), ..HardState::default() })
                    .await?;
                acknowledge("vote", newest + 1);
                machine.build_snapshot().await?;
                for (group, _) in older {
                    groups.remove(group).await?;
                    acknowledge("removal", group);
                }
            }
            Ok(())
        })
    }

    fn check(root: &Path, acknowledged: &Acknowledged) -> io::Result<()> {
        let groups = groups(&root.join("host"))?;
        let (mut newest, mut voted) = (0, 0);
        for (group, id) in block_on(groups.load())? {
            ensure(acknowledged.get("removal") < group, format!("the removed group {group} is back"))?;
            newest = group;
            if block_on(groups.open(group, id))?.0.opened_state().hard_state.voted_for.is_some() {
                voted = group;
            }
        }
        let removed = acknowledged.get("removal");
        ensure(removed == 0 || !groups.invited(removed, 1), "a removed node is invited again")?;
        acknowledged.check("group", newest).and_then(|()| acknowledged.check("vote", voted))
    }
}

struct Fjall;

const PAIRS: Table = Table::new("pairs");

impl openconsensus_fjall::Application<Kv> for Fjall {
    fn tables(&self) -> Vec<Table> {
        vec![PAIRS]
    }

    fn apply(
        &self,
        transaction: &mut Transaction<'_>,
        batch: &ApplyBatch<Kv>,
    ) -> Result<Vec<Response>, BoxError> {
        for (_, command) in batch.commands() {
            let Command::Put { key, value } = command else { unreachable!("the scenario only puts") };
            transaction.insert(PAIRS, key, value)?;
        }
        Ok(vec![Response::Previous(None); batch.commands_len()])
    }
}

impl Store for Fjall {
    type Log = Wal;
    type Machine = FjallStateMachine<Kv, Self>;

    fn open(dir: &Path) -> io::Result<(Wal, Self::Machine)> {
        let mut options = openconsensus_fjall::Options::default();
        // Each batch starts a flush.
        (options.wal, options.write_buffer_bytes) = (wal(), 5000);
        Ok(openconsensus_fjall::open_with(dir, &identity(), Self, PostcardCodec, &options)?)
    }

    fn pairs(machine: &Self::Machine) -> io::Result<Pairs> {
        let view = machine.reader().view()?;
        let rows = view.iter(PAIRS)?;
        rows.map(|row| row.map(|(key, value)| (String::from_utf8_lossy(&key).into(), value.to_vec())))
            .collect()
    }

    /// Three flushes make a full compaction due, which leaves one table.
    fn is_compacting(dir: &Path) -> bool {
        std::fs::read_dir(dir.join("state.fjall/1/keyspaces/1/tables")).unwrap().count() != 1
    }
}

/// The values are text, which serde handles quickly without optimization.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Map(std::collections::BTreeMap<String, String>);

impl State for Map {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, command: &Command, _: Stamp) -> Response {
        let Command::Put { key, value } = command else { unreachable!("the scenario only puts") };
        self.0.insert(key.clone(), String::from_utf8_lossy(value).into());
        Response::Previous(None)
    }
}

impl Store for Map {
    type Log = Wal;
    type Machine = SnapshotStateMachine<Self, Kv>;

    fn open(dir: &Path) -> io::Result<(Wal, Self::Machine)> {
        let mut options = openconsensus_snapshot_store::Options::default();
        options.wal = wal();
        Ok(openconsensus_snapshot_store::open_with(dir, &identity(), PostcardCodec, &options)?)
    }

    fn pairs(machine: &Self::Machine) -> io::Result<Pairs> {
        machine
            .reader()
            .read(|map| map.0.iter().map(|(key, value)| (key.clone(), value.clone().into())).collect())
    }
}
