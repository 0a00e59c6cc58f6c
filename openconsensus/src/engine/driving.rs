//! How to drive an engine: the order of effects, durability, completions and batching.
//!
//! [`Raft`](crate::Raft) is the standard driver. Write your own to use an existing event loop, or to run many engines on one
//! thread. `examples/embedded` in the repository runs three nodes that way, in virtual time. [`etcd`](super::etcd) maps the methods and messages
//! of etcd/raft to this API.
//!
//! Each iteration of a driver has three steps:
//!
//! 1. Pass **every pending event** to [`Engine::step`], with the current time.
//! 2. Execute what [`Engine::take_effects`] returns, in field order.
//! 3. Wait for the next event. At [`Engine::next_deadline`], step with [`Input::Timeout`].
//!
//! **Time** is an argument, from any monotonic clock. An early [`Input::Timeout`] is harmless, so timers need no cancellation.
//! Step received messages before the timeout, or a live leader may appear dead. If the state machine uses the timestamps of
//! commands, step with [`Input::TimeOfDay`] at the times that it lists.
//!
//! **Batching** follows from step 1: all inputs of an iteration yield one log write and a few messages per peer. Take what is
//! queued without waiting for more, up to a few thousand inputs so that heartbeats leave on time. One [`Input::Write`] may carry
//! the commands of many clients, and one [`Input::Read`] may serve all readers of an iteration. Queue writes while
//! [`Engine::holds_writes`]; [`Engine::write_hold`] gives the reason.
//!
//! **Many engines** on one thread can share one [`Effects`] and allocate nothing for it: call [`Engine::lend_buffers`] before the steps
//! and [`Engine::collect_effects`] after them. [`Engine::prefetch`] shortens the wait for one that has left the CPU cache.
//! [`Engine::delay_commits`] saves messages, and [`HostHeartbeats`](crate::engine::HostHeartbeats) lets idle groups quiesce.
//!
//! # Effects, in order
//!
//! | field | action | completion |
//! | --- | --- | --- |
//! | [`write`](Effects::write) | submit it to the log storage, after all earlier writes | [`Input::Persisted`] or [`Input::StorageFailed`] |
//! | [`messages`](Effects::messages) | send them now | [`Input::Receive`] at the peer; [`Input::Unreachable`] here if the peer is known to be down |
//! | [`replies`](Effects::replies) | respond to the callers | none |
//! | [`reads`](Effects::reads) | read old entries from a consistent view of the log | [`Input::LogRead`], with the entries that exist |
//! | [`apply`](Effects::apply) | queue the entries for the state machine | [`Input::Applied`] |
//! | [`snapshots`](Effects::snapshots) | add them to the same queue as `apply` | [`Input::SnapshotBuilt`], [`Input::SnapshotSent`], [`Input::SnapshotInstalled`], or a failure |
//! | [`leadership`](Effects::leadership) | notify leadership subscribers | none |
//! | [`state_changed`](Effects::state_changed) | publish [`Engine::metrics`], if needed | none |
//!
//! The driver never holds a message back for the disk. The engine itself withholds votes, acknowledgements and lease grants until
//! the state they depend on is durable, so a leader writes its log in parallel with its followers (thesis 10.2.1). Synchronous
//! storage works too: step with [`Input::Persisted`] immediately.
//!
//! # Durability
//!
//! * A [`LogWrite`] must be fsynced completely before [`Input::Persisted`] reports it. Execute its parts in field order, and
//!   writes in id order. For group commit, fsync several writes together and report only the last.
//! * Never retry a failed write or fsync, because the content of the disk is then unknown. Step with [`Input::StorageFailed`],
//!   deliver the resulting replies, drop the engine and recover from disk.
//! * A snapshot must be durable before [`Input::SnapshotBuilt`] or [`Input::SnapshotInstalled`] reports it, because log
//!   compaction then purges entries up to the snapshot.
//! * The state machine need not be durable: entries after [`Recovered::applied`] are applied again on restart. A durable one
//!   must store its state and [`applied_state`](crate::ApplyBatch::applied_state) in one transaction.
//! * The [commit index](LogWrite::commit) is a hint; losing it costs time, not data.
//!
//! # Outcomes of writes and reads
//!
//! [`Reply::Appended`] gives the log id of the first command. A command has succeeded if the entry applied at its index has that
//! term; with another term it will never be applied. [`ApplyBatch`](crate::ApplyBatch) pairs commands with their entries. Until
//! then the outcome is unknown, even if the leader steps down; [`Raft`](crate::Raft) returns
//! [`Unknown`](crate::WriteError::Unknown) after a timeout. [`Reply::NotLeader`] and [`Reply::Busy`] mean that nothing was appended.
//!
//! Serve a read once the index in its [`Reply::ReadReady`] is applied.
//!
//! # Snapshots
//!
//! Snapshots may be large, so they travel separately from messages:
//!
//! 1. On [`SnapshotEffect::Send`], send an [`InstallSnapshot`](crate::InstallSnapshot) with the effect's term and recipient, and
//!    the bytes of the current snapshot.
//! 2. The receiver keeps the bytes and steps with [`Input::InstallSnapshot`]. It installs them when its engine returns
//!    [`SnapshotEffect::Install`] for that request.
//! 3. The receiver's [`Reply::InstallFinished`] becomes the sender's [`Input::SnapshotSent`]. Use `None` if no response arrives.
//!
//! Transfer timeouts and resumption are the driver's job: the engine rejects every [`SnapshotPart`](crate::wire::SnapshotPart) but the
//! first. [`SnapshotEffect::Discard`] cancels a transfer; a cancelled installation still needs its completion. Report failures with
//! [`Input::SnapshotBuildFailed`], [`Input::SnapshotUnreadable`] and [`Input::SnapshotInstalled`]. A failed installation must leave
//! the state unchanged.
//!
//! # Store id and seed
//!
//! The engine has no source of randomness, and **safety depends on two random values** from the driver:
//!
//! | value | duty | otherwise |
//! | --- | --- | --- |
//! | [store id](crate::HardState::store) | If the log storage is empty, draw one, and fsync it in the hard state before [`Engine::new`]. Never derive it from the node id | `Engine::new` rejects a missing id. With a repeated one, a node that has lost its disk passes for the member that it was. It votes without the entries that it had acknowledged, so a leader can be elected that lacks committed entries. Two clusters can also add the same node |
//! | [seed](Recovered::seed) | Draw a new one at every start | Request ids repeat, so a response from before a restart completes a new request. A write that was never appended can count as applied, and a read can be stale |
//!
//! Draw the cluster id of [`Input::Initialize`] at random too. A simulation may take all three from a seeded generator.
//!
//! # Recovery
//!
//! Pass the stored state to [`Engine::new`] ([`Recovered`], [`Recovered::with_log`]), which rejects an inconsistent one. The driver
//! makes two repairs first:
//!
//! * If the state machine is older than its snapshot, restore the snapshot.
//! * If the log ends before the snapshot (a crash between installation and purge), reset the log to start after the snapshot.
//!
//! Then call [`Engine::restore_log_sizes`], or a node that restarts often never reaches its snapshot threshold in bytes.
//!
//! # Other duties of the driver
//!
//! * Admission limits and their timeouts. The engine ignores these settings of [`Config`](crate::Config):
//!   `command_bytes_max`, `receive_bytes_max`, `write_outcome_timeout_ms`, `metrics_interval_ms`,
//!   `load_control`, `follower_batching_ms`, `compare_interval_ms`,
//!   `snapshot_progress_timeout_ms`, `snapshots_max`, `snapshots_per_peer_max` and
//!   `snapshot_bytes_per_second_max`. The driver also bounds how long a read waits for the state machine, and
//!   how long a peer may take to install a snapshot.
//! * With leases, reporting a paused or jumping clock with [`Input::ClockJumped`]. Without leases, safety needs no clock.
//! * Keeping bulk data from delaying heartbeats, as a [`RaftNetwork`](crate::RaftNetwork) does.
//! * Dropping the engine after a panic.
//! * Identifying senders. The network must not deliver messages addressed to another node or cluster.
//!
//! # A complete node
//!
//! A single voter with synchronous storage. A cluster would also handle `messages`, `reads` and `snapshots`.
//!
//! ```
//! use std::hash::{BuildHasher, RandomState};
//! use std::time::Instant;
//!
//! use openconsensus::engine::{Effects, Engine, Input, Recovered, Reply, RequestId};
//! use openconsensus::{ClusterId, Config, HardState, Payload, StoreId, TypeConfig};
//!
//! #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
//! struct App;
//!
//! impl TypeConfig for App {
//!     type Command = &'static str;
//!     type Response = ();
//!     type NodeId = u64;
//!     type Node = ();
//!
//!     fn command_bytes(command: &&'static str) -> u64 {
//!         command.len() as u64
//!     }
//! }
//!
//! struct Node {
//!     engine: Engine<App>,
//!     log: Vec<String>,
//!     state: Vec<&'static str>,
//!     replies: Vec<Reply<App>>,
//! }
//!
//! impl Node {
//!     /// Executes effects until there are none.
//!     fn settle(&mut self, now: Instant) {
//!         loop {
//!             let effects = self.engine.take_effects(now);
//!             if effects.is_empty() {
//!                 return;
//!             }
//!             let Effects { write, messages, replies, apply, .. } = effects;
//!             if let Some(write) = write {
//!                 self.log.extend(write.append.iter().map(|entry| entry.log_id.to_string()));
//!                 // Real storage would fsync here.
//!                 self.engine.step(now, Input::Persisted { write: write.id });
//!             }
//!             assert!(messages.is_empty(), "there are no peers");
//!             self.replies.extend(replies.into_iter().map(|(_request, reply)| reply));
//!             if let Some(apply) = apply {
//!                 let last = apply.entries.last().expect("the entries are still in memory");
//!                 self.state.extend(apply.entries.iter().filter_map(|entry| entry.payload.command().copied()));
//!                 self.engine.step(now, Input::Applied { last });
//!             }
//!         }
//!     }
//! }
//!
//! /// The standard library keys `RandomState` from the operating system's randomness.
//! fn random_bits() -> u128 {
//!     let [high, low] = [0, 1].map(|half| u128::from(RandomState::new().hash_one(half)));
//!     high << 64 | low
//! }
//!
//! let mut now = Instant::now();
//! // Only an empty store gets an id. Real storage would fsync it here, and load it at every later start.
//! let hard_state = HardState { store: StoreId::new(random_bits()), ..HardState::default() };
//! let seed = random_bits() as u64;
//! let recovered = Recovered { hard_state, ..Recovered::empty(1, seed) };
//! let engine = Engine::new(Config::default().validate()?, recovered, now)?;
//! let mut node = Node { engine, log: vec![], state: vec![], replies: vec![] };
//!
//! let (request, cluster) = (RequestId(1), ClusterId::new(random_bits()));
//! node.engine.step(now, Input::Initialize { request, cluster, nodes: [(1, ())].into() });
//! node.settle(now);
//! while node.engine.leader() != Some(1) {
//!     // Advance virtual time.
//!     now = node.engine.next_deadline().expect("an election is due");
//!     node.engine.step(now, Input::Timeout);
//!     node.settle(now);
//! }
//! node.engine.step(now, Input::Write { request: RequestId(2), commands: vec!["milk", "tea"].into() });
//! node.settle(now);
//!
//! assert!(matches!(&node.replies[..], [Reply::Initialized, Reply::Appended { first }] if first.index == 3));
//! assert_eq!(node.state, ["milk", "tea"]);
//! assert_eq!(node.log, ["1(t1)", "2(t2)", "3(t2)", "4(t2)"]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#[cfg(doc)]
use super::{Effects, Engine, Input, LogWrite, Recovered, Reply, SnapshotEffect};

#[cfg(test)]
mod tests {
    use std::path::Path;

    fn source(path: &str) -> String {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(path);
        std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
    }

    /// The module documentation above.
    fn page() -> String {
        source("engine/driving.rs").lines().filter(|line| line.starts_with("//!")).collect()
    }

    /// The public fields of a struct, read from its source.
    fn fields(source: &str, declaration: &str) -> Vec<String> {
        let (_, body) = source.split_once(declaration).expect("the struct is declared");
        let (body, _) = body.split_once("\n}").expect("the struct has a closing brace");
        let named = body.lines().filter_map(|line| line.trim_start().strip_prefix("pub ")?.split_once(':'));
        named.map(|(name, _)| name.to_owned()).collect()
    }

    #[test]
    fn every_effect_is_explained() {
        let (page, effects) =
            (page(), fields(&source("engine/effects.rs"), "pub struct Effects<C: TypeConfig> {"));
        assert!(7 <= effects.len(), "{effects:?}");
        for effect in effects {
            assert!(
                page.contains(&format!("| [`{effect}`](Effects::{effect}) |")),
                "the table of effects lacks `{effect}`"
            );
        }
    }

    #[test]
    fn settings_that_the_engine_ignores_are_listed() {
        let page = page();
        let mut config = fields(&source("config.rs"), "pub struct Config {");
        config.extend(fields(&source("config.rs"), "pub struct Tuning {"));
        config.retain(|name| name != "tuning");
        assert!(20 <= config.len(), "{config:?}");
        // The engine reads some settings through methods of the configuration.
        let mut engine = source("config/held_log.rs");
        engine += source("config.rs").split_once("\nimpl Config {").expect("it has methods").1;
        let mut paths = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src/engine")];
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            } else if !path.ends_with("tests.rs") {
                engine += &std::fs::read_to_string(path).unwrap();
            }
        }
        let code: Vec<&str> = engine.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        for name in config {
            let is_used = code.iter().any(|line| line.contains(&format!(".{name}")));
            let is_named = page.contains(&format!("`{name}`"));
            assert_ne!(
                is_used, is_named,
                "`{name}` must be either read by the engine ({is_used}) or listed as the driver's ({is_named})"
            );
        }
    }
}
