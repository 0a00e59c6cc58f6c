//! The calling side of `discovery.proto`.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message;
use tokio::net::TcpStream;
use tonic::{Code, Request, Status};

use super::SERVICE;
use super::proto::{ConflictRequest, EvictionRequest, JoinRequest, JoinResponse, ProbeRequest, Report};
use super::rules::{Probe, Probes};
use crate::address::for_clients;
use crate::client::{Admin, Connection, Target, describe, is_untrusted, send_unary};
use crate::grpc::raw::decode;
use crate::node::plan::Plan;
use crate::{ClientOptions, Profile};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The leader confirms a read, contacts the caller and commits an entry.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Calls other nodes. Its connections close when it is dropped.
pub(super) struct Caller {
    profile: Profile,
    cluster_name: String,
    options: ClientOptions,
    connections: Mutex<BTreeMap<String, Connection>>,
}

impl Caller {
    pub(super) fn new(plan: &Plan) -> Self {
        let options = ClientOptions {
            tls: plan.tls.clone(),
            connect_timeout: PROBE_TIMEOUT,
            ..ClientOptions::default()
        };
        Self {
            profile: plan.profile,
            cluster_name: plan.cluster.clone(),
            options,
            connections: Mutex::default(),
        }
    }

    /// A caller with connections of its own.
    pub(super) fn fork(&self) -> Self {
        let (cluster_name, options) = (self.cluster_name.clone(), self.options.clone());
        Self { profile: self.profile, cluster_name, options, connections: Mutex::default() }
    }

    pub(super) async fn probe_all(&self, addresses: &[String]) -> Probes {
        let probes =
            join_all(addresses.iter().map(|address| self.probe(address, ProbeRequest::default()))).await;
        addresses.iter().cloned().zip(probes).collect()
    }

    pub(super) async fn probe(&self, address: &str, request: ProbeRequest) -> Probe {
        match self.report(address, request).await {
            Ok(report) if report.cluster_name == self.cluster_name => Probe::Up(report),
            Ok(Report { cluster_name, .. }) => {
                Probe::Rejected(format!("its --cluster is {cluster_name:?}, not {:?}", self.cluster_name))
            }
            Err(status) if status.code() == Code::Unimplemented => {
                Probe::Rejected("it is another program, or a port for peers only".into())
            }
            Err(status) if is_rejection(&status) => Probe::Rejected(describe(&status)),
            Err(status) if accepts_connections(address).await => Probe::Silent(describe(&status)),
            Err(status) => Probe::Down(describe(&status)),
        }
    }

    /// Whether the membership of the node at `address` has one of these `names`, or the node fails to tell.
    pub(super) async fn may_have_member(&self, address: &str, names: &[&String]) -> bool {
        let admin = Admin::from(Connection::new(self.profile, Vec::new(), self.options.clone()));
        let Ok(status) = admin.status(address).await else { return true };
        let members = status.membership.unwrap_or_default().members;
        members
            .iter()
            .any(|member| names.iter().any(|name| for_clients(name) == for_clients(&member.address)))
    }

    /// A member that misses the call still reports the caller as unreachable.
    pub(super) async fn report_conflict(&self, address: &str, request: &ConflictRequest) {
        drop(self.call(address, "ReportConflict", request.encode_to_vec().into(), PROBE_TIMEOUT).await);
    }

    /// A member that misses the call lacks the record, which the others have.
    pub(super) async fn report_eviction(&self, address: &str, request: &EvictionRequest) {
        drop(self.call(address, "ReportEviction", request.encode_to_vec().into(), PROBE_TIMEOUT).await);
    }

    async fn report(&self, address: &str, request: ProbeRequest) -> Result<Report, Status> {
        let response = self.call(address, "Probe", request.encode_to_vec().into(), PROBE_TIMEOUT).await?;
        let report: Report = decode(response)?;
        if for_clients(&report.address) != for_clients(address) {
            // The name may be stale, and a new connection resolves it again.
            self.connections().remove(address);
        }
        Ok(report)
    }

    pub(super) async fn join(&self, leader: &str, request: JoinRequest) -> Result<JoinResponse, Status> {
        let response = self.call(leader, "Join", request.encode_to_vec().into(), JOIN_TIMEOUT).await?;
        decode(response)
    }

    async fn call(
        &self,
        address: &str,
        method: &str,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, Status> {
        let connect = || Connection::new(self.profile, Vec::new(), self.options.clone());
        let connection = self.connections().entry(address.to_owned()).or_insert_with(connect).clone();
        let response = call(&connection, address, method, request, timeout).await;
        if response.is_err() {
            // The address may have moved to another machine.
            self.connections().remove(address);
        }
        response
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<String, Connection>> {
        super::lock(&self.connections)
    }
}

/// Lets the node at `address` return to the cluster of `admin`, provided that it has the `id`.
#[cfg(feature = "cli")]
pub(crate) async fn invite(admin: &Admin, id: Option<u64>, address: &str) -> Result<(), Status> {
    let cluster = admin.cluster_id().ok_or_else(|| Status::unavailable("no member has named the cluster"))?;
    let cluster_id = openconsensus_network_grpc::cluster::format_id(cluster);
    let request = super::proto::InviteRequest { id, cluster_id }.encode_to_vec().into();
    // Without the pin, which an empty node would reject.
    let connection = Connection::new(admin.profile(), Vec::new(), admin.options().clone());
    call(&connection, address, "Invite", request, PROBE_TIMEOUT).await.map(drop)
}

async fn call(
    connection: &Connection,
    address: &str,
    method: &str,
    request: Bytes,
    timeout: Duration,
) -> Result<Bytes, Status> {
    let call = async {
        let node = connection.stub(address, Target::Any).await?;
        let path = format!("/{SERVICE}/{method}");
        Ok(send_unary(node, &path, Request::new(request)).await?.into_inner())
    };
    let late = |_| Err(Status::deadline_exceeded("no response in time"));
    tokio::time::timeout(timeout, call).await.unwrap_or_else(late)
}

async fn accepts_connections(address: &str) -> bool {
    matches!(tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(for_clients(address))).await, Ok(Ok(_)))
}

/// Whether one side has rejected the other's certificate, or its lack of one.
fn is_rejection(status: &Status) -> bool {
    is_untrusted(status) || matches!(status.code(), Code::PermissionDenied | Code::FailedPrecondition)
}
