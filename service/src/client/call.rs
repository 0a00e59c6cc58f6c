//! One call: making attempts where the router says, interpreting each response, and deciding whether to
//! retry.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use openconsensus_network_grpc::cluster::id_in;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use super::backoff::{Backoff, Retry};
use super::errors::{is_broken, is_over_limit};
use super::lease::{Lease, Stub};
use super::parts::LEASE;
use super::routing::{Need, Outcome, Waiting};
use super::{ClientError, Connection, describe, is_not_sent, is_untrusted};
use crate::address::for_clients;
use crate::proto::failure::Kind;
use crate::proto::{Failure, Fallible, millis};

/// The least time that a retry needs before the deadline, capped at a quarter of the timeout. A retry with
/// less would likely time out, and turn a write that definitely had no effect into one with an unknown
/// outcome.
pub(super) fn retry_min(timeout: Duration) -> Duration {
    Duration::from_millis(100).min(timeout / 4)
}

/// Which node a call is sent to.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Target<'a> {
    /// The leader.
    Leader,
    /// Any node.
    Any,
    /// The node at this address, with retries until the deadline.
    Only(&'a str),
    /// The node at this address, without retries.
    Once(&'a str),
}

impl Target<'_> {
    fn need(self) -> Need {
        match self {
            Self::Leader => Need::Leader,
            Self::Any => Need::Any,
            Self::Only(_) => Need::Address,
            Self::Once(_) => Need::Connection,
        }
    }
}

/// Whether a request may be retried after an attempt with an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Safety {
    /// A write that is not idempotent. It is retried only if the last attempt definitely had no effect.
    Write,
    /// A write that is safe to retry, for example because a session deduplicates it.
    IdempotentWrite,
    /// A read. With [`Target::Once`], it fails after the [attempt
    /// timeout](super::ClientOptions::attempt_timeout).
    Read,
    /// A read or an idempotent operation that may use the whole timeout with any target.
    LongRead,
}

/// The target, retry policy and timeout of a call. Made by `Connection::plan`.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Plan<'a> {
    pub(super) target: Target<'a>,
    pub(super) safety: Safety,
    pub(super) timeout: Duration,
    /// How much longer an attempt may take that began within the timeout.
    pub(super) work: Duration,
    /// Whether a missing leader can explain a timeout.
    pub(super) needs_leader: bool,
}

/// How one attempt ended.
#[derive(Debug)]
enum Attempt<R> {
    Done(R),
    /// The call may be retried, at `leader` if there is a hint. The attempt had no effect, unless
    /// `is_unknown`.
    Retry {
        reason: String,
        leader: Option<String>,
        is_unknown: bool,
    },
    /// The node is overloaded. The attempt had no effect.
    Busy(String),
    /// The node will never serve the call: one side rejects the other's certificate, or a witness got a read.
    /// Another node may work.
    Unfit(String),
    /// The node belongs to another cluster.
    WrongCluster(String),
    /// The request reached no member.
    NotSent(String),
    Failed(ClientError),
}

/// What the attempts of a call say about whether a retry can help.
#[derive(Default)]
struct Rejections {
    /// Since a member last may have got the request: the addresses that were tried, and why those that will
    /// never serve it will not.
    tried: BTreeMap<String, Option<String>>,
    wrong_cluster: Option<String>,
    /// The error of each address where the latest attempt reached no member.
    not_sent: BTreeMap<String, String>,
    /// The addresses where the latest attempt may have reached a member, with its error. The most recent is
    /// last.
    members: Vec<(String, String)>,
}

impl Rejections {
    fn record<R>(&mut self, address: &str, attempt: &Attempt<R>) {
        let describe = |reason| format!("{address}: {reason}");
        self.members.retain(|(member, _)| member != address);
        self.not_sent.remove(address);
        match attempt {
            Attempt::Retry { reason, .. } | Attempt::Busy(reason) => {
                self.members.push((address.to_owned(), describe(reason)));
                self.tried.clear();
            }
            Attempt::Unfit(reason) | Attempt::WrongCluster(reason) => {
                self.tried.insert(for_clients(address).to_owned(), Some(describe(reason)));
            }
            Attempt::NotSent(reason) => {
                self.tried.insert(for_clients(address).to_owned(), None);
                self.not_sent.insert(address.to_owned(), describe(reason));
            }
            Attempt::Done(_) | Attempt::Failed(_) => {}
        }
        if let Attempt::WrongCluster(reason) = attempt {
            self.wrong_cluster = Some(describe(reason));
        }
    }

    /// Why the call is rejected, if every address that the caller has named will never serve it, and no other
    /// known member does.
    fn final_reason(&self, target: Target<'_>, connection: &Connection) -> Option<String> {
        let reason = |address: &str| self.tried.get(for_clients(address)).cloned().flatten();
        match target {
            Target::Leader | Target::Any => {
                let reasons: Option<Vec<_>> =
                    connection.endpoints().iter().map(|address| reason(address)).collect();
                let candidates = || connection.connections.read(|router, _| router.candidates());
                reasons?.pop().filter(|_| candidates().iter().all(|address| self.tried.contains_key(address)))
            }
            Target::Only(address) => reason(address),
            // `status` lists a member that rejects the certificate as unreachable.
            Target::Once(address) => reason(address).filter(|_| connection.endpoints().len() <= 1),
        }
    }

    /// The error of a member says more than that of an address that is down, which `last` may be.
    fn into_error(mut self, waited: Duration, last: String) -> ClientError {
        let last = match (self.members.pop(), self.wrong_cluster) {
            (None, Some(reason)) => {
                // One of them may be a node that serves no clients because of that other cluster.
                let reasons = Vec::from_iter([reason].into_iter().chain(self.not_sent.into_values()));
                return ClientError::Refused(reasons.join("; "));
            }
            (None, None) => last,
            (Some((_, error)), Some(reason)) => format!("{error}; {reason}"),
            (Some((_, error)), None) => error,
        };
        ClientError::Unavailable { waited_ms: millis(waited), last }
    }
}

impl Connection {
    /// The address of a call's first attempt. `None` if there is no endpoint.
    pub(crate) fn address_for(&self, target: Target<'_>) -> Option<String> {
        match target {
            Target::Leader | Target::Any => {
                self.connections.read(|router, _| router.route().map(str::to_owned))
            }
            Target::Only(address) | Target::Once(address) => Some(address.to_owned()),
        }
    }

    /// Calls `send` on one node after another, until a response ends the call or the plan's timeout expires.
    ///
    /// # Errors
    ///
    /// The failure of the last response, or why there is none. Only `SESSION_OVER` is returned as a response.
    pub(crate) async fn call<R, F, Fut>(&self, plan: Plan<'_>, send: F) -> Result<R, ClientError>
    where
        R: Fallible,
        F: Fn(Stub) -> Fut,
        Fut: Future<Output = Result<tonic::Response<R>, Status>>,
    {
        let mut unknown = None;
        let outcome = self.attempts(plan, &mut unknown, send).await;
        match unknown {
            // An earlier attempt may have taken effect, whatever the error of the last one.
            Some(reason) if outcome.as_ref().map_or(true, |response| response.failure().is_some()) => {
                Err(ClientError::Unknown { reason })
            }
            _ => outcome,
        }
    }

    /// Retries until the call ends. Sets `unknown` to the reason whenever an attempt has an unknown outcome.
    async fn attempts<R, F, Fut>(
        &self,
        plan: Plan<'_>,
        unknown: &mut Option<String>,
        send: F,
    ) -> Result<R, ClientError>
    where
        R: Fallible,
        F: Fn(Stub) -> Fut,
        Fut: Future<Output = Result<tonic::Response<R>, Status>>,
    {
        let (started, once) = (Instant::now(), matches!(plan.target, Target::Once(_)));
        let limit = if once && plan.safety == Safety::Read { self.attempt_timeout() } else { Duration::MAX };
        let deadline = started + plan.timeout.min(limit);
        let mut backoff = Backoff::new(self.options.back_off_min, self.options.back_off_max);
        let mut rejections = Rejections::default();
        if self.needs_check(plan.target) {
            self.check_endpoints(plan.target).boxed().await?;
        }
        loop {
            let Some(address) = self.address_for(plan.target) else {
                return Err(ClientError::Refused("no endpoints: pass at least one host:port".into()));
            };
            let lease = Arc::new(self.lease(&address, plan.target));
            let (attempt, outcome) = self.attempt(&address, &lease, plan, deadline + plan.work, &send).await;
            let is_redirected = outcome == Outcome::Cancelled;
            let is_redirected = lease.report(outcome) || is_redirected;
            drop(lease);
            rejections.record(&address, &attempt);
            let (reason, retry) = match attempt {
                Attempt::Done(response) => return Ok(response),
                Attempt::Failed(error) => return Err(error),
                Attempt::Busy(reason) if self.retries_when_busy => (reason, Retry::Busy),
                Attempt::Busy(reason) => return Err(ClientError::Busy(reason)),
                Attempt::Retry { reason, is_unknown: true, .. } => {
                    *unknown = Some(reason.clone());
                    self.unknown_attempts.fetch_add(1, Ordering::Relaxed);
                    (reason, Retry::Rejected)
                }
                Attempt::Retry { reason, .. }
                | Attempt::Unfit(reason)
                | Attempt::WrongCluster(reason)
                | Attempt::NotSent(reason) => {
                    (reason, if is_redirected { Retry::Redirected } else { Retry::Rejected })
                }
            };
            if let Some(reason) = rejections.final_reason(plan.target, self) {
                return Err(ClientError::Refused(reason));
            }
            let pause = backoff.pause(retry, fastrand::f64());
            let needed = pause.map_or(Duration::ZERO, |pause| pause.saturating_add(retry_min(plan.timeout)));
            if once || deadline.saturating_duration_since(Instant::now()) <= needed {
                return Err(match retry {
                    Retry::Busy => ClientError::Busy(reason),
                    Retry::Redirected | Retry::Rejected => {
                        rejections.into_error(started.elapsed(), format!("{address}: {reason}"))
                    }
                });
            }
            if let Some(pause) = pause {
                tokio::time::sleep(pause).await;
            }
        }
    }

    /// Returns what the attempt means for its call, and for the router.
    async fn attempt<R, F, Fut>(
        &self,
        address: &str,
        lease: &Arc<Lease>,
        plan: Plan<'_>,
        deadline: Instant,
        send: &F,
    ) -> (Attempt<R>, Outcome)
    where
        R: Fallible,
        F: Fn(Stub) -> Fut,
        Fut: Future<Output = Result<tonic::Response<R>, Status>>,
    {
        let (node, forward) = match timeout_at(deadline, self.open(lease, plan).boxed()).await {
            Ok(Some(Ok(opened))) => opened,
            Ok(Some(Err(status))) if is_untrusted(&status) => {
                return (Attempt::Unfit(describe(&status)), Outcome::Broken);
            }
            Ok(Some(Err(status))) => return (Attempt::NotSent(describe(&status)), Outcome::Broken),
            Ok(None) | Err(_) => return (Attempt::NotSent("no response in time".into()), Outcome::Cancelled),
        };
        let abandoned = lease.abandoned(lease.waiting(forward, Instant::now()));
        let abandoned = async {
            abandoned.await;
            if plan.safety == Safety::Write {
                // No other node may get the request, and this one may still respond.
                std::future::pending::<()>().await;
            }
        };
        // Pinned first, because each wrapper would copy this large future.
        let sent = pin!(send(node));
        let response = tokio::select! {
            biased;
            response = LEASE.scope(lease.clone(), timeout_at(deadline, sent)) => response.ok(),
            () = abandoned => None,
        };
        let Some(response) = response else {
            let hint = plan
                .needs_leader
                .then(|| format!("; `{} status` shows whether it has a leader", self.profile.name));
            let reason = format!("no response from {address} in time{}", hint.unwrap_or_default());
            return (unknown(plan.safety, reason), Outcome::Cancelled);
        };
        let has_broken = response.as_ref().is_err_and(is_broken);
        let attempt = self.classify(address, lease, plan, response);
        let outcome = match &attempt {
            _ if has_broken => Outcome::Broken,
            Attempt::Done(_) => Outcome::Served,
            Attempt::Retry { leader, .. } => Outcome::Rejected(leader.clone()),
            Attempt::Unfit(_)
            | Attempt::WrongCluster(_)
            | Attempt::NotSent(_)
            | Attempt::Failed(ClientError::Unknown { .. }) => Outcome::Rejected(None),
            Attempt::Busy(_) | Attempt::Failed(_) => Outcome::Responded,
        };
        (attempt, outcome)
    }

    /// Waits until the request of `plan` may be sent. `None` if the router prefers another node by then.
    pub(super) async fn open(
        &self,
        lease: &Lease,
        plan: Plan<'_>,
    ) -> Option<Result<(Stub, Option<String>), Status>> {
        let open = async {
            let (node, forward) = lease.open(self.identity.pin_for(plan.target)).await?;
            // Such a request is never sent twice, so a node that has hung since its last response must not
            // get it.
            if plan.safety == Safety::Write && matches!(plan.target, Target::Leader | Target::Any) {
                drop(self.ping(node.clone()).boxed().await);
            }
            Ok((node, forward))
        };
        let need = match plan.target {
            // A node that is not the leader still serves the call with a hint.
            Target::Leader => Need::Any,
            Target::Any | Target::Only(_) | Target::Once(_) => plan.target.need(),
        };
        let waiting = Waiting { need, is_small: true, ..lease.waiting(None, Instant::now()) };
        tokio::select! {
            biased;
            opened = open => Some(opened),
            () = lease.abandoned(waiting) => None,
        }
    }

    pub(super) fn lease(&self, address: &str, target: Target<'_>) -> Lease {
        self.connections.lease(address, target.need(), matches!(target, Target::Only(_) | Target::Once(_)))
    }

    fn classify<R: Fallible>(
        &self,
        address: &str,
        lease: &Lease,
        Plan { target, safety, .. }: Plan<'_>,
        response: Result<tonic::Response<R>, Status>,
    ) -> Attempt<R> {
        let metadata = response.as_ref().map_or_else(Status::metadata, tonic::Response::metadata);
        if let Some(Err(wrong)) = id_in(metadata).map(|id| self.identity.pin_for(target).observe(id)) {
            // The node has served the request if that was sent before a concurrent call pinned the cluster.
            let is_rejected = response.is_err_and(|status| status.code() == Code::FailedPrecondition);
            return if is_rejected {
                Attempt::WrongCluster(wrong.to_string())
            } else {
                unknown(safety, wrong.to_string())
            };
        }
        let mut response = match response {
            Ok(response) => response.into_inner(),
            Err(status) => return classify_status(address, safety, &status),
        };
        let is_read = matches!(safety, Safety::Read | Safety::LongRead)
            && matches!(target, Target::Any | Target::Only(_));
        match response.failure().map(Failure::kind) {
            None | Some(Kind::SessionOver) => Attempt::Done(response),
            Some(Kind::NotReady) if is_read && lease.is_witness() => {
                Attempt::Unfit(response.take_failure().unwrap_or_default().text)
            }
            Some(_) => classify_failure(safety, response.take_failure().unwrap_or_default()),
        }
    }
}

/// The result of an attempt whose outcome is unknown.
fn unknown<R>(safety: Safety, reason: String) -> Attempt<R> {
    match safety {
        Safety::Write => Attempt::Failed(ClientError::Unknown { reason }),
        Safety::IdempotentWrite => Attempt::Retry { reason, leader: None, is_unknown: true },
        Safety::Read | Safety::LongRead => retry(reason, None),
    }
}

/// The result of an attempt that had no effect, and may be retried.
fn retry<R>(reason: String, leader: Option<String>) -> Attempt<R> {
    Attempt::Retry { reason, leader, is_unknown: false }
}

/// Classifies a gRPC error: the transport failed, or the server rejected the request before serving it.
fn classify_status<R>(address: &str, safety: Safety, status: &Status) -> Attempt<R> {
    let reason = describe(status);
    if is_untrusted(status) {
        return Attempt::Unfit(reason);
    }
    // tonic derives a code from the failure of a connection too, and only that of a node says what became of
    // the request.
    if is_broken(status) && !is_not_sent(status) {
        return unknown(safety, format!("{address}: {reason}"));
    }
    if is_not_sent(status) || matches!(status.code(), Code::Unimplemented | Code::FailedPrecondition) {
        return Attempt::NotSent(reason);
    }
    if is_over_limit(status) {
        return retry(reason, None);
    }
    if status.code() == Code::PermissionDenied {
        return Attempt::Failed(ClientError::Refused(reason));
    }
    // This is tonic's status for a request over the size limit, which it rejects before the service sees it.
    if status.code() == Code::OutOfRange {
        return Attempt::Failed(ClientError::Refused(format!("the request is too large: {reason}")));
    }
    unknown(safety, format!("{address}: {reason}"))
}

/// Classifies a response that reports a failure.
fn classify_failure<R>(safety: Safety, failure: Failure) -> Attempt<R> {
    let kind = failure.kind();
    let Failure { text, leader_address, .. } = failure;
    match kind {
        Kind::NotLeader | Kind::NotReady => retry(text, leader_address),
        Kind::Dropped | Kind::Stopped => retry(text, None),
        Kind::TooLarge | Kind::Refused => Attempt::Failed(ClientError::Refused(text)),
        Kind::Failed => Attempt::Failed(ClientError::Failed(text)),
        Kind::Busy => Attempt::Busy(text),
        Kind::Unknown | Kind::SessionOver | Kind::Unspecified => unknown(safety, text),
    }
}
