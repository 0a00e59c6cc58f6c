//! The conformance suite for `RaftNetwork`, and for the receiving side that delivers to the node.

mod fidelity;
mod impatient;
mod member;
mod messages;
mod peers;
mod recorder;
mod recovery;
mod snapshots;
mod transfer;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use openconsensus::{AsyncRuntime, RaftNetwork, Receiver, TypeConfig};

use super::equality::Equality;
use super::report::{Report, checks};
use super::samples::Samples;
use impatient::Impatient;

/// A node that was started for [`check_network`].
pub struct Started<C: TypeConfig, N, E> {
    /// Its sending side.
    pub network: N,
    /// The address at which peers reach it.
    pub node: C::Node,
    /// Its receiving side, which is passed to [`NetworkFactory::stop`].
    pub endpoint: E,
}

/// Creates network endpoints for [`check_network`].
///
/// The suite supplies its own [`Receiver`] in place of [`Raft`](openconsensus::Raft), so write your server
/// against that trait.
pub trait NetworkFactory<C: TypeConfig>: Samples<C> {
    /// The runtime of the network. Call the suite inside it.
    type Runtime: AsyncRuntime;

    /// The sending side of a node.
    type Network: RaftNetwork<C>;

    /// The receiving side of a node.
    type Endpoint;

    /// Returns the runtime of the network.
    fn runtime(&self) -> Self::Runtime;

    /// Starts node `id`, which passes messages, snapshots and unreachable reports to `receiver`. It listens
    /// at `place` if given, and otherwise at an address that no node has used, as
    /// [`address_to_bind`](super::address_to_bind) chooses.
    fn start(
        &self,
        id: C::NodeId,
        place: Option<&C::Node>,
        receiver: Arc<dyn Receiver<C>>,
    ) -> impl Future<Output = Started<C, Self::Network, Self::Endpoint>>;

    /// Stops an endpoint as if its process had exited, closing its listener and connections, and aborting the
    /// calls in flight to it.
    fn stop(&self, endpoint: Self::Endpoint) -> impl Future<Output = ()>;

    /// The network's limits and capabilities.
    fn limits(&self) -> NetworkLimits {
        NetworkLimits::default()
    }

    /// Whether the network gives up a call that gets no response, in a time that follows from
    /// [`Receiver::election_timeout`]. `RequestNetwork` and `ByteNetwork` do after `attach_receiver`.
    ///
    /// If so, the suites leave some calls unanswered for good, and expect a quick recovery. With the default,
    /// `false`, those calls only return late, because a stream must wait for its receiver.
    fn abandons_calls(&self) -> bool {
        false
    }
}

/// A network's limits and capabilities. The defaults suit most.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkLimits {
    /// How many messages it queues per peer without loss. Default 512.
    pub queued_messages: u64,
    /// The bytes of entries that one message can carry; at least
    /// [`command_bytes_max`](openconsensus::Config::command_bytes_max). Default 4 MiB.
    pub message_bytes: u64,
    /// The maximum bytes that it reads ahead of a stalled snapshot receiver. Default 24 MiB.
    pub snapshot_buffer_bytes: u64,
    /// Whether small messages overtake stalled bulk data. Default true.
    pub passes_bulk: bool,
    /// Whether it routes by address rather than by id alone. Default true.
    pub has_addresses: bool,
    /// The timeout for each expected event. Allow for a busy machine. Default 20 seconds.
    #[doc(alias = "timeout")]
    pub patience: Duration,
}

impl NetworkLimits {
    /// The election timeout of the suites.
    pub(super) fn election_timeout(&self) -> Duration {
        (self.patience / 40).clamp(Duration::from_millis(50), Duration::from_secs(5))
    }
}

impl Default for NetworkLimits {
    fn default() -> Self {
        Self {
            queued_messages: 512,
            message_bytes: 4 << 20,
            snapshot_buffer_bytes: 24 << 20,
            passes_bulk: true,
            has_addresses: true,
            patience: Duration::from_secs(20),
        }
    }
}

/// Checks both sides of a network against its contract, including nodes that stop, move and restart. See
/// [`Report::assert_passed`].
///
/// Call it inside the factory's runtime. Each wait is bounded by [`NetworkLimits::patience`], and by two
/// seconds once a check has failed. So fix the first failure first.
///
/// ```
/// # use std::sync::Arc;
/// use openconsensus::{Receiver, TokioRuntime};
/// # use openconsensus_memstore::kv::{Command, Kv};
/// # use openconsensus_tests::conformance::{KvSamples, NetworkLimits, Samples};
/// use openconsensus_tests::conformance::{NetworkFactory, Started, check_network};
/// use openconsensus_tests::{MemNetwork, MemNetworkNode};
///
/// /// One in-memory network for all nodes. A real network would listen on one port per node.
/// struct Nodes(MemNetwork<Kv>);
/// # impl Samples<Kv> for Nodes {
/// #     fn command(&self, number: u64, bytes: usize) -> Command { KvSamples.command(number, bytes) }
/// #     fn node_id(&self, number: u64) -> u64 { number }
/// #     fn node(&self, number: u64) -> String { format!("node-{number}:7000") }
/// # }
///
/// impl NetworkFactory<Kv> for Nodes {
///     type Runtime = TokioRuntime;
///     type Network = MemNetworkNode<Kv>;
///     type Endpoint = u64;
///
///     fn runtime(&self) -> TokioRuntime {
///         TokioRuntime
///     }
///
///     async fn start(
///         &self,
///         id: u64,
///         _place: Option<&String>,
///         receiver: Arc<dyn Receiver<Kv>>,
///     ) -> Started<Kv, MemNetworkNode<Kv>, u64> {
///         self.0.connect_receiver(id, receiver);
///         Started { network: self.0.node(id), node: self.node(id), endpoint: id }
///     }
///
///     async fn stop(&self, id: u64) {
///         self.0.disconnect(id);
///     }
///
///     fn limits(&self) -> NetworkLimits {
///         // Small messages do not overtake large ones here, and routing is by id.
///         NetworkLimits { passes_bulk: false, has_addresses: false, ..NetworkLimits::default() }
///     }
/// }
///
/// # tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap().block_on(async {
/// check_network(&Nodes(MemNetwork::new(1))).await.assert_passed();
/// # });
/// ```
pub async fn check_network<C, F>(factory: &F) -> Report
where
    C: TypeConfig<Command: PartialEq>,
    F: NetworkFactory<C>,
{
    Equality::of_commands::<C>().during_polls(run(factory)).await
}

pub(super) async fn run<C: TypeConfig, F: NetworkFactory<C>>(factory: &F) -> Report {
    let mut report = Report::new("network");
    let factory = Impatient { factory, has_failed: report.failure_flag() };
    run_checks(&mut report, &factory).await;
    report.finish()
}

checks! {
    run_checks where [C: TypeConfig, F: NetworkFactory<C>];
    fidelity::every_message_arrives_as_it_was_sent: [
        "The network delivers every field and variant of a message unchanged.",
    ];
    fidelity::every_field_of_a_snapshot_transfer_arrives: [
        "The network delivers a snapshot's header and its response unchanged.",
    ];
    messages::messages_to_one_peer_keep_their_order: [
        "`send` queues messages for one peer, in order.",
        "Messages to a peer stay in order, and small ones overtake bulk data.",
    ];
    messages::large_messages_arrive: [
        "The network delivers messages and snapshots to peers.",
        "`message_bytes_max` is the largest encoded message that the network carries.",
    ];
    messages::nodes_that_speak_at_once_are_told_apart: [
        "The receiver checks the sender's cluster and the target node before it delivers.",
    ];
    messages::small_messages_pass_bulk_data: [
        "Messages to a peer stay in order, and small ones overtake bulk data.",
    ];
    messages::sending_does_not_wait: [
        "`send` never blocks: it drops what does not fit.",
    ];
    peers::a_peer_that_is_down_is_reported: [
        "The network reports unreachable peers.",
    ];
    peers::a_peer_that_comes_back_is_reached_again: [
        "Messages may be lost, duplicated or reordered.",
    ];
    peers::a_peer_that_moves_is_followed: [
        "`node` is the peer's address in the effective membership.",
    ];
    peers::a_message_for_another_node_is_refused: [
        "The receiver checks the sender's cluster and the target node before it delivers.",
    ];
    peers::an_answer_to_a_stranger_goes_back_or_is_dropped: [
        "Messages without an address take the peer's inbound route. They are dropped only if it has none.",
    ];
    peers::an_answer_to_a_stranger_does_not_move_the_member_with_its_id: [
        "They do not change a member's route: a node of another cluster may have the same id.",
    ];
    recovery::a_lagging_peer_gets_megabytes_of_entries: [
        "The network delivers messages and snapshots to peers.",
    ];
    recovery::messages_flow_again_after_unanswered_calls: [
        "Messages may be lost, duplicated or reordered.",
    ];
    snapshots::a_snapshot_arrives_whole: [
        "`send_snapshot` resolves when the peer has installed or rejected the snapshot.",
    ];
    snapshots::a_refusal_arrives: [
        "`send_snapshot` resolves when the peer has installed or rejected the snapshot.",
    ];
    snapshots::a_transfer_that_is_dropped_breaks_the_stream_of_the_receiver: [
        "Dropping the future aborts the transfer, and the peer's stream ends with an error.",
    ];
    snapshots::a_source_that_fails_breaks_both_ends: [
        "`Aborted`: the transfer was interrupted.",
    ];
    snapshots::a_receiver_that_stops_breaks_the_transfer: [
        "`Aborted`: the transfer was interrupted.",
    ];
    snapshots::a_receiver_that_takes_nothing_holds_the_sender_back: [
        "`send_snapshot` resolves when the peer has installed or rejected the snapshot.",
    ];
    snapshots::a_snapshot_to_a_peer_that_is_down_is_unreachable: [
        "`Unreachable`: the peer could not be reached.",
    ];
    snapshots::messages_arrive_beside_a_snapshot_that_stalls: [
        "The network delivers messages and snapshots to peers.",
    ];
}
