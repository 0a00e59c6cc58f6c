//! `Link`: a transport that is bound to one deployment and remembers why hosts were unreachable.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::FuturesUnordered;
use openconsensus::AsyncRuntime;

use super::{Error, lock};
use crate::control::{ControlRequest, Delivery, DeploymentId, LinkError, Outcome, Query};
use crate::protocol::{Failure, Reply, Request, Transport};

/// After the first host has identified itself, how long a new client waits for the others.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct Link<T> {
    transport: T,
    deployment: OnceLock<DeploymentId>,
    /// A host's own client gets the deployment from the host.
    is_host_client: AtomicBool,
    errors: Mutex<BTreeMap<String, LinkError>>,
}

impl<T: Transport> Link<T> {
    pub(super) fn new(transport: T) -> Self {
        Self {
            transport,
            deployment: OnceLock::new(),
            is_host_client: AtomicBool::new(false),
            errors: Mutex::default(),
        }
    }

    pub(crate) fn deployment(&self) -> Option<DeploymentId> {
        self.deployment.get().copied()
    }

    /// Turns discovery off, and binds the link to `deployment` unless it is bound.
    pub(crate) fn bind(&self, deployment: Option<DeploymentId>) {
        self.is_host_client.store(true, Ordering::Relaxed);
        if let Some(deployment) = deployment {
            self.deployment.get_or_init(|| deployment);
        }
    }

    /// Binds the link to the deployment of `hosts`. Fails if they disagree.
    pub(super) async fn discover(&self, runtime: &impl AsyncRuntime, hosts: &[String]) -> Result<(), Error> {
        if self.deployment().is_some() || self.is_host_client.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut pending = FuturesUnordered::new();
        for host in hosts {
            pending.push(async move { (host, self.control(host, Query::Hello(None)).await) });
        }
        let (mut first, mut deadline) = (None, runtime.now() + super::TIMEOUT);
        while let Either::Left((Some((host, response)), _)) =
            select(pending.next(), Box::pin(runtime.sleep_until(deadline))).await
        {
            let Ok(Ok(Outcome::Hello { deployment: Some(id), .. })) = response else { continue };
            let (other, other_id) = *first.get_or_insert((host, id));
            if id != other_id {
                return Err(Error::Unavailable(format!(
                    "the hosts disagree: {other} belongs to deployment {other_id}, and {host} to {id}"
                )));
            }
            deadline = deadline.min(runtime.now() + STRAGGLER_TIMEOUT);
        }
        if let Some((_, id)) = first {
            self.deployment.get_or_init(|| id);
        }
        Ok(())
    }

    pub(crate) async fn control(&self, address: &str, query: Query) -> Delivery<Outcome> {
        let response = self.transport.control(self.deployment(), address, ControlRequest(query)).await?;
        Ok(response.map(|response| response.0))
    }

    pub(crate) async fn ask(&self, address: &str, request: Request) -> Result<Reply, Failure> {
        self.flatten(address, self.transport.ask_in(self.deployment(), address, request).await)
    }

    pub(super) async fn ask_within(
        &self,
        timeout: Duration,
        address: &str,
        request: Request,
    ) -> Result<Reply, Failure> {
        self.flatten(address, self.transport.ask_within(timeout, self.deployment(), address, request).await)
    }

    /// Turns a link error into the failure that makes a client try another host, and records it.
    pub(crate) fn flatten<V>(&self, address: &str, delivery: Delivery<V>) -> Result<V, Failure> {
        match delivery {
            Ok(response) => response.inspect_err(|_| drop(lock(&self.errors).remove(address))),
            Err(error) => {
                let is_new =
                    lock(&self.errors).insert(address.into(), error.clone()).as_ref() != Some(&error);
                if is_new && matches!(error, LinkError::OtherDeployment { .. }) {
                    tracing::warn!(address, %error, "ignoring a host of another deployment");
                }
                Err(error.into())
            }
        }
    }

    /// Describes the latest failed request to `address`: its link error, or else `failure`.
    pub(crate) fn describe(&self, address: &str, failure: impl std::fmt::Display) -> String {
        match lock(&self.errors).get(address) {
            Some(error) => format!("{address}: {error}"),
            None => format!("{address}: {failure}"),
        }
    }
}

impl From<LinkError> for Failure {
    fn from(error: LinkError) -> Self {
        if matches!(error, LinkError::NoResponse(_)) { Self::Unknown } else { Self::NotLeader(None) }
    }
}
