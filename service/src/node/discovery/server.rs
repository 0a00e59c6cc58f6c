//! The serving side of `discovery.proto`.

use bytes::Bytes;
use openconsensus::{Freshness, JoinError, MembershipChange, RaftMetrics, RoleName};
use openconsensus_network_grpc::cluster::format_id;
use tonic::Status;

use super::proto::{
    ConflictResponse, EvictionResponse, InviteRequest, InviteResponse, JoinRequest, JoinResponse, Outcome,
    ProbeRequest, Report,
};
use super::rules::{self, Admission};
use super::{Discovery, SERVICE, bootstrap, format_store, lock, members};
use crate::address::{is_loopback, parse_reachable};
use crate::grpc::raw::{Methods, Responses, decode, unary, unknown_method};
use crate::server::ChangeErrorKind;
use crate::store::Untyped;

impl Methods for Discovery {
    const NAME: &'static str = SERVICE;

    async fn call(&self, method: &str, request: Bytes) -> Result<Responses, Status> {
        Ok(match method {
            "Probe" => unary(&self.probe(decode(request)?).await),
            "Join" => {
                let request: JoinRequest = decode(request)?;
                let before = self.raft.latest_metrics();
                let nodes = before.membership.membership.nodes();
                let replaces_member = rules::others_at(nodes, request.id, &request.address).next().is_some();
                unary(&JoinResponse { outcome: self.join(request).await?.into(), replaces_member })
            }
            "ReportConflict" => {
                self.on_conflict(decode(request)?);
                unary(&ConflictResponse {})
            }
            "ReportEviction" => {
                self.on_eviction(decode(request)?).await;
                unary(&EvictionResponse {})
            }
            "Invite" => {
                self.on_invite(&decode(request)?).map_err(Status::failed_precondition)?;
                unary(&InviteResponse {})
            }
            _ => return Err(unknown_method(method)),
        })
    }
}

impl Discovery {
    async fn probe(&self, request: ProbeRequest) -> Report {
        let links = if request.links { Some(self.links().await) } else { None };
        Report { links, ..self.report_with_ancestors().await }
    }

    fn on_invite(&self, request: &InviteRequest) -> Result<(), String> {
        let Report { id, address, cluster_id, is_empty, is_outsider, .. } =
            self.report(&self.raft.latest_metrics());
        if request.id.is_some_and(|named| named != id) {
            return Err(format!("node {id} runs at {address}"));
        }
        if !is_outsider && cluster_id != request.cluster_id {
            return Err(format!(
                "node {id} has the data of the other cluster {cluster_id}: start it with an empty directory"
            ));
        }
        if !self.is_enabled() || self.has_fixed_id && !is_empty {
            return Err(format!(
                "node {id} runs with --id or without --peers, so it does not join by itself: start it with an empty \
                 directory, and add it as ID={address}"
            ));
        }
        self.is_invited.send_replace(true);
        Ok(())
    }

    /// Fails if this node is the only member, and one at `joiner` could not reach it at the recorded address.
    fn check_reachable(&self, metrics: &RaftMetrics<Untyped>, joiner: &str) -> Result<(), Status> {
        match Vec::from_iter(metrics.membership.membership.nodes())[..] {
            [(id, known)]
                if *known != self.constant.address || is_loopback(known) && !is_loopback(joiner) =>
            {
                Err(Status::failed_precondition(format!(
                    "the membership has the address {known} for node {id}: restart that node with an --advertise \
                     that other nodes can reach, and store it with `member address`"
                )))
            }
            _ => Ok(()),
        }
    }

    async fn join(&self, request: JoinRequest) -> Result<Outcome, Status> {
        parse_reachable(&request.address).map_err(Status::invalid_argument)?;
        // A deposed leader would report a removed node as a member.
        self.raft.read_with(Freshness::Latest).await.map_err(|failure| Status::unavailable(failure.text))?;
        let metrics = self.raft.latest_metrics();
        if metrics.role != RoleName::Leader {
            return Err(Status::unavailable("it does not lead"));
        }
        let is_evicted = lock(&self.evicted).contains(&request.id);
        if let Some(outcome) = former_member(&metrics, &request, is_evicted)? {
            return Ok(outcome);
        }
        if let Some(reason) = self.growth_refusal().filter(|_| request.id != metrics.id) {
            return Err(Status::failed_precondition(reason));
        }
        self.check_reachable(&metrics, &request.address)?;
        let admission = rules::admit(&members(&metrics), &request, self.constant.voters_target == 0);
        let JoinRequest { id, address, .. } = request;
        let change = match admission {
            Admission::Member => return Ok(Outcome::Member),
            _ if bootstrap(&metrics).is_some() => {
                return Err(Status::unavailable("the bootstrap is in progress"));
            }
            Admission::Retry(reason) => return Err(Status::unavailable(reason)),
            Admission::Reject(reason) => return Err(Status::failed_precondition(reason)),
            Admission::AddLearner => MembershipChange::AddLearners([(id, address.clone())].into()),
            Admission::Set { voters, nodes } => MembershipChange::Set { voters, nodes },
        };
        match self.raft.change_membership(change, Some(metrics.membership.log_id)).await {
            Ok(_) => {
                let nodes = metrics.membership.membership.nodes();
                let replaced: Vec<u64> = rules::others_at(nodes, id, &address).collect();
                tracing::info!(?replaced, "node {id} joins at {address}");
                Ok(Outcome::Member)
            }
            Err(error) if error.kind == ChangeErrorKind::Join => {
                Err(Status::failed_precondition(error.failure.text))
            }
            Err(error) => Err(Status::unavailable(error.failure.text)),
        }
    }
}

/// The outcome for a caller whose id the cluster has used up. `None` for a member or a new node.
fn former_member(
    metrics: &RaftMetrics<Untyped>,
    caller: &JoinRequest,
    is_evicted: bool,
) -> Result<Option<Outcome>, Status> {
    let (id, membership) = (caller.id, &metrics.membership.membership);
    let Some(recorded) = membership.store(id) else { return Ok(None) };
    let is_recorded = format_store(recorded) == caller.store_id;
    if !is_recorded && format_id(membership.cluster()) != caller.cluster_id {
        let error = JoinError::<Untyped>::IdUsed { id };
        Err(Status::failed_precondition(format!("{error}, or without --id and with an empty directory")))
    } else if membership.is_member(id) {
        Ok((!is_recorded).then_some(Outcome::DataLost))
    } else if metrics.is_removed(id) {
        let is_replaced = rules::others_at(membership.nodes(), id, &caller.address).next().is_some();
        Ok(Some(if is_evicted || is_replaced { Outcome::Evicted } else { Outcome::Removed }))
    } else {
        Err(Status::unavailable(format!("the removal of node {id} is in progress")))
    }
}
