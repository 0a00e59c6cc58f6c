//! How to drive an engine, and the parts that every driver needs.
//!
//! [`Raft`](crate::Raft) is the standard driver. Write your own to use an existing event loop, or to run many
//! engines on one thread. `examples/embedded` in the repository is a whole server of that kind, with threads,
//! sockets and files.
//!
//! A driver starts its engine with a [`Recovery`], and keeps its callers in [`Requests`]. Both are sans-I/O,
//! and the standard driver decides with the same code. Each iteration then has four steps:
//!
//! 1. Pass **every pending event** to [`Engine::step`], with the current time.
//! 2. Execute what [`Engine::take_effects`] returns, in field order.
//! 3. Respond to the callers that [`Requests::take_outcomes`] returns.
//! 4. Wait for the next event, at most until [`Engine::next_deadline`] and [`Requests::next_deadline`]. Then
//!    step with [`Input::Timeout`].
//!
//! **Time** is an argument, from any monotonic clock. An early [`Input::Timeout`] is harmless, so timers need
//! no cancellation. Step received messages before the timeout, or a live leader may appear dead. If the state
//! machine uses the timestamps of commands, step with [`Input::TimeOfDay`] at the times that it lists.
//!
//! **Batching** follows from step 1: all inputs of an iteration yield one log write and a few messages per
//! peer. Take what is queued without waiting for more, up to a few thousand inputs so that heartbeats leave
//! on time. One [`Input::Write`] may carry the commands of many clients, and one [`Input::Read`] may serve
//! all readers of an iteration. Queue writes while [`Engine::holds_writes`]; [`Engine::write_hold`] gives the
//! reason.
//!
//! **Many engines** on one thread can share one [`Effects`] and allocate nothing for it: call
//! [`Engine::lend_buffers`] before the steps and [`Engine::collect_effects`] after them. [`Engine::prefetch`]
//! shortens the wait for one that has left the CPU cache. [`Engine::delay_commits`] saves messages, and
//! [`HostHeartbeats`](crate::engine::HostHeartbeats) lets idle groups quiesce.
//!
//! # Effects, in order
//!
//! | field | action | completion |
//! | --- | --- | --- |
//! | [`write`](Effects::write) | submit it to the log storage, after all earlier writes | [`Input::Persisted`] or [`Input::StorageFailed`] |
//! | [`messages`](Effects::messages) | send them now, each to its [`Engine::address`] | [`Input::Receive`] at the peer; [`Input::Unreachable`] here if the peer is known to be down |
//! | [`replies`](Effects::replies) | pass them to [`Requests::on_reply`] | none |
//! | [`reads`](Effects::reads) | read old entries from a consistent view of the log | [`Input::LogRead`], with the entries that exist |
//! | [`apply`](Effects::apply) | queue the entries for the state machine | [`Requests::on_applied`] and [`Input::Applied`] |
//! | [`snapshots`](Effects::snapshots) | add them to the same queue as `apply` | [`Input::SnapshotBuilt`], [`Input::SnapshotSent`], [`Input::SnapshotInstalled`], or a failure |
//! | [`leadership`](Effects::leadership) | notify leadership subscribers | none |
//! | [`state_changed`](Effects::state_changed) | publish [`Engine::metrics`], if needed | none |
//!
//! The driver never holds a message back for the disk. The engine itself withholds votes, acknowledgements
//! and lease grants until the state they depend on is durable, so a leader writes its log in parallel with
//! its followers (thesis 10.2.1). Synchronous storage works too: step with [`Input::Persisted`] immediately.
//!
//! # Durability
//!
//! * A [`LogWrite`] must be fsynced completely before [`Input::Persisted`] reports it. Execute its parts in
//!   field order, and writes in id order. For group commit, fsync several writes together and report only the
//!   last.
//! * Never retry a failed write or fsync, because the content of the disk is then unknown. Step with
//!   [`Input::StorageFailed`], deliver the resulting replies, drop the engine and recover from disk.
//! * A snapshot must be durable before [`Input::SnapshotBuilt`] or [`Input::SnapshotInstalled`] reports it,
//!   because log compaction then purges entries up to the snapshot.
//! * The state machine need not be durable: entries after [`Recovered::applied`] are applied again on
//!   restart. A durable one must store its state and [`applied_state`](crate::ApplyBatch::applied_state) in
//!   one transaction.
//! * The [commit index](LogWrite::commit) is a hint; losing it costs time, not data.
//!
//! # Outcomes of writes and reads
//!
//! Register each request with [`Requests::write`] or [`Requests::add`]. Its caller gets exactly
//! one [`Outcome`]: a write is applied, is never applied, or its outcome is unknown. That holds on a follower
//! too, and whatever the order of the messages.
//!
//! The replies alone do not tell that. [`Reply::Appended`] only gives the log id of the first command. A
//! command has succeeded if the entry applied at its index has that term; with another term it will never be
//! applied. On a follower, that entry may be applied before a slow reply arrives, or arrive within a
//! snapshot. [`Reply::NotLeader`] and [`Reply::Busy`] mean that nothing was appended. A read may be served
//! once the index in its [`Reply::ReadReady`] is applied.
//!
//! # Snapshots
//!
//! Snapshots may be large, so they travel separately from messages:
//!
//! 1. On [`SnapshotEffect::Send`], send an [`InstallSnapshot`](crate::InstallSnapshot) with the effect's term
//!    and recipient, and the bytes of the current snapshot.
//! 2. The receiver keeps the bytes with [its caller](Requests::caller), and steps with
//!    [`Input::InstallSnapshot`]. It installs them when its engine returns [`SnapshotEffect::Install`] for
//!    that request.
//! 3. The receiver's [`Reply::InstallFinished`] becomes the sender's [`Input::SnapshotSent`]. Use `None` if
//!    no response arrives.
//!
//! Transfer timeouts and resumption are the driver's job: the engine rejects every
//! [`SnapshotPart`](crate::wire::SnapshotPart) but the first. [`SnapshotEffect::Discard`] cancels a transfer;
//! a cancelled installation still needs its completion. Report failures with [`Input::SnapshotBuildFailed`],
//! [`Input::SnapshotUnreadable`] and [`Input::SnapshotInstalled`]. A failed installation must leave the state
//! unchanged.
//!
//! # Recovery
//!
//! A crash can leave the state machine older than its snapshot, or the log shorter than an installed
//! snapshot. At every start, describe the stores to [`Recovery::plan`], make the repairs that it names, and
//! call [`Recovery::start`]. It rejects stores that have lost data.
//!
//! The plan reads the whole log. To avoid that, make those two repairs yourself: restore the snapshot, and
//! reset the log to start after it. Then fill in [`Recovered`] from an index, and pass it to [`Engine::new`].
//! Also call [`Engine::restore_log_sizes`], or a node that restarts often never reaches its snapshot
//! threshold in bytes.
//!
//! # Store id and seed
//!
//! The engine has no source of randomness, and **safety depends on two random values**. [`Recovery::plan`]
//! draws both from the source that you pass. A driver that calls [`Engine::new`] must supply them:
//!
//! | value | duty | otherwise |
//! | --- | --- | --- |
//! | [store id](crate::HardState::store) | If the log storage is empty, draw one, and fsync it in the hard state before [`Engine::new`]. Never derive it from the node id | `Engine::new` rejects a missing id. With a repeated one, a node that has lost its disk passes for the member that it was. It votes without the entries that it had acknowledged, so a leader can be elected that lacks committed entries. Two clusters can also add the same node |
//! | [seed](Recovered::seed) | Draw a new one at every start | Request ids repeat, so a response from before a restart completes a new request. A write that was never appended can count as applied, and a read can be stale |
//!
//! Draw the cluster id of [`Input::Initialize`] at random too. A simulation may take all three from a seeded
//! generator.
//!
//! # Other duties of the driver
//!
//! * Admission limits and their timeouts. The engine ignores these settings of [`Config`](crate::Config):
//!   `command_bytes_max`, `receive_bytes_max`, `write_outcome_timeout_ms`, `metrics_interval_ms`,
//!   `load_control`, `follower_batching_ms`, `compare_interval_ms`, `snapshot_progress_timeout_ms`,
//!   `snapshots_max`, `snapshots_per_peer_max` and `snapshot_bytes_per_second_max`. Of these, [`Requests`]
//!   observes the timeout for the outcome of a write. The driver also bounds how long a peer may take to
//!   install a snapshot.
//! * With leases, reporting a paused or jumping clock with [`Input::ClockJumped`]. Without leases, safety
//!   needs no clock.
//! * Keeping bulk data from delaying heartbeats, as a [`RaftNetwork`](crate::RaftNetwork) does.
//! * Dropping the engine after a panic.
//! * Identifying senders. The network must not deliver messages addressed to another node or cluster. Send
//!   the node's own address with each message and snapshot, and pass it to the recipient's
//!   [`Engine::set_return_address`].
//!
//! # A complete node
//!
//! A single voter with synchronous storage. A cluster would also handle `messages`, `reads` and `snapshots`.
//!
//! ```
//! use std::hash::{BuildHasher, RandomState};
//! use std::time::Instant;
//!
//! use openconsensus::engine::driving::{Outcome, Recovery, Requests, Stored};
//! use openconsensus::engine::{Effects, Engine, Input, LogWrite, Reply};
//! use openconsensus::{ClusterId, Config, Entries, TypeConfig};
//!
//! #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
//! struct App;
//!
//! impl TypeConfig for App {
//!     type Command = &'static str;
//!     type Response = usize;
//!     type NodeId = u64;
//!     type Node = ();
//!
//!     fn command_bytes(command: &&'static str) -> u64 {
//!         command.len() as u64
//!     }
//! }
//!
//! fn store(_write: &LogWrite<App>) {
//!     // Real storage would execute its parts, and fsync.
//! }
//!
//! struct Node {
//!     engine: Engine<App>,
//!     /// Each caller is a name.
//!     requests: Requests<App, &'static str>,
//!     list: Vec<&'static str>,
//! }
//!
//! impl Node {
//!     /// Steps the engine, and executes effects until there are none.
//!     fn step(&mut self, now: Instant, input: Input<App>) -> Vec<(&'static str, Outcome<App>)> {
//!         self.engine.step(now, input);
//!         loop {
//!             let effects = self.engine.take_effects(now);
//!             if effects.is_empty() {
//!                 return self.requests.take_outcomes(&self.engine, now);
//!             }
//!             let Effects { write, messages, replies, apply, .. } = effects;
//!             if let Some(write) = write {
//!                 store(&write);
//!                 self.engine.step(now, Input::Persisted { write: write.id });
//!             }
//!             assert!(messages.is_empty(), "there are no peers");
//!             for (request, reply) in replies {
//!                 self.requests.on_reply(&self.engine, now, request, reply);
//!             }
//!             if let Some(apply) = apply {
//!                 let last = apply.entries.last().expect("the entries are still in memory");
//!                 let mut lengths = Vec::new();
//!                 for item in apply.entries.iter().filter_map(|entry| entry.payload.command()) {
//!                     self.list.push(item);
//!                     lengths.push(self.list.len());
//!                 }
//!                 self.requests.on_applied(&self.engine, &apply.entries, lengths);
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
//! let recovery = Recovery::plan(1, Stored::default(), |_range| Ok(Entries::empty()), random_bits)?;
//! assert!(!recovery.restores_snapshot(), "there is none");
//! recovery.write().into_iter().for_each(store);
//! let engine = recovery.start(Config::default().validate()?, now)?;
//! let mut node = Node { engine, requests: Requests::default(), list: vec![] };
//!
//! let (request, cluster) = (node.requests.add("operator"), ClusterId::new(random_bits()));
//! let mut outcomes = node.step(now, Input::Initialize { request, cluster, nodes: [(1, ())].into() });
//! while node.engine.leader() != Some(1) {
//!     // Advance virtual time.
//!     now = node.engine.next_deadline().expect("an election is due");
//!     outcomes.extend(node.step(now, Input::Timeout));
//! }
//! assert!(matches!(outcomes[..], [("operator", Outcome::Reply(Reply::Initialized))]));
//!
//! let write = node.requests.write(vec!["milk", "tea"], ["Ann", "Bob"]);
//! assert!(matches!(
//!     node.step(now, write)[..],
//!     [("Ann", Outcome::Applied { response: 1, .. }), ("Bob", Outcome::Applied { response: 2, .. })]
//! ));
//! assert_eq!(node.list, ["milk", "tea"]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub(crate) mod foreign_snapshot;
mod lost_ids;
pub(crate) mod pending;
pub(crate) mod recovery;
mod requests;

pub use recovery::{Recovery, Stored};
pub use requests::{Outcome, Requests};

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
        let mut engine = source("config/retained_log.rs");
        engine += source("config.rs").split_once("\nimpl Config {").expect("it has methods").1;
        let mut paths = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src/engine")];
        while let Some(path) = paths.pop() {
            if path.ends_with("driving") {
                // These parts belong to the driver.
            } else if path.is_dir() {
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
