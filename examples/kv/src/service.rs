//! The server of the client protocol: each call turns into one of [`Raft`], and its error into a [`Failure`].

mod backup;
mod changes;
mod control;
mod failures;
mod health;
mod intake;
mod outcomes;
mod outgoing;
mod pages;
mod room;
mod status;
mod streams;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openconsensus::{ChangeMembershipError, Freshness, Index, LogId, MembershipChange, Raft};
use openconsensus_memstore::kv::{self, Kv};
use openconsensus_network_grpc::{GrpcNetwork, Tls};
use openconsensus_redb::kv::KvReader;
use openconsensus_store_common::reserve::Reserve;
use tonic::{Request, Response, Status, Streaming};

use crate::address::parse_reachable;
use crate::legacy;
use crate::proto::kv_server::Kv as KvProtocol;
use crate::proto::{self, Answer, Failure};
use crate::settings::Settings;
pub use changes::Changes;
use failures::{IntoFailure, not_ready, refused};
use health::HealthTracker;
use intake::Held;
pub use intake::{Guarded, Intake};
pub use outcomes::Outcomes;
use outgoing::{Answers, Outgoing};
use pages::Scans;
pub use status::DiskBytes;

type Answered<T> = Result<Response<T>, Status>;

/// What the service tells of the node beside its metrics.
#[derive(Clone, Debug)]
pub struct NodeInfo {
    /// The name of the cluster.
    pub cluster: String,
    /// Where peers reach this node.
    pub address: String,
    /// Where its files are.
    pub data_dir: PathBuf,
    /// Where its log is: a folder or a file.
    pub log: PathBuf,
    /// The room that is set aside on its disk.
    pub reserve: Arc<Reserve>,
    /// When it was started.
    pub started: Instant,
}

/// Serves the client protocol of one node.
#[derive(Debug)]
pub struct KvService {
    raft: Raft<Kv>,
    reader: KvReader,
    scans: Scans,
    changes: Arc<Changes>,
    network: GrpcNetwork<Kv>,
    info: NodeInfo,
    settings: Settings,
    outcomes: Outcomes,
    health: Arc<HealthTracker>,
    tls: Option<Tls>,
}

impl KvService {
    /// Serves `raft`, whose state `reader` reads, and whose changes are told to `changes`. A scan may last for `scan_time_max`.
    ///
    /// # Panics
    ///
    /// Outside a tokio runtime.
    pub fn new(
        raft: Raft<Kv>,
        (reader, changes): (KvReader, Arc<Changes>),
        scan_time_max: Duration,
        network: GrpcNetwork<Kv>,
        info: NodeInfo,
        settings: Settings,
    ) -> Self {
        let scans = Scans::new(reader.clone(), scan_time_max);
        Self {
            health: HealthTracker::start(raft.metrics()),
            raft,
            reader,
            scans,
            changes,
            network,
            info,
            settings,
            outcomes: Outcomes::default(),
            tls: None,
        }
    }

    /// Reports the faults of `tls` in the node's status.
    pub(crate) fn with_tls(self, tls: Option<Tls>) -> Self {
        Self { tls, ..self }
    }

    /// How the requests that it serves end.
    pub fn outcomes(&self) -> Outcomes {
        self.outcomes.clone()
    }

    fn answer<A: Answer>(&self, call: &'static str, answer: A) -> Answered<A> {
        self.outcomes.count(call, &answer);
        Ok(Response::new(answer))
    }

    async fn change(&self, change: MembershipChange<Kv>) -> Answered<proto::MemberResponse> {
        self.answer("member", self.answer_change(self.raft.change_membership(change, None).await))
    }

    fn answer_change(&self, changed: Result<LogId, ChangeMembershipError<Kv>>) -> proto::MemberResponse {
        match changed {
            Ok(log_id) => proto::MemberResponse { index: log_id.index, ..Default::default() },
            // It was added, which is what was asked for first.
            Err(error @ ChangeMembershipError::StillCatchingUp { .. }) => {
                proto::MemberResponse { note: Some(error.to_string()), ..Default::default() }
            }
            Err(error) => proto::MemberResponse { failure: Some(error.into_failure()), ..Default::default() },
        }
    }

    /// After it this node has what a read must see: the entry at the index that is returned.
    async fn confirm(&self, freshness: impl Into<Freshness>) -> Result<Index, Failure> {
        self.raft.read_with(freshness.into()).await.map_err(IntoFailure::into_failure)
    }

    async fn read(&self, request: &proto::GetRequest) -> Result<Option<Vec<u8>>, Failure> {
        self.confirm(request.freshness.map_or(Freshness::Latest, Freshness::from)).await?;
        let view = self.reader.fresh_view().await.map_err(not_ready)?;
        // On this thread: one key costs microseconds, less than handing it to another thread.
        view.get(&request.key).map_err(not_ready)
    }
}

/// Carries out a request, and says what came of it.
async fn apply(raft: &Raft<Kv>, reserve: &Reserve, request: proto::ApplyRequest) -> proto::ApplyResponse {
    match apply_all(raft, reserve, request).await {
        Ok(responses) => proto::ApplyResponse {
            failure: None,
            responses: responses.into_iter().map(proto::CommandResponse::from).collect(),
        },
        Err(failure) => proto::ApplyResponse { failure: Some(failure), responses: Vec::new() },
    }
}

async fn apply_all(
    raft: &Raft<Kv>,
    reserve: &Reserve,
    request: proto::ApplyRequest,
) -> Result<Vec<kv::Response>, Failure> {
    let proto::ApplyRequest { commands, no_wait, session, numbers } = request;
    let commands: Result<Vec<kv::Command>, _> = commands.into_iter().map(kv::Command::try_from).collect();
    let mut commands = commands.map_err(refused)?;
    commands.iter().try_for_each(check_command)?;
    if let Err(failure) = room::check(reserve, &commands) {
        // A follower redirects the client below: the leader may have space.
        if raft.metrics().latest().leader.is_none_or(|leader| leader == raft.id()) {
            return Err(failure);
        }
    }
    let written = match (session, no_wait) {
        (Some(session), _) => {
            let commands = proto::in_session(session, &numbers, commands).map_err(refused)?;
            if no_wait { raft.try_write_many(commands).await } else { raft.write_many(commands).await }
        }
        (None, false) if commands.len() == 1 => {
            raft.write(commands.remove(0)).await.map(|response| vec![response])
        }
        (None, false) => raft.write_many(commands).await,
        (None, true) => raft.try_write_many(commands).await,
    };
    written.map_err(IntoFailure::into_failure)
}

fn check_command(command: &kv::Command) -> Result<(), Failure> {
    match command {
        kv::Command::Put { key, .. }
        | kv::Command::Delete { key }
        | kv::Command::CompareAndSet { key, .. } => {
            if key.is_empty() {
                Err(refused("the key is empty"))
            } else {
                Ok(())
            }
        }
        kv::Command::Batch(commands) => commands.iter().try_for_each(|command| match command {
            kv::Command::Batch(_) => Err(refused("a batch is nested in a batch")),
            kv::Command::Put { .. } | kv::Command::Delete { .. } | kv::Command::CompareAndSet { .. } => {
                check_command(command)
            }
        }),
    }
}

#[async_trait::async_trait]
impl KvProtocol for KvService {
    type ApplyStreamStream = Answers<proto::ApplyResponse>;
    type BackupStream = Answers<proto::BackupPart>;
    type ScanStream = pages::Pages;
    type WatchStream = Answers<proto::WatchAnswer>;

    async fn begin_session(&self, _: Request<proto::BeginSessionRequest>) -> Answered<proto::Session> {
        Ok(Response::new(self.raft.new_session().into()))
    }

    async fn apply(&self, request: Request<proto::ApplyRequest>) -> Answered<proto::ApplyResponse> {
        // Its room, until it is answered.
        let _held = Held::of(request.extensions());
        let response = apply(&self.raft, &self.info.reserve, request.into_inner()).await;
        self.answer("apply", legacy::limit(response, legacy::VALUE_BYTES_MAX))
    }

    async fn apply_stream(
        &self,
        requests: Request<Streaming<proto::ApplyRequest>>,
    ) -> Answered<Answers<proto::ApplyResponse>> {
        let held = Held::of(requests.extensions());
        let (raft, reserve, outcomes) = (self.raft.clone(), self.info.reserve.clone(), self.outcomes.clone());
        Ok(Response::new(streams::answer_all(raft, reserve, requests.into_inner(), held, outcomes)))
    }

    async fn get(&self, request: Request<proto::GetRequest>) -> Answered<proto::GetResponse> {
        let (failure, value) = match self.read(request.get_ref()).await {
            Ok(value) => (None, value),
            Err(failure) => (Some(failure), None),
        };
        self.answer("get", proto::GetResponse { failure, value })
    }

    async fn scan(&self, request: Request<proto::ScanRequest>) -> Answered<pages::Pages> {
        let request = request.into_inner();
        let begun = match self.confirm(request.consistency()).await {
            Ok(_) => self.scans.scan(request).await,
            Err(failure) => Err(failure),
        };
        let page = proto::ScanPage { failure: begun.as_ref().err().cloned(), items: Vec::new() };
        self.outcomes.count("scan", &page);
        Ok(Response::new(begun.unwrap_or_else(|_| only(page))))
    }

    async fn watch(&self, request: Request<proto::WatchRequest>) -> Answered<Self::WatchStream> {
        let request = request.into_inner();
        let after = self.changes.start_index(&self.raft, request.after).await;
        let answer = proto::WatchAnswer { failure: after.as_ref().err().cloned(), ..Default::default() };
        self.outcomes.count("watch", &answer);
        Ok(Response::new(match after {
            Ok(after) => self.changes.watch(request, after, self.raft.clone()),
            Err(_) => only(answer),
        }))
    }

    async fn backup(&self, request: Request<proto::BackupRequest>) -> Answered<Self::BackupStream> {
        let begun = match self.confirm(request.get_ref().consistency()).await {
            Ok(upto) => self.scans.backup(&self.raft, upto).await,
            Err(failure) => Err(failure),
        };
        let part = begun.as_ref().err().cloned().map(backup::no_backup).unwrap_or_default();
        self.outcomes.count("backup", &part);
        Ok(Response::new(begun.unwrap_or_else(|_| only(part))))
    }

    async fn status(&self, _: Request<proto::StatusRequest>) -> Answered<proto::StatusResponse> {
        let (disk, faults) = tokio::join!(DiskBytes::of(&self.info), status::tls_faults(self.tls.as_ref()));
        let metrics = self.raft.metrics().latest();
        let mut status = status::node_status(&metrics, &self.info, &self.network, disk);
        status.conditions.extend(faults);
        self.health.add_to(&mut status);
        Ok(Response::new(proto::StatusResponse { status: Some(status) }))
    }

    async fn checksum(&self, _: Request<proto::ChecksumRequest>) -> Answered<proto::ChecksumResponse> {
        let failed = |failure| proto::ChecksumResponse { failure: Some(failure), ..Default::default() };
        self.answer("checksum", self.scans.checksum().await.unwrap_or_else(failed))
    }

    async fn add_member(&self, request: Request<proto::AddMemberRequest>) -> Answered<proto::MemberResponse> {
        let proto::AddMemberRequest { id, address, wait_ms } = request.into_inner();
        if let Err(failure) = check_address(&address) {
            return self
                .answer("member", proto::MemberResponse { failure: Some(failure), ..Default::default() });
        }
        let wait = (0 < wait_ms).then(|| Duration::from_millis(wait_ms));
        self.answer("member", self.answer_change(self.raft.add_learner(id, address, wait).await))
    }

    async fn promote_members(
        &self,
        request: Request<proto::PromoteMembersRequest>,
    ) -> Answered<proto::MemberResponse> {
        let ids = request.into_inner().ids.into_iter().collect();
        self.change(MembershipChange::Promote(ids)).await
    }

    async fn remove_members(
        &self,
        request: Request<proto::RemoveMembersRequest>,
    ) -> Answered<proto::MemberResponse> {
        let ids = request.into_inner().ids.into_iter().collect();
        self.change(MembershipChange::Remove(ids)).await
    }

    async fn demote_members(
        &self,
        request: Request<proto::DemoteMembersRequest>,
    ) -> Answered<proto::MemberResponse> {
        let ids = request.into_inner().ids.into_iter().collect();
        self.change(MembershipChange::Demote(ids)).await
    }

    async fn move_member(
        &self,
        request: Request<proto::MoveMemberRequest>,
    ) -> Answered<proto::MemberResponse> {
        let proto::MoveMemberRequest { id, address } = request.into_inner();
        if let Err(failure) = check_address(&address) {
            return self
                .answer("member", proto::MemberResponse { failure: Some(failure), ..Default::default() });
        }
        self.change(MembershipChange::UpdateNodes([(id, address)].into())).await
    }

    async fn replace_member(
        &self,
        request: Request<proto::ReplaceMemberRequest>,
    ) -> Answered<proto::MemberResponse> {
        let proto::ReplaceMemberRequest { old, id, address, wait_ms } = request.into_inner();
        if let Err(failure) = check_address(&address) {
            return self
                .answer("member", proto::MemberResponse { failure: Some(failure), ..Default::default() });
        }
        let wait = Duration::from_millis(wait_ms);
        self.answer("member", self.answer_change(self.raft.replace(old, id, address, wait).await))
    }

    async fn transfer(&self, request: Request<proto::TransferRequest>) -> Answered<proto::TransferResponse> {
        let answer = match self.raft.transfer_leadership(request.into_inner().target).await {
            Ok(leader) => proto::TransferResponse { failure: None, leader },
            Err(error) => proto::TransferResponse { failure: Some(error.into_failure()), leader: 0 },
        };
        self.answer("transfer", answer)
    }

    async fn snapshot(&self, _: Request<proto::SnapshotRequest>) -> Answered<proto::SnapshotResponse> {
        let answer = match self.raft.snapshot().await {
            Ok(meta) => {
                let (index, term) = (meta.last.index, meta.last.term);
                proto::SnapshotResponse { failure: None, index, term, size_bytes: meta.size_bytes }
            }
            Err(error) => {
                proto::SnapshotResponse { failure: Some(error.into_failure()), ..Default::default() }
            }
        };
        self.answer("snapshot", answer)
    }

    async fn purge(&self, request: Request<proto::PurgeRequest>) -> Answered<proto::PurgeResponse> {
        let answer = match control::purge(&self.raft, request.into_inner().upto).await {
            Ok(purged) => proto::PurgeResponse { failure: None, index: purged.index, term: purged.term },
            Err(failure) => proto::PurgeResponse { failure: Some(failure), ..Default::default() },
        };
        self.answer("purge", answer)
    }

    async fn campaign(&self, request: Request<proto::CampaignRequest>) -> Answered<proto::CampaignResponse> {
        let wait = Duration::from_millis(request.into_inner().wait_ms);
        let answer = match control::campaign(&self.raft, wait).await {
            Ok(term) => proto::CampaignResponse { failure: None, term },
            Err(failure) => proto::CampaignResponse { failure: Some(failure), term: 0 },
        };
        self.answer("campaign", answer)
    }

    async fn pause_elections(&self, request: Request<proto::PauseRequest>) -> Answered<proto::DoneResponse> {
        let paused = control::pause_elections(&self.raft, request.into_inner().pause).await;
        self.answer("pause", proto::DoneResponse { failure: paused.err() })
    }

    async fn pause_heartbeats(&self, request: Request<proto::PauseRequest>) -> Answered<proto::DoneResponse> {
        let paused = control::pause_heartbeats(&self.raft, request.into_inner().pause).await;
        self.answer("pause", proto::DoneResponse { failure: paused.err() })
    }

    async fn forget_leader(&self, _: Request<proto::ForgetLeaderRequest>) -> Answered<proto::DoneResponse> {
        let failure = self.raft.forget_leader().await.err().map(IntoFailure::into_failure);
        self.answer("forget_leader", proto::DoneResponse { failure })
    }

    async fn config(&self, request: Request<proto::ConfigRequest>) -> Answered<proto::ConfigResponse> {
        let changed = self.settings.change(&self.raft, request.into_inner().changes);
        let failure = changed.err().map(refused);
        self.answer("config", proto::ConfigResponse { failure, values: self.settings.values() })
    }
}

/// A stream of one answer.
fn only<T>(answer: T) -> Answers<T> {
    let (outgoing, answers) = Outgoing::new(0);
    outgoing.end_with(Ok(answer));
    answers
}

fn check_address(address: &str) -> Result<(), Failure> {
    parse_reachable(address).map(drop).map_err(refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_that_other_clients_may_send_are_checked() {
        let put = |key: &str| kv::Command::Put { key: key.into(), value: Vec::new() };
        assert_eq!(check_command(&put("k")), Ok(()));
        assert_eq!(check_command(&kv::Command::Batch(vec![put("k"), put("l")])), Ok(()));
        for (wrong, says) in [
            (put(""), "the key is empty"),
            (kv::Command::Delete { key: String::new() }, "the key is empty"),
            (kv::Command::Batch(vec![put("k"), put("")]), "the key is empty"),
            (kv::Command::Batch(vec![kv::Command::Batch(Vec::new())]), "nested"),
        ] {
            let failure = check_command(&wrong).unwrap_err();
            assert!(failure.text.contains(says), "{failure:?}");
            assert_eq!(failure.kind(), proto::failure::Kind::Refused);
        }
    }

    #[test]
    fn a_member_is_added_only_where_peers_can_reach_it() {
        assert_eq!(check_address("h:1"), Ok(()));
        for wrong in ["h", "h:0", "0.0.0.0:1", "http://h:1"] {
            assert_eq!(check_address(wrong).unwrap_err().kind(), proto::failure::Kind::Refused, "{wrong}");
        }
    }
}
