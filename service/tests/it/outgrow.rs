//! The conversion from the snapshot store to redb and fjall, and whole nodes on redb.

mod golden;

use std::fs;
use std::path::{Path, PathBuf};

use futures::executor::block_on;
use openconsensus::{
    AppliedState, ApplyBatch, EntryCodec, LogState, MessagePackCodec, Raft, RaftStateMachine, Schema,
    SessionId, SessionWrite,
};
use openconsensus_fjall as fjall;
use openconsensus_harness::poll;
use openconsensus_redb::redb::{ReadableTable, TableDefinition};
use openconsensus_redb::{self as redb, StateTable, StateView};
use openconsensus_service::outgrow::{Outgrown, ToFjall, ToRedb, Types};
use openconsensus_service::store::{Fjall, Identity, Opened, Queryable, Redb, StoreOptions};
use openconsensus_service::{
    Application, BoxError, Error, Exit, InMemory, Node, NodeBuilder, Stamp, State, Store,
};
use openconsensus_store_state::conversion::Conversion;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::common::{Add, Counters, INTERVAL, TIMEOUT, add, addresses, builder};

type C = Types<Counters>;
type Old = InMemory<Counters>;
type New = Outgrown<Counters, Redb<C, Tables>>;

const SUMS: TableDefinition<'_, &str, i64> = TableDefinition::new("sums");
const FJALL_SUMS: fjall::Table = fjall::Table::new("sums");

/// For a counter with this sum, `fill` checks that the directory of that name is locked.
const CONTEND: i64 = -1;

/// `Counters` on disk.
#[derive(Clone, Debug, Default)]
struct Tables;

impl redb::Application<C> for Tables {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(SUMS)]
    }

    fn apply(&self, tables: &redb::Transaction<'_>, batch: &ApplyBatch<C>) -> Result<Vec<i64>, BoxError> {
        let (mut sums, mut responses) = (tables.open_table(SUMS)?, Vec::new());
        for (_, Add { name, amount }) in batch.commands() {
            let sum = sums.get(&**name)?.map_or(0, |sum| sum.value()) + amount;
            sums.insert(&**name, sum)?;
            responses.push(sum);
        }
        Ok(responses)
    }
}

impl ToRedb for Counters {
    fn fill(&self, tables: &redb::Transaction<'_>) -> Result<(), BoxError> {
        let mut sums = tables.open_table(SUMS)?;
        for (name, sum) in &self.0 {
            match (&**name, sum) {
                ("fault", 1) => return Err("fill has failed".into()),
                ("fault", 2) => panic!("fill has panicked"),
                (dir, &CONTEND) => {
                    assert_rejected::<Old>(Path::new(dir), "is in use");
                    None
                }
                _ => sums.insert(&**name, sum)?,
            };
        }
        Ok(())
    }
}

impl Application for Tables {
    const NAME: &str = "counters";
    type Store = New;
    type Query = String;
    type Output = i64;

    fn query(view: &StateView<C>, name: String) -> Result<i64, BoxError> {
        Ok(view.open_table(SUMS)?.get(&*name)?.map_or(0, |sum| sum.value()))
    }
}

impl fjall::Application<C> for Tables {
    fn tables(&self) -> Vec<fjall::Table> {
        vec![FJALL_SUMS]
    }

    fn apply(&self, _: &mut fjall::Transaction<'_>, _: &ApplyBatch<C>) -> Result<Vec<i64>, BoxError> {
        Err("no test starts a node on fjall".into())
    }
}

impl ToFjall for Counters {
    fn fill(&self, tables: &mut fjall::Transaction<'_>) -> Result<(), BoxError> {
        Ok(self.0.iter().try_for_each(|(name, sum)| tables.insert(FJALL_SUMS, name, sum.to_be_bytes()))?)
    }
}

fn sum(reader: &redb::StateReader<C>, name: &str) -> i64 {
    New::read(reader, |view| Tables::query(view, name.into())).unwrap().0.unwrap()
}

/// The directories and addresses of the nodes 1, 2, and so on.
struct Sites {
    root: TempDir,
    addresses: Vec<String>,
}

impl Sites {
    fn new(count: usize) -> Self {
        Self { root: tempfile::tempdir().unwrap(), addresses: addresses(count) }
    }

    fn dir(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    fn address(&self, id: u64) -> String {
        self.addresses[id as usize - 1].clone()
    }

    fn before(&self, id: u64) -> NodeBuilder<Counters> {
        builder(&self.dir(id), &self.address(id)).id(id)
    }

    fn after(&self, id: u64) -> NodeBuilder<Tables> {
        let builder = Node::builder("test", self.dir(id), self.address(id));
        builder.disk_reserve_bytes(0).log_segment_bytes(1 << 20).id(id)
    }

    /// Starts an old node as one of the first `voters`.
    async fn bootstrap(&self, id: u64, voters: u64) -> Node<Counters> {
        let members = (1..=voters).map(|id| (id, self.address(id)));
        self.before(id).initial_members(members).start().await.unwrap()
    }
}

/// A write whose response the cluster keeps.
fn numbered(number: u64) -> SessionWrite {
    SessionWrite { session: SessionId { after: 0, random: 7 }, number, oldest_open: 1 }
}

/// Calls `call` on each node in turn, until the leader accepts it.
async fn on_leader<T, E: std::fmt::Debug>(
    rafts: &[Raft<C>],
    call: impl AsyncFn(&Raft<C>) -> Result<T, E>,
) -> T {
    let mut turns = rafts.iter().cycle();
    poll(TIMEOUT, INTERVAL / 10, async || call(turns.next().unwrap()).await).await.unwrap()
}

/// Returns the response once all `rafts` have applied the write.
async fn write(rafts: &[Raft<C>], number: u64, name: &str, amount: i64) -> i64 {
    let response =
        on_leader(rafts, async |raft| raft.write_in_session(numbered(number), add(name, amount)).await).await;
    let index = on_leader(rafts, async |raft| raft.read().await).await;
    for raft in rafts {
        raft.wait(TIMEOUT).applied(index).await.unwrap();
    }
    response
}

/// Builds a snapshot on the node `id`, and purges its log once none of `rafts` needs those entries.
async fn compact(rafts: &[Raft<C>], id: usize) {
    let last = rafts[id - 1].snapshot().await.unwrap().last;
    for raft in rafts {
        raft.wait(TIMEOUT).applied(last.index).await.unwrap();
    }
    rafts[id - 1].purge_log(last.index).await.unwrap();
}

async fn assert_equal_replicas(rafts: &[Raft<C>]) {
    let comparison = on_leader(rafts, async |raft| match raft.compare_replicas(TIMEOUT).await {
        Ok(comparison) if comparison.digests.values().all(Result::is_ok) => Ok(comparison),
        incomplete => Err(incomplete),
    })
    .await;
    assert!(comparison.is_consistent() && comparison.digests.len() == rafts.len(), "{comparison}");
}

#[tokio::test]
async fn rolling_conversion_keeps_the_cluster_and_its_sessions() {
    let (sites, mut old) = (Sites::new(4), Vec::new());
    for id in 1..=3 {
        old.push(sites.bootstrap(id, 3).await);
    }
    let mut rafts: Vec<_> = old.iter().map(|node| node.raft().clone()).collect();
    for raft in &rafts {
        let wait = raft.wait(TIMEOUT);
        wait.membership("three voters", |all| all.voters().len() == 3 && !all.is_joint()).await.unwrap();
    }

    // Nodes 1 and 2 have snapshots of different entries, and node 3 has none.
    assert_eq!(write(&rafts, 1, "a", 1).await, 1);
    compact(&rafts, 1).await;
    assert_eq!(write(&rafts, 2, "a", 1).await, 2);
    compact(&rafts, 2).await;
    assert_eq!(write(&rafts, 3, "a", 1).await, 3);
    let membership = rafts[0].metrics().latest().membership.clone();

    let mut new = Vec::new();
    for (id, node) in (1..).zip(old) {
        // Node 1 stops gracefully, which replaces its snapshot.
        if 1 < id {
            openconsensus::unstable::abort(node.raft()).await;
        }
        node.shutdown().await;
        let node = sites.after(id).start().await.unwrap();
        assert_eq!(node.raft().metrics().latest().snapshot.index == 0, id == 3);
        rafts[id as usize - 1] = node.raft().clone();
        new.push(node);
        assert_eq!(write(&rafts, 3 + id, "a", 1).await, 3 + id as i64);
    }
    for number in 1..=6 {
        assert_eq!(write(&rafts, number, "a", 1).await, number as i64, "the stored response");
    }
    for node in &new {
        assert_eq!(sum(node.reader(), "a"), 6);
        assert_eq!(node.raft().metrics().latest().membership, membership);
    }
    assert_equal_replicas(&rafts).await;

    // Nodes 1 and 2 send the snapshots that their conversions wrote.
    compact(&rafts, 3).await;
    let joined = sites.after(4).wait_to_be_added().start().await.unwrap();
    on_leader(&rafts, async |raft| raft.add_learner(4, sites.address(4), None).await).await;
    rafts.push(joined.raft().clone());
    assert_eq!(write(&rafts, 1, "a", 1).await, 1);
    joined.raft().wait(TIMEOUT).snapshot(1).await.unwrap();
    assert_eq!(sum(joined.reader(), "a"), 6);
    assert_equal_replicas(&rafts).await;

    joined.shutdown().await;
    for node in new {
        node.shutdown().await;
    }
}

#[tokio::test]
async fn snapshot_of_the_other_store_stops_a_node_until_both_are_converted() {
    let sites = Sites::new(3);
    let leader = sites.bootstrap(1, 1).await;
    let rafts = [leader.raft().clone()];
    for id in [2, 3] {
        let learner = sites.before(id).wait_to_be_added().start().await.unwrap();
        let added = on_leader(&rafts, async |raft| raft.add_learner(id, sites.address(id), None).await).await;
        learner.raft().wait(TIMEOUT).applied(added.index).await.unwrap();
        learner.shutdown().await;
    }
    write(&rafts, 1, "a", 5).await;
    compact(&rafts, 1).await;

    let converted = sites.after(2).start().await.unwrap();
    let failure = timeout(TIMEOUT, converted.failed()).await.unwrap();
    assert!(failure.text.contains("convert the other nodes"), "{failure}");
    converted.shutdown().await;

    leader.shutdown().await;
    let leader = sites.after(1).start().await.unwrap();
    let unconverted = sites.before(3).start().await.unwrap();
    let failure = timeout(TIMEOUT, unconverted.failed()).await.unwrap();
    assert!(failure.text.contains("use the program version that wrote it"), "{failure}");
    unconverted.shutdown().await;

    let nodes = [sites.after(2).start().await.unwrap(), sites.after(3).start().await.unwrap(), leader];
    let rafts = nodes.each_ref().map(|node| node.raft().clone());
    assert_eq!(write(&rafts, 1, "a", 5).await, 5);
    for node in nodes {
        assert_eq!(sum(node.reader(), "a"), 5);
        node.shutdown().await;
    }
}

fn open<S: Store + Default>(dir: &Path) -> Result<Opened<S>, Error> {
    let mut options = StoreOptions::default();
    options.segment_bytes = Some(1 << 20);
    S::default().open(dir, &Identity::new("test", 1), &options)
}

#[track_caller]
fn assert_rejected<S: Store + Default>(dir: &Path, reason: &str) {
    let error = open::<S>(dir).err().expect("the store opened");
    assert!(error.exit == Exit::Refused && error.text.contains(reason), "{error}");
}

/// A stopped old node, whose snapshot has `a` at 5 and whose log adds to that.
struct Stopped {
    sites: Sites,
    dir: PathBuf,
    log: LogState<C>,
    applied: AppliedState<C>,
}

impl Stopped {
    async fn new() -> Self {
        let sites = Sites::new(1);
        let node = sites.bootstrap(1, 1).await;
        let rafts = [node.raft().clone()];
        write(&rafts, 1, "a", 5).await;
        compact(&rafts, 1).await;
        write(&rafts, 2, "a", 1).await;
        // Unlike a graceful stop, this builds no snapshot.
        openconsensus::unstable::abort(node.raft()).await;
        node.shutdown().await;
        let dir = sites.dir(1);
        Self::read(sites, &dir).await
    }

    /// Takes the expected state from the directory `unconverted`.
    async fn read(sites: Sites, unconverted: &Path) -> Self {
        let dir = sites.dir(1);
        let (log, mut state, _) = open::<Old>(unconverted).unwrap();
        Self { log: log.opened_state().clone(), applied: state.applied_state().await.unwrap(), sites, dir }
    }

    #[track_caller]
    fn assert_kept(&self, log: &LogState<C>, state: &mut impl RaftStateMachine<C>) {
        assert_eq!(*log, self.log);
        assert_eq!(state.owner().unwrap().codec(), Some(<MessagePackCodec as EntryCodec<C>>::NAME));
        assert_eq!(block_on(state.applied_state()).unwrap(), self.applied);
        assert_eq!(block_on(state.current_snapshot()).unwrap().unwrap().meta.applied_state(), self.applied);
        let sessions = block_on(state.sessions()).unwrap().unwrap();
        assert_eq!(sessions.recall(&numbered(1)).unwrap(), Some(5));
    }

    #[track_caller]
    fn assert_converts(&self) {
        let (log, mut state, reader) = open::<New>(&self.dir).unwrap();
        self.assert_kept(log.opened_state(), &mut state);
        assert_eq!(sum(&reader, "a"), 5);
        assert!(!self.dir.join("store-conversion").exists());
    }

    #[track_caller]
    fn assert_unconverted(&self) {
        let (log, mut state, _) = open::<Old>(&self.dir).unwrap();
        self.assert_kept(log.opened_state(), &mut state);
    }

    /// Rearranges a converted directory into one whose new store is built and not committed.
    fn rewind(&self) -> Conversion {
        let rename = |from, to| fs::rename(self.dir.join(from), self.dir.join(to)).unwrap();
        fs::create_dir_all(self.dir.join("store-conversion/new")).unwrap();
        rename("state.redb", "store-conversion/new/state.redb");
        rename("snapshots", "store-conversion/new/snapshots");
        rename("outgrown/snapshots", "snapshots");
        rename("outgrown/snapshot-store", "snapshot-store");
        fs::remove_dir(self.dir.join("outgrown")).unwrap();
        Conversion::new(&self.dir)
    }
}

#[tokio::test]
async fn next_start_completes_a_conversion_that_was_interrupted_at_any_step() {
    let node = Stopped::new().await;
    node.assert_converts();

    // Before the commit, the new store may be torn and the old one is intact.
    node.rewind();
    fs::write(node.dir.join("store-conversion/new/state.redb"), "torn").unwrap();
    node.assert_unconverted();
    node.assert_converts();

    for steps in 0.. {
        let conversion = node.rewind();
        conversion.commit().unwrap();
        (0..steps).for_each(|_| assert!(conversion.step().unwrap()));
        if !conversion.is_interrupted() {
            assert_eq!(steps, 5);
            break;
        }
        assert_rejected::<Old>(&node.dir, "start the program that converts it");
        assert_rejected::<Redb<C, Tables>>(&node.dir, "start the program that converts it");
        node.assert_converts();
    }

    // Neither the old data nor the wrapper is needed afterwards.
    assert_rejected::<Old>(&node.dir, "openconsensus-redb");
    fs::remove_dir_all(node.dir.join("outgrown")).unwrap();
    node.assert_converts();
    open::<Redb<C, Tables>>(&node.dir).unwrap();
}

#[tokio::test]
async fn resumed_conversion_does_not_replace_a_lost_log() {
    let node = Stopped::new().await;
    node.assert_converts();
    node.rewind().commit().unwrap();
    fs::remove_dir_all(node.dir.join("log")).unwrap();
    assert_rejected::<New>(&node.dir, "the log is missing");
    assert!(!node.dir.join("log").exists());
}

#[tokio::test]
async fn running_node_or_failing_fill_leaves_the_old_program_usable() {
    let Stopped { sites, dir, .. } = Stopped::new().await;
    for (number, reason) in [(3, "fill has failed"), (4, "fill has panicked")] {
        let node = sites.before(1).start().await.unwrap();
        let rafts = [node.raft().clone()];
        write(&rafts, number, "fault", 1).await;
        compact(&rafts, 1).await;
        assert_rejected::<New>(&dir, "is in use");
        node.shutdown().await;
        assert_rejected::<New>(&dir, reason);
        assert!(!dir.join("store-conversion").exists());
    }
    let (_, _, reader) = open::<Old>(&dir).unwrap();
    assert_eq!(reader.read(|state| (state.0["a"], state.0["fault"])).unwrap(), (6, 2));
}

#[tokio::test]
async fn old_program_cannot_start_during_the_conversion() {
    let Stopped { sites, dir, .. } = Stopped::new().await;
    let node = sites.before(1).start().await.unwrap();
    let rafts = [node.raft().clone()];
    write(&rafts, 3, dir.to_str().unwrap(), CONTEND).await;
    compact(&rafts, 1).await;
    node.shutdown().await;
    open::<New>(&dir).unwrap();
}

/// `Counters` with the schema versions up to `NEWEST`, and a `fill` that always writes a row.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
struct Mistaken<const NEWEST: u32>(Counters);

impl<const NEWEST: u32> State for Mistaken<NEWEST> {
    type Command = Add;
    type Response = i64;
    const SCHEMA: Schema = Schema::new("undeclared", 1..=NEWEST);

    fn apply(&mut self, command: &Add, stamp: Stamp) -> i64 {
        self.0.apply(command, stamp)
    }
}

impl<const NEWEST: u32> ToRedb for Mistaken<NEWEST> {
    fn fill(&self, tables: &redb::Transaction<'_>) -> Result<(), BoxError> {
        tables.open_table(SUMS)?.insert("count", self.0.0.len() as i64)?;
        Ok(())
    }
}

#[tokio::test]
async fn conversion_that_could_not_succeed_is_rejected_before_its_commit() {
    let node = Stopped::new().await;
    let path = |name| node.dir.join(name);
    assert_rejected::<Outgrown<Mistaken<1>, Redb<C, Tables>>>(&node.dir, "rows for the default state");
    assert_rejected::<Outgrown<Mistaken<2>, Redb<C, Tables>>>(&node.dir, "give it `SCHEMA`");

    fs::create_dir(path("outgrown")).unwrap();
    assert_rejected::<New>(&node.dir, "move it elsewhere");
    fs::remove_dir(path("outgrown")).unwrap();

    #[cfg(unix)]
    {
        fs::rename(path("snapshots"), path("linked")).unwrap();
        std::os::unix::fs::symlink("linked", path("snapshots")).unwrap();
        assert_rejected::<New>(&node.dir, "symbolic link");
    }
    node.assert_unconverted();
}

#[tokio::test]
async fn conversion_to_fjall_keeps_state_sessions_and_log() {
    let node = Stopped::new().await;
    let (log, mut state, reader) = open::<Outgrown<Counters, Fjall<C, Tables>>>(&node.dir).unwrap();
    node.assert_kept(log.opened_state(), &mut state);
    assert_eq!(*reader.view().unwrap().get(FJALL_SUMS, "a").unwrap().unwrap(), 5_i64.to_be_bytes());
}
