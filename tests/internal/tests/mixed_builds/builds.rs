//! Three builds of one application, and a node whose build is chosen at run time.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use openconsensus::{
    BoxFuture, Index, Membership, MembershipChange, Raft, RoleName, Schema, Term, TypeConfig,
};
use openconsensus_tests::sim_runtime::fleet;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Every build can decode every command, so no codec hides a missing check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Command {
    pub(super) version: u32,
    /// The id of the pipelined call, and the command's position in it.
    pub(super) id: (u64, usize),
    pub(super) submitted: Duration,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct App<const OLDEST: u32, const NEWEST: u32>;

impl<const OLDEST: u32, const NEWEST: u32> TypeConfig for App<OLDEST, NEWEST> {
    type Command = Command;
    type Response = u64;
    type NodeId = u64;
    type Node = u32;

    const SCHEMA: Schema = Schema::new("app", OLDEST..=NEWEST);

    fn command_version(command: &Command) -> u32 {
        command.version
    }

    fn command_bytes(_: &Command) -> u64 {
        32
    }
}

impl<const OLDEST: u32, const NEWEST: u32> fleet::App for App<OLDEST, NEWEST> {
    const KEEPS_COMMANDS: bool = true;

    fn convert<T: DeserializeOwned>(value: impl Serialize) -> T {
        convert(&value)
    }
}

pub(super) trait AnyApp: fleet::App<Command = Command> {}

impl<const OLDEST: u32, const NEWEST: u32> AnyApp for App<OLDEST, NEWEST> {}

/// The type config in which messages and stored data are passed between builds.
pub(super) type Wire = App<1, 2>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Build {
    Old,
    New,
    /// Supports only version 2, so it is incompatible with `Old`.
    NewOnly,
}

impl Build {
    pub(super) fn schema(self) -> Schema {
        match self {
            Self::Old => App::<1, 1>::SCHEMA,
            Self::New => App::<1, 2>::SCHEMA,
            Self::NewOnly => App::<2, 2>::SCHEMA,
        }
    }
}

/// Converts a value to the types of another build by serializing it.
fn convert<T: DeserializeOwned>(value: &impl Serialize) -> T {
    postcard::from_bytes(&postcard::to_vec(value).unwrap()).unwrap()
}

/// The result of a call, with an error reduced to its message.
pub(super) type Outcome = Result<(), String>;

pub(super) struct Status {
    pub(super) leads: Option<Term>,
    pub(super) last: Index,
    pub(super) applied: Index,
    pub(super) membership: Membership<Wire>,
    pub(super) version_in_use: u32,
    pub(super) fatal: Option<String>,
}

/// A [`Raft`] of any build.
pub(super) trait Node: Send + Sync {
    fn status(&self) -> Status;
    fn initialize(self: Arc<Self>, voters: Vec<u64>) -> BoxFuture<'static, Outcome>;
    fn write(self: Arc<Self>, commands: Vec<Command>) -> BoxFuture<'static, Vec<Outcome>>;
    fn change(self: Arc<Self>, change: MembershipChange<Wire>) -> BoxFuture<'static, Outcome>;
    fn transfer(self: Arc<Self>, target: u64) -> BoxFuture<'static, Outcome>;
    /// Builds a snapshot and purges the log up to it.
    fn compact(self: Arc<Self>) -> BoxFuture<'static, Outcome>;
}

impl<C: AnyApp> Node for Raft<C> {
    fn status(&self) -> Status {
        let metrics = self.metrics().latest();
        Status {
            leads: (metrics.role == RoleName::Leader).then_some(metrics.term),
            last: metrics.last.index,
            applied: metrics.applied.index,
            membership: convert(&metrics.membership.membership),
            version_in_use: self.schema_version_in_use(),
            fatal: metrics.fatal.as_ref().map(ToString::to_string),
        }
    }

    fn initialize(self: Arc<Self>, voters: Vec<u64>) -> BoxFuture<'static, Outcome> {
        let nodes = voters.into_iter().map(|id| (id, 0)).collect();
        async move { outcome(Self::initialize(&self, nodes).await) }.boxed()
    }

    fn write(self: Arc<Self>, commands: Vec<Command>) -> BoxFuture<'static, Vec<Outcome>> {
        if let [command] = commands[..] {
            return async move { vec![outcome(Self::write(&self, command).await)] }.boxed();
        }
        self.write_stream(commands).map(outcome).collect().boxed()
    }

    fn change(self: Arc<Self>, change: MembershipChange<Wire>) -> BoxFuture<'static, Outcome> {
        async move { outcome(self.change_membership(convert(&change), None).await) }.boxed()
    }

    fn transfer(self: Arc<Self>, target: u64) -> BoxFuture<'static, Outcome> {
        async move { outcome(self.transfer_leadership(Some(target)).await) }.boxed()
    }

    fn compact(self: Arc<Self>) -> BoxFuture<'static, Outcome> {
        Box::pin(async move {
            let snapshot = self.snapshot().await.map_err(|error| error.to_string())?;
            outcome(self.purge_log(snapshot.last.index).await)
        })
    }
}

fn outcome<T>(result: Result<T, impl ToString>) -> Outcome {
    result.map(drop).map_err(|error| error.to_string())
}

#[track_caller]
pub(super) fn assert_fails(outcome: &Outcome, expected: &str) {
    assert!(outcome.as_ref().is_err_and(|error| error.contains(expected)), "{outcome:?} lacks {expected:?}");
}
