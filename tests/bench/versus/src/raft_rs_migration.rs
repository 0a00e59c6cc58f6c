//! Follows the guide's steps that move a stopped raft-rs cluster in place, onto engines and without async
//! code.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use openconsensus::engine::driving::{Recovery, Stored};
use openconsensus::engine::{Engine, Input, LogWrite, RequestId, SnapshotEffect, ValidConfig};
use openconsensus::{
    AppliedState, ApplyBatch, Entries, HardState, LogId, LogState, RepairError, ReplicaReport, SnapshotMeta,
    StartError, StateDigest, StoreId,
};
use raft::{RawNode, Storage};

use crate::load::Payload;
use crate::ours::Types;
use crate::raft_rs::{Log, handle_ready};

const IDS: [u64; 3] = [1, 2, 3];
const ROWS: u8 = 150;

#[test]
fn stopped_raft_rs_cluster_moves_in_place_with_every_acknowledged_write() {
    let mut replicas = BTreeMap::from(IDS.map(|id| (id, Replica::new())));
    run_raft_rs(&mut replicas, &IDS, 0..100);
    run_raft_rs(&mut replicas, &[1, 2], 100..ROWS);
    assert_eq!(IDS.map(|id| replicas[&id].rows.len()), [150, 150, 100]);

    let reports = report_all(&mut replicas);
    for (id, replica) in &mut replicas {
        let error = replica.import(*id, &reports).expect_err("node 3 lags");
        assert!(matches!(&error, RepairError::ReplicasDiffer { ids, .. } if ids == &["3"]), "{error}");
        assert!(error.to_string().starts_with("the replicas differ: node 3 has entry 101"), "{error}");
        assert!(matches!(replica.start(*id, Instant::now()), Err(StartError::NotImported { .. })));
    }

    run_raft_rs(&mut replicas, &IDS, 0..0);
    let reports = report_all(&mut replicas);
    for (id, replica) in &mut replicas {
        replica.import(*id, &reports).unwrap();
    }

    let begin = Instant::now();
    let engines = replicas.iter().map(|(id, replica)| (*id, replica.start(*id, begin).unwrap())).collect();
    let mut cluster = Cluster { replicas, engines, now: begin };
    let first = cluster.elect();
    assert!(
        cluster.now - begin <= Duration::from_millis(330),
        "one election timeout: {:?}",
        cluster.now - begin
    );
    cluster.write(first, ROWS);
    cluster.engines.remove(&first);
    let second = cluster.elect();
    cluster.write(second, ROWS + 1);
    for id in cluster.engines.keys() {
        let replica = &cluster.replicas[id];
        assert_eq!(replica.rows, Vec::from_iter(0..=ROWS + 1));
        assert!(reports[0].last < replica.applied.last_applied, "log ids continue after those of raft-rs");
    }
}

/// The disk of one node.
struct Replica {
    /// Each command appends one, so a lost or repeated command shows.
    rows: Vec<u8>,
    /// Under raft-rs, it has only the last applied entry.
    applied: AppliedState<Types>,
    old_log: Log,
    log: LogState<Types>,
    entries: Entries<Types>,
}

impl Replica {
    fn new() -> Self {
        let (applied, log) = Default::default();
        Self {
            rows: Vec::new(),
            applied,
            old_log: Log::new(&IDS, usize::MAX),
            log,
            entries: Entries::empty(),
        }
    }

    fn digest(&self) -> StateDigest {
        let mut digest = StateDigest::default();
        digest.add_row(&[&self.rows]);
        digest
    }

    fn report(&mut self, id: u64) -> ReplicaReport<Types> {
        if self.log.hard_state.store.is_none() {
            self.log.hard_state =
                HardState { store: StoreId::new(fastrand::u128(..)), ..HardState::default() };
        }
        let old = self.old_log.initial_state().unwrap().conf_state;
        ReplicaReport {
            id,
            node: (),
            replicas: old.voters.into_iter().chain(old.learners).collect(),
            store: self.log.hard_state.store,
            last: self.applied.last_applied,
            time: self.applied.time,
            digest: self.digest(),
        }
    }

    fn import(&mut self, id: u64, reports: &[ReplicaReport<Types>]) -> Result<(), RepairError> {
        let write = ReplicaReport::import(id, reports, &self.log, &self.applied, self.digest())?;
        self.execute(write);
        Ok(())
    }

    fn execute(&mut self, write: LogWrite<Types>) {
        let mut entries: Vec<_> = self.entries.iter().cloned().collect();
        self.log.hard_state = write.hard_state.unwrap_or(self.log.hard_state);
        self.log.purged = write.purge.unwrap_or(self.log.purged);
        let kept = self.log.purged.index + 1..write.truncate.unwrap_or(u64::MAX);
        entries.retain(|entry| kept.contains(&entry.log_id.index));
        entries.extend(write.append.iter().cloned());
        self.entries = entries.into();
        self.log.last = self.entries.last().unwrap_or(self.log.purged);
    }

    fn start(&self, id: u64, now: Instant) -> Result<Engine<Types>, StartError> {
        let stored = Stored { log: self.log.clone(), applied: self.applied.clone(), snapshot: None };
        let recovery = Recovery::plan(id, stored, |range| Ok(self.entries.slice(range)), || id.into())?;
        assert!(recovery.write().is_none(), "nothing has crashed");
        recovery.start(ValidConfig::default(), now)
    }
}

fn report_all(replicas: &mut BTreeMap<u64, Replica>) -> Vec<ReplicaReport<Types>> {
    replicas.iter_mut().map(|(id, replica)| replica.report(*id)).collect()
}

/// Starts the nodes `running`, writes `rows` through node 1, and stops them once they have applied the
/// leader's whole log.
fn run_raft_rs(replicas: &mut BTreeMap<u64, Replica>, running: &[u64], rows: std::ops::Range<u8>) {
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut nodes = BTreeMap::new();
    for id in running {
        let Replica { old_log, applied, .. } = replicas.get_mut(id).unwrap();
        let config = raft::Config { applied: applied.last_applied.index, ..raft::Config::new(*id) };
        let log = std::mem::replace(old_log, Log::new(&IDS, 0));
        nodes.insert(*id, RawNode::new(&config, log, &logger).unwrap());
    }
    nodes.get_mut(&1).unwrap().campaign().unwrap();
    settle_raft_rs(&mut nodes, replicas);
    for row in rows {
        nodes.get_mut(&1).unwrap().propose(Vec::new(), vec![row]).unwrap();
        settle_raft_rs(&mut nodes, replicas);
    }
    let last_index = nodes[&1].raft.raft_log.last_index();
    for (id, mut node) in nodes {
        assert_eq!(node.raft.raft_log.applied, last_index);
        std::mem::swap(node.mut_store(), &mut replicas.get_mut(&id).unwrap().old_log);
    }
}

fn settle_raft_rs(nodes: &mut BTreeMap<u64, RawNode<Log>>, replicas: &mut BTreeMap<u64, Replica>) {
    while let Some((id, node)) = nodes.iter_mut().find(|(_, node)| node.has_ready()) {
        let Replica { rows, applied, .. } = replicas.get_mut(id).unwrap();
        let messages = handle_ready(node, |entries| {
            for entry in entries {
                rows.extend(entry.data.iter());
                applied.last_applied = LogId { term: entry.term, index: entry.index };
            }
        });
        for message in messages.into_iter().flatten() {
            if let Some(peer) = nodes.get_mut(&message.to) {
                peer.step(message).unwrap();
            }
        }
    }
}

/// The new cluster, in virtual time.
struct Cluster {
    replicas: BTreeMap<u64, Replica>,
    /// Those of the running nodes.
    engines: BTreeMap<u64, Engine<Types>>,
    now: Instant,
}

impl Cluster {
    fn elect(&mut self) -> u64 {
        for _ in 0..1000 {
            self.tick();
            if let Some((id, _)) = self.engines.iter().find(|(id, engine)| engine.leader() == Some(**id)) {
                return *id;
            }
        }
        panic!("no leader is elected");
    }

    fn write(&mut self, leader: u64, row: u8) {
        let commands = vec![Payload([row].into())].into();
        self.settle([(leader, Input::Write { request: RequestId(row.into()), commands })].into());
        (0..5).for_each(|_| self.tick());
    }

    fn tick(&mut self) {
        self.now += Duration::from_millis(10);
        self.settle(self.engines.keys().map(|id| (*id, Input::Timeout)).collect());
    }

    fn settle(&mut self, mut inputs: VecDeque<(u64, Input<Types>)>) {
        while let Some((id, input)) = inputs.pop_front() {
            let Some(engine) = self.engines.get_mut(&id) else { continue };
            engine.step(self.now, input);
            let (effects, replica) = (engine.take_effects(self.now), self.replicas.get_mut(&id).unwrap());
            if let Some(write) = effects.write {
                inputs.push_back((id, Input::Persisted { write: write.id }));
                replica.execute(write);
            }
            let messages = effects.messages.into_iter();
            inputs.extend(messages.map(|(to, message)| (to, Input::Receive { from: id, message })));
            for read in effects.reads {
                inputs.push_back((
                    id,
                    Input::LogRead { read: read.id, entries: replica.entries.slice(read.range) },
                ));
            }
            if let Some(apply) = effects.apply {
                let batch = ApplyBatch::new(&replica.applied, replica.entries.slice(apply.range));
                replica.rows.extend(batch.commands().flat_map(|(_, row)| row.0.iter()));
                replica.applied = batch.applied_state().clone();
                inputs.push_back((id, Input::Applied { last: replica.applied.last_applied }));
            }
            for effect in effects.snapshots {
                let SnapshotEffect::Build { id: build } = effect else {
                    panic!("data is copied: {effect:?}")
                };
                let meta = SnapshotMeta::of(&replica.applied, None);
                inputs.push_back((id, Input::SnapshotBuilt { id: build, meta }));
            }
        }
    }
}
