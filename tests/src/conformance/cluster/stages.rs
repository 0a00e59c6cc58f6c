//! The stages that the cluster goes through, in order. Each leaves three voters running for the next.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Either, join, select};
use openconsensus::{
    Index, InitializeError, Membership, MembershipChange, RoleName, SessionWrite, TypeConfig,
};

use super::gate::Fault;
use super::nodes::Cluster;
use crate::conformance::verdict::{CheckError, skip_without_sessions};
use crate::conformance::{LogStorageFactory, NetworkFactory, StateMachineFactory};

/// A few commands of this size make a snapshot of several chunks.
const LARGE_COMMAND_BYTES: usize = 24_000;

/// A follower lags by this many commands of this size: more than the usual body limits of 2 and 4 MiB.
const BACKLOG_COMMANDS: usize = 20;
const BACKLOG_COMMAND_BYTES: u64 = 250_000;

/// How long a read has to return too early.
const LAG: Duration = Duration::from_millis(100);

/// Close enough to a million that the first writes of the restored cluster pass it.
const BACKUP_INDEX: Index = 999_992;

impl<C, L, M, N> Cluster<'_, C, L, M, N>
where
    C: TypeConfig,
    L: LogStorageFactory<C>,
    M: StateMachineFactory<C>,
    N: NetworkFactory<C>,
{
    pub(super) async fn a_cluster_forms_and_serves_clients(&mut self) -> Result<(), CheckError> {
        for number in 1..=3 {
            self.start(self.id(number)).await?;
        }
        let initialize =
            async || match self.running.nodes[&self.id(1)].initialize(self.addresses.clone()).await {
                Err(InitializeError::Incomplete { .. }) => Ok(()),
                result => result,
            };
        let what = "the bootstrap, which needs a lossless codec, and responses without an address (see `RequestNetwork::remember`)";
        self.running.retry(what, initialize).await?;
        self.until_voters([1, 2, 3]).await?;
        self.clients().use_all_nodes().await
    }

    pub(super) async fn a_lagging_node_serves_no_stale_read(&mut self) -> Result<(), CheckError> {
        let (clients, lagging) = (self.clients(), self.running.find(RoleName::Follower).await?);
        *self.fault.lock() = Some(Fault::Lag(lagging));
        clients.write_except(lagging).await?;
        let catch_up = async {
            self.running.runtime.let_pass(LAG).await;
            *self.fault.lock() = None;
        };
        join(clients.read(lagging), catch_up).await.0
    }

    /// All later stages retry the last of these writes.
    pub(super) async fn a_session_write_is_applied_once(&mut self) -> Result<(), CheckError> {
        if !self.reference().await?.has_sessions() {
            return skip_without_sessions();
        }
        let (clients, ids) = (self.clients(), self.running.ids());
        let session = self.running.nodes[&ids[0]].new_session();
        for (number, first) in (2..).zip(&ids) {
            let write =
                clients.prepare(0, Some(SessionWrite { session, number, oldest_open: number - 1 }))?;
            for id in [first].into_iter().chain(&ids) {
                clients.write_in_session(*id, write).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn a_failover_loses_no_write(&mut self) -> Result<(), CheckError> {
        let (clients, old) = (self.clients(), self.running.find(RoleName::Leader).await?);
        *self.fault.lock() = Some(Fault::Partition(old));
        // The old leader appends this write but cannot commit it, so it must truncate its log later.
        let doomed = clients.submit(old, clients.prepare(0, None)?);
        let failover = async {
            let has_successor = || self.running.with_role(RoleName::Leader).is_ok_and(|new| new.id() != old);
            self.running.until("a failover", &has_successor).await?;
            clients.write_except(old).await
        };
        alongside(doomed.map(|_outcome| Ok(())), failover).await?;
        self.stop(old).await?;
        *self.fault.lock() = None;
        self.start(old).await?;
        self.clients().use_all_nodes().await
    }

    pub(super) async fn a_restart_loses_nothing(&mut self) -> Result<(), CheckError> {
        self.restart_all().await
    }

    pub(super) async fn a_snapshot_brings_a_node_up_to_date(&mut self) -> Result<(), CheckError> {
        let lagging = self.running.find(RoleName::Follower).await?;
        self.stop(lagging).await?;
        for id in self.running.ids().repeat(2) {
            self.clients().write(id, LARGE_COMMAND_BYTES).await?;
        }
        self.clients().compact().await?;
        self.start(lagging).await?;
        let acknowledged = self.history.lock().acknowledged;
        let has_installed = || acknowledged <= self.running.nodes[&lagging].metrics().latest().snapshot.index;
        self.running.until(&format!("a snapshot install on node {lagging}"), &has_installed).await?;
        self.clients().use_all_nodes().await?;
        self.restart_all().await
    }

    /// The joint membership reaches the logs, the applied states and the snapshots before the nodes restart.
    pub(super) async fn joint_consensus_survives_a_restart(&mut self) -> Result<(), CheckError> {
        self.start(self.id(4)).await?;
        self.start(self.id(5)).await?;
        let voters = [3, 4, 5].map(|number| self.id(number));
        *self.fault.lock() = Some(Fault::StayJoint(voters.into()));
        alongside(
            self.clients().change(RoleName::Follower, self.change_to([3, 4, 5])),
            self.until_applied("entering joint consensus", [3, 4, 5], &Membership::is_joint),
        )
        .await?;
        for id in voters {
            self.clients().snapshot(id).await?;
        }
        let ids = self.stop_all().await?;
        *self.fault.lock() = None;
        for id in ids {
            self.start(id).await?;
        }
        self.until_voters([3, 4, 5]).await?;
        self.stop(self.id(1)).await?;
        self.stop(self.id(2)).await?;
        self.clients().use_all_nodes().await
    }

    pub(super) async fn zones_survive_a_restart(&mut self) -> Result<(), CheckError> {
        let zones = self.running.ids().into_iter().zip(["east", "west", "north"].map(String::from));
        self.clients().change(RoleName::Leader, MembershipChange::SetZones(zones.collect())).await?;
        self.clients().change(RoleName::Leader, MembershipChange::SetCommitZones(2)).await?;
        self.until_applied("the rule for zones", [3, 4, 5], &|membership| membership.commit_zones() == 2)
            .await?;
        self.clients().snapshot(self.id(3)).await?;
        self.restart_all().await
    }

    /// A restore replaces the store id, as does a node that finds that it has lost data.
    pub(super) async fn a_restored_cluster_passes_a_million_entries(&mut self) -> Result<(), CheckError> {
        self.stop_all().await?;
        self.restore(self.id(1), BACKUP_INDEX).await?;
        for number in 1..=3 {
            self.start(self.id(number)).await?;
        }
        self.clients().change(RoleName::Leader, self.change_to([1, 2, 3])).await?;
        self.until_voters([1, 2, 3]).await?;
        self.clients().use_all_nodes().await?;
        self.restart_all().await
    }

    pub(super) async fn writes_resume_after_unanswered_calls(&mut self) -> Result<(), CheckError> {
        let (election_timeout, patience) = (self.network.limits().election_timeout(), self.running.patience);
        let (clients, leader) = (self.clients(), self.running.find(RoleName::Leader).await?);
        let interrupted = clients.submit(leader, clients.prepare(0, None)?);
        self.silence.begin();
        let outage = self.running.runtime.let_pass(election_timeout / 2);
        alongside(interrupted.map(|_outcome| Ok(())), outage.map(Ok)).await?;
        self.silence.end(self.network.abandons_calls());
        if self.network.abandons_calls() {
            // Three would do, but the stores may be slow.
            self.running.patience = 8 * election_timeout;
        }
        let written = self.clients().write(leader, 0).await;
        self.running.patience = patience;
        self.silence.release();
        written?;
        self.clients().use_all_nodes().await
    }

    /// It comes last, because its commands would slow down every restart.
    pub(super) async fn a_follower_catches_up_on_megabytes(&mut self) -> Result<(), CheckError> {
        let lagging = self.running.find(RoleName::Follower).await?;
        self.stop(lagging).await?;
        let bytes = BACKLOG_COMMAND_BYTES.min(self.network.limits().message_bytes / 2);
        for _ in 0..BACKLOG_COMMANDS {
            self.clients().write(self.running.find(RoleName::Leader).await?, bytes as usize).await?;
        }
        self.start(lagging).await?;
        let acknowledged = self.history.lock().acknowledged;
        let has_applied = || acknowledged <= self.running.nodes[&lagging].metrics().latest().applied.index;
        let what = format!("catching up node {lagging} on {BACKLOG_COMMANDS} commands of {bytes} bytes");
        self.running.until(&what, &has_applied).await?;
        self.stop_all().await.map(drop)
    }

    async fn restart_all(&mut self) -> Result<(), CheckError> {
        for id in self.stop_all().await? {
            self.start(id).await?;
        }
        // This usually saves an election timeout. The next wait reports a node that has stopped.
        let _ = self.running.nodes[&self.id(3)].campaign();
        self.running.find(RoleName::Leader).await?;
        self.clients().use_all_nodes().await
    }

    fn change_to(&self, voters: [u64; 3]) -> MembershipChange<C> {
        let voters = voters.map(|number| self.id(number));
        let nodes = BTreeMap::from(voters.map(|id| (id, self.addresses[&id].clone())));
        MembershipChange::Set { voters: voters.into(), nodes }
    }

    async fn until_voters(&self, numbers: [u64; 3]) -> Result<(), CheckError> {
        let voters = numbers.map(|number| self.id(number)).into();
        let is_final = |membership: &Membership<C>| !membership.is_joint() && *membership.voters() == voters;
        self.until_applied(&format!("making {voters:?} the voters"), numbers, &is_final).await
    }

    /// Waits until the last membership that each of these nodes has applied satisfies a condition.
    async fn until_applied(
        &self,
        what: &str,
        numbers: [u64; 3],
        is_true: &dyn Fn(&Membership<C>) -> bool,
    ) -> Result<(), CheckError> {
        let has_applied = |number| {
            let index = self.running.nodes[&self.id(number)].metrics().latest().applied.index;
            is_true(&self.history.lock().applied_state(index).membership.membership)
        };
        self.running.until(what, &|| numbers.into_iter().all(has_applied)).await
    }
}

/// Runs `main` to its end, and meanwhile `call`, which need not return.
async fn alongside(
    call: impl Future<Output = Result<(), CheckError>>,
    main: impl Future<Output = Result<(), CheckError>>,
) -> Result<(), CheckError> {
    match select(call.boxed_local(), main.boxed_local()).await {
        Either::Left((Ok(()), main)) => main.await,
        Either::Left((result, _)) | Either::Right((result, _)) => result,
    }
}
