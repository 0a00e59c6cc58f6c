//! The conformance suite for a log storage, a state machine and a network together, in a running cluster.

mod clients;
mod gate;
mod history;
mod nodes;
mod observed;
mod reference;
mod stages;
mod waiting;

use futures::FutureExt;
use openconsensus::TypeConfig;

use super::equality::Equality;
use super::report::Report;
use super::verdict::CheckError;
use super::{LogStorageFactory, NetworkFactory, StateMachineFactory};
use crate::disk::Disk;
use nodes::Cluster;

/// Runs a cluster of up to five nodes on the parts that these factories create, and checks its history. See
/// [`Report::assert_passed`].
///
/// The cluster goes through a failover, restarts, retried session writes, a snapshot install, joint
/// consensus, a zone rule, a restore that takes it past entry 1,000,000, unanswered calls and a large
/// catch-up. Throughout:
///
/// * Each acknowledged write is applied exactly once, and later reads see it.
/// * All nodes apply the same entries, with the responses and contents of a state machine that never
///   restarts.
/// * Each part returns the entries and metadata that it was given. A failure names the part and the field.
///
/// If both stores are [`OnDisk`](super::OnDisk), each node has one directory for the two, which loses power
/// when the node stops. They can then [share a database](Disk::shared).
///
/// The checks share the cluster, so those after a failed or excluded one are skipped, and those before a
/// selected one run too. The commands come from `machines`, and the node ids from `network`. Nodes stop
/// between store calls, so only the store suites test a crash during one. The bootstrap needs responses
/// without an address, which [`check_network`](super::check_network) allows a network to drop.
///
/// Call it inside the network's runtime, and pause that runtime's clock only if no part uses threads or
/// sockets. Each wait is bounded by [`NetworkLimits::patience`](super::NetworkLimits::patience), and the
/// election timeout is a fortieth of that.
pub async fn check_cluster<C, L, M, N>(logs: &L, machines: &M, network: &N) -> Report
where
    C: TypeConfig<Command: PartialEq, Response: PartialEq>,
    L: LogStorageFactory<C>,
    M: StateMachineFactory<C>,
    N: NetworkFactory<C>,
{
    Equality::of_both::<C>().during_polls(run(logs, machines, network)).await
}

pub(super) async fn run<C: TypeConfig>(
    logs: &impl LogStorageFactory<C>,
    machines: &impl StateMachineFactory<C>,
    network: &impl NetworkFactory<C>,
) -> Report {
    let mut cluster = Cluster::new(logs, machines, network);
    let is_on_disk = cluster.both_on(&Disk::new()).is_some();
    let mut report = if is_on_disk { Report::on_disk("cluster") } else { Report::new("cluster") };
    // The name of a stage appears in reports and is passed to `assert_passed_except`, so it is public API.
    macro_rules! stages {
        ($($stage:ident: $contract:literal,)+) => {
            report.selection.add_predecessors(&[$(stringify!($stage)),+]);
            $(
                let unfinished = report.first_unfinished;
                let checking = async {
                    if let Some(earlier) = unfinished {
                        return Err(CheckError::Skip { why: format!("{earlier} did not pass") });
                    }
                    let result = cluster.$stage().await;
                    // A violation is the cause of whatever else went wrong.
                    cluster.history.verdict().and(result)
                };
                report.check(stringify!($stage), &[$contract], checking.boxed_local()).await;
            )+
        };
    }
    stages! {
        a_cluster_forms_and_serves_clients: "Three new nodes form a cluster, and each accepts writes and reads.",
        a_lagging_node_serves_no_stale_read: "A read waits until its node has applied all acknowledged writes.",
        a_session_write_is_applied_once: "A session write is applied once, whichever nodes forward or retry it.",
        a_failover_loses_no_write: "A new leader has all acknowledged writes, and replaces the old one's uncommitted entries.",
        a_restart_loses_nothing: "After all nodes restart, they elect a leader and have all writes and sessions.",
        a_snapshot_brings_a_node_up_to_date: "A node that lacks purged entries installs a snapshot, and restarts from it.",
        joint_consensus_survives_a_restart: "The outgoing voters count until joint consensus ends, also after a restart.",
        zones_survive_a_restart: "The zones of the members and the rule for commits hold after a restart.",
        a_restored_cluster_passes_a_million_entries: "A cluster works with a new store id, a high term and a high index.",
        writes_resume_after_unanswered_calls: "Writes resume after an outage in which calls get no response.",
        a_follower_catches_up_on_megabytes: "A follower that lacks megabytes of entries gets them from the leader's log.",
    }
    report.clean_up("the_cluster_stops", &["Each part can be dropped."], cluster.close().boxed_local()).await;
    report.finish()
}
