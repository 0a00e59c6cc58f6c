//! A host's deployment identity: how the host acquires it, and checks it in requests and in responses to its
//! reports.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use openconsensus::AsyncRuntime;

use super::health::Observed;
use super::{Inner, Server, lock};
use crate::control::{
    ControlRequest, ControlResponse, Delivery, DeploymentId, Evidence, LinkError, Outcome, Overview, Query,
    Sender,
};
use crate::directory::DIRECTORY;
use crate::protocol::{Failure, Reply, Report, Request, Transport};
use crate::replicas::Logs;
use crate::store::{Identity, Store};

const REJECTION_POLL_INTERVAL: Duration = Duration::from_millis(200);

const NO_FOUNDER: &str = "all hosts in --join are empty. For a new deployment, start the first host once without --join; otherwise \
                          check the volumes";

/// The control-plane state of a host.
pub(super) struct Control {
    identity_at_start: Identity,
    pub(super) contact: Mutex<Contact>,
    pub(super) observed: Mutex<Observed>,
}

/// The state of this host's contact with the directory and other hosts.
#[derive(Default)]
pub(super) struct Contact {
    /// When the directory last accepted a report.
    pub(super) reported: Option<Instant>,
    /// When the directory last accepted a heartbeat.
    pub(super) heartbeat: Option<Instant>,
    /// Why the host cannot reach itself at its advertised address. `None` once it has reported.
    pub(super) address_error: Option<String>,
    /// Why the latest report failed.
    pub(super) error: Option<String>,
    /// Another live host has this host's id.
    pub(super) is_duplicate: bool,
    /// Whether `is_duplicate` still held when a report ran out of retries. A host that replaces a dead one is
    /// accepted before then.
    is_rejected: bool,
    /// Why the host has shut down, if another process runs under its id.
    pub(super) stopped_as_copy: Option<String>,
    /// Addresses of other hosts that they have not confirmed themselves.
    pub(super) hints: BTreeMap<u64, String>,
    /// A deployment that contacted this host before it had an identity, and the sender's address.
    pub(super) claimed_by: Option<(DeploymentId, String)>,
    /// The address of a directory leader that was seen to list this host.
    listed_by: Option<String>,
}

impl Control {
    pub(super) fn new(store: &Store, runtime: &impl AsyncRuntime) -> Self {
        // After a read error the store rejects the write of a new identity too.
        let stored = store.read().and_then(|view| view.identity()).ok().flatten();
        Self {
            identity_at_start: stored.unwrap_or_else(|| Identity::new(runtime)),
            contact: Mutex::default(),
            observed: Mutex::default(),
        }
    }
}

fn unavailable(error: impl std::fmt::Display) -> Failure {
    Failure::Unavailable(error.to_string())
}

impl<R: AsyncRuntime, L: Logs, T: Transport> Server<R, L, T> {
    pub(super) fn start_control(&self) {
        let Inner { control, runtime, .. } = &*self.inner;
        self.bind(control.identity_at_start.deployment);
        runtime.spawn(self.clone().track_peers());
        runtime.spawn(self.clone().watch_for_growth());
        runtime.spawn(self.clone().probe_own_address());
        runtime.spawn(self.clone().watch_health());
        runtime.spawn(self.clone().send_heartbeats());
    }

    fn bind(&self, deployment: Option<DeploymentId>) {
        self.inner.client.transport().bind(deployment);
        if let Some(Err(error)) = deployment.map(|id| self.inner.host.set_deployment(id)) {
            tracing::error!(%error, "the host was started with another deployment id than its database has");
        }
    }

    /// The host's deployment, once it has bootstrapped or joined one.
    pub fn deployment(&self) -> Option<DeploymentId> {
        self.inner.client.transport().deployment()
    }

    /// Checks the deployment id of a request. A transport calls this before [`answer`](Self::answer).
    ///
    /// # Errors
    ///
    /// Both ids are known and differ.
    pub fn check_deployment(&self, expected: Option<DeploymentId>) -> Result<(), LinkError> {
        match expected.zip(self.deployment()) {
            Some((expected, found)) if expected != found => {
                Err(LinkError::OtherDeployment { expected, found })
            }
            _ => Ok(()),
        }
    }

    async fn adopt(&self, deployment: DeploymentId) -> io::Result<()> {
        let identity = Identity { deployment: Some(deployment), ..self.inner.control.identity_at_start };
        self.bind(self.inner.replicas.store().identify(identity).await?.deployment);
        tracing::info!(%deployment, "the host has stored its deployment id");
        Ok(())
    }

    /// Takes the deployment id from the committed state of the local directory replica, if there is one.
    pub(super) async fn adopt_local(&self) -> io::Result<()> {
        if self.deployment().is_some() {
            return Ok(());
        }
        let members = self.inner.replicas.store().read()?.applied(DIRECTORY)?.membership.membership;
        if members.is_empty() {
            Ok(())
        } else {
            self.adopt(DeploymentId::new(members.cluster().bits())).await
        }
    }

    pub(super) fn sender(&self) -> Sender {
        let Inner { control, info, .. } = &*self.inner;
        Sender { host: self.id(), store: control.identity_at_start.store, address: info.address.clone() }
    }

    /// Handles a control request from a client or host of `deployment`.
    ///
    /// # Errors
    ///
    /// This host belongs to another deployment.
    pub async fn control(
        &self,
        deployment: Option<DeploymentId>,
        request: ControlRequest,
    ) -> Delivery<ControlResponse> {
        if let Err(error) = self.adopt_local().await {
            return Ok(Err(unavailable(error)));
        }
        let own = self.deployment();
        self.check_deployment(deployment)?;
        Ok(self.respond(own, deployment, request.0).await.map(ControlResponse))
    }

    async fn respond(
        &self,
        own: Option<DeploymentId>,
        theirs: Option<DeploymentId>,
        query: Query,
    ) -> Result<Outcome, Failure> {
        let Inner { control, coordinator, info, replicas, runtime, .. } = &*self.inner;
        match query {
            Query::Incarnation => {
                return Ok(Outcome::Incarnation { host: self.id(), incarnation: self.process().incarnation });
            }
            Query::Confirm(wanted) => return Ok(Outcome::Confirmed(self.confirm(wanted).await)),
            Query::Growth => return self.growth().map_err(unavailable),
            _ => {}
        }
        if let Query::Hello(Some(sender)) | Query::Report(sender, ..) | Query::Heartbeat(sender, _) = &query {
            let theirs = theirs.ok_or_else(|| unavailable("the request has no deployment id"))?;
            if own.is_none() {
                lock(&control.contact).claimed_by = Some((theirs, sender.address.clone()));
            }
        }
        if let Query::Hello(sender) = query {
            if let Some(sender) = sender.filter(|_| own.is_some()) {
                self.consider_address(sender.host, sender.address).await;
            }
            let (address, peers) = (info.address.clone(), replicas.addresses().all());
            return Ok(Outcome::Hello { deployment: own, host: self.id(), address, peers });
        }
        let raft = self.directory()?;
        if let Query::Join(sender) | Query::Report(sender, ..) = &query {
            self.check_may_admit(sender.host)?;
        }
        if matches!(query, Query::Diagnosis) {
            self.check_registered()?;
        }
        if let Query::Report(sender, process, ..) = &query {
            coordinator.check_leader(&raft, runtime.now())?;
            if let Some(other) = self.other_process(sender, process).await {
                tracing::warn!(
                    host = sender.host,
                    running = other,
                    rejected = sender.address,
                    "two processes have the same host id"
                );
                return Ok(Outcome::AlreadyRunning(other));
            }
            self.check_address(sender).await?;
        }
        coordinator.control(&raft, runtime.now(), own.ok_or(Failure::NotLeader(None))?, query).await
    }

    /// Waits until the directory has rejected this host for the id of a live one, and returns the reason. If
    /// it kept running, it would take that id at the other host's next restart.
    pub(crate) async fn rejected_as_duplicate(&self) -> String {
        let Inner { control, runtime, .. } = &*self.inner;
        loop {
            match &*lock(&control.contact) {
                Contact { stopped_as_copy: Some(reason), .. } => return reason.clone(),
                Contact { is_rejected: true, error: Some(error), .. } if self.deployment().is_none() => {
                    return error.clone();
                }
                _ => {}
            }
            runtime.sleep_until(runtime.now() + REJECTION_POLL_INTERVAL).await;
        }
    }

    /// Hands the directory a report that no host has sent. Tests play a registered host with it.
    #[doc(hidden)]
    pub async fn inject_report(&self, report: Report) -> Result<Reply, Failure> {
        let Inner { coordinator, runtime, .. } = &*self.inner;
        coordinator.handle(&self.directory()?, runtime.now(), Request::Report(report)).await
    }

    /// The state of the deployment, if this host leads the directory.
    pub(crate) async fn overview(&self) -> Option<Overview> {
        match self.respond(self.deployment(), None, Query::Overview).await {
            Ok(Outcome::Overview(overview)) => Some(*overview),
            _ => None,
        }
    }

    /// Sends a report to the directory of this host's deployment, and returns its response.
    pub(super) async fn send_report(&self, report: &Report, evidence: &Evidence) -> Option<Reply> {
        let Inner { client, control, runtime, .. } = &*self.inner;
        let attempt = |address: String| async move { self.report_to(&address, report, evidence).await };
        let result = client.with_directory(attempt).await;
        let lacks_founder = result.is_err() && self.knows_only_empty_hosts().await;
        let mut contact = lock(&control.contact);
        match &result {
            Ok(_) => {
                (contact.reported, contact.error, contact.is_duplicate) = (Some(runtime.now()), None, false)
            }
            Err(error) => {
                let error = match &contact.address_error {
                    Some(cause) => error.caused_by(cause),
                    None if lacks_founder => error.caused_by(NO_FOUNDER),
                    None => error.to_string(),
                };
                tracing::warn!(%error, "cannot report to the directory");
                contact.error = Some(error);
                contact.is_rejected = contact.is_duplicate;
            }
        }
        result.ok()
    }

    /// Whether this host is empty, and all that it may join respond without a deployment. One that is down
    /// may have the data.
    async fn knows_only_empty_hosts(&self) -> bool {
        let Inner { client, host, .. } = &*self.inner;
        if self.deployment().is_some() || !host.nodes().is_empty() {
            return false;
        }
        for address in client.directory_hosts() {
            let hello = client.transport().control(&address, Query::Hello(None)).await;
            if !matches!(
                client.transport().flatten(&address, hello),
                Ok(Outcome::Hello { deployment: None, .. })
            ) {
                return false;
            }
        }
        true
    }

    async fn report_to(&self, address: &str, report: &Report, evidence: &Evidence) -> Result<Reply, Failure> {
        let (link, contact) = (self.inner.client.transport(), &self.inner.control.contact);
        self.adopt_local().await.map_err(unavailable)?;
        loop {
            if let Some(reason) = &lock(contact).stopped_as_copy {
                return Err(unavailable(reason));
            }
            let delivery = if self.deployment().is_some() {
                let query =
                    Query::Report(self.sender(), self.process(), evidence.clone(), Box::new(report.clone()));
                link.control(address, query).await
            } else {
                self.check_listed(address).await?;
                link.control(address, Query::Join(self.sender())).await
            };
            match link.flatten(address, delivery)? {
                Outcome::Joined(deployment) => self.adopt(deployment).await.map_err(unavailable)?,
                Outcome::Orders(reply, addresses) => {
                    lock(contact).hints = addresses;
                    return Ok(*reply);
                }
                Outcome::Duplicate(other) => {
                    lock(contact).is_duplicate = true;
                    return Err(unavailable(format!(
                        "host {} already runs at {other}, with another data directory: use another id for a new host, and never start \
                         the old directory of a rebuilt one",
                        self.id()
                    )));
                }
                Outcome::AlreadyRunning(other) => return Err(self.stop_as_copy(&other).await),
                Outcome::Hello { .. }
                | Outcome::Overview(_)
                | Outcome::Incarnation { .. }
                | Outcome::Confirmed(_)
                | Outcome::Accepted
                | Outcome::Growth { .. }
                | Outcome::Diagnosis(..) => return Err(Failure::Unknown),
            }
        }
    }

    /// Without ids to compare, a host with replicas trusts only a directory that lists it under one of its
    /// addresses.
    async fn check_listed(&self, address: &str) -> Result<(), Failure> {
        let Inner { client, control, host, info, .. } = &*self.inner;
        if address == info.address || lock(&control.contact).listed_by.as_deref() == Some(address) {
            return Ok(());
        }
        let nodes = host.nodes().into_iter();
        let own: Vec<String> = nodes
            .filter_map(|(_, raft)| raft.metrics().latest().membership.membership.node(raft.id()).cloned())
            .collect();
        if own.is_empty() && self.deployment().is_none() {
            return Ok(());
        }
        let Reply::Map(map) = client.transport().ask(address, Request::Map).await? else {
            return Err(Failure::Unknown);
        };
        if !map
            .directory
            .address(self.id())
            .is_some_and(|listed| *listed == info.address || own.contains(listed))
        {
            return Err(unavailable("this host has data, and that directory does not list it: check --join"));
        }
        lock(&control.contact).listed_by = Some(address.into());
        Ok(())
    }
}
