//! One call: choosing a node, interpreting its response, and deciding whether to retry.

use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt as _;
use openconsensus_network_grpc::cluster::id_in;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::connections::Stub;
use super::timeouts::Timeouts;
use super::{ClientError, Connection, millis};
use crate::proto::failure::Kind;
use crate::proto::{Failure, Fallible};

/// The least time that a retry needs before the deadline, capped at a quarter of the timeout. A retry with less would
/// likely time out, and turn a write that definitely had no effect into one with an unknown outcome.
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

/// Whether a request may be retried after an attempt with an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Safety {
    /// A write that is not idempotent. It is retried only if the last attempt definitely had no effect.
    Write,
    /// A write that is safe to retry, for example because a session deduplicates it.
    IdempotentWrite,
    /// A read.
    Read,
    /// A read or an idempotent operation, one attempt of which may use the whole timeout.
    LongRead,
}

/// The target, retry policy and timeout of a call. Made by [`Connection::plan`].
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
    /// The call may be retried, at `leader` if there is a hint. The attempt had no effect, unless `is_unknown`.
    Retry {
        reason: String,
        leader: Option<String>,
        is_unknown: bool,
    },
    /// The client or the node has rejected the other's certificate. Another node may work.
    Untrusted(String),
    /// The node belongs to another cluster.
    WrongCluster(String),
    /// The request reached no member.
    NotSent(String),
    Failed(ClientError),
}

/// What the attempts of a call say about whether a retry can help.
#[derive(Default)]
struct Rejections {
    /// The nodes that have rejected the client's certificate or cluster id since the last other outcome.
    addresses: BTreeSet<String>,
    wrong_cluster: Option<String>,
    /// The addresses where the latest attempt may have reached a member.
    members: BTreeSet<String>,
}

impl Rejections {
    fn record<R>(&mut self, address: &str, attempt: &Attempt<R>) {
        if let Attempt::WrongCluster(reason) = attempt {
            self.wrong_cluster = Some(format!("{address}: {reason}"));
        }
        if matches!(attempt, Attempt::Retry { .. }) {
            self.members.insert(address.to_owned());
        } else {
            self.members.remove(address);
        }
        if matches!(attempt, Attempt::Untrusted(_) | Attempt::WrongCluster(_)) {
            self.addresses.insert(address.to_owned());
        } else {
            self.addresses.clear();
        }
    }

    /// Whether every node that the call may use has rejected it.
    fn is_final(&self, target: Target<'_>, endpoints: &[String]) -> bool {
        match target {
            Target::Leader | Target::Any => endpoints.iter().all(|address| self.addresses.contains(address)),
            Target::Only(address) => self.addresses.contains(address),
            // `status` lists a member that rejects the certificate as unreachable.
            Target::Once(address) => self.addresses.contains(address) && endpoints.len() <= 1,
        }
    }

    fn into_error(self, waited: Duration, last: String) -> ClientError {
        let last = match self.wrong_cluster {
            Some(reason) if self.members.is_empty() => return ClientError::Refused(reason),
            Some(reason) if reason != last => format!("{last}; {reason}"),
            Some(_) | None => last,
        };
        ClientError::Unavailable { waited_ms: millis(waited), last }
    }
}

impl Connection {
    /// The address of a call's first attempt. `None` if there is no endpoint.
    pub fn address_for(&self, target: Target<'_>) -> Option<String> {
        match target {
            Target::Leader | Target::Any => self.connections.preferred(),
            Target::Only(address) | Target::Once(address) => Some(address.to_owned()),
        }
    }

    /// Calls `send` on one node after another, until a response ends the call or the plan's timeout expires.
    ///
    /// # Errors
    ///
    /// The failure of the last response, or why there is none. Only `SESSION_OVER` is returned as a response.
    pub async fn call<R, F, Fut>(&self, plan: Plan<'_>, send: F) -> Result<R, ClientError>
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
        let started = Instant::now();
        let deadline = started + plan.timeout;
        let mut timeouts = Timeouts::new(self.options.connect_timeout, self.attempt_timeout());
        let mut back_off = self.options.back_off_min;
        // A leader hint is followed without backoff, but not twice in a row, since two nodes may point at each other.
        let mut may_redirect = true;
        let mut rejections = Rejections::default();
        self.check_endpoints(plan.target).boxed().await?;
        loop {
            let Some(address) = self.address_for(plan.target) else {
                return Err(ClientError::Refused("no endpoints: pass at least one host:port".into()));
            };
            let attempt = self.attempt(&address, plan, (deadline + plan.work, &mut timeouts), &send).await;
            rejections.record(&address, &attempt);
            let (reason, leader) = match attempt {
                Attempt::Done(response) => {
                    if matches!(plan.target, Target::Leader) {
                        self.connections.remember_leader(&address);
                    }
                    return Ok(response);
                }
                Attempt::Failed(error) => {
                    if matches!(error, ClientError::Unknown { .. }) {
                        self.connections.avoid(&address);
                    }
                    return Err(error);
                }
                Attempt::Untrusted(reason) | Attempt::WrongCluster(reason) | Attempt::NotSent(reason) => {
                    self.connections.mark_unreachable(&address);
                    if rejections.is_final(plan.target, self.endpoints()) {
                        return Err(ClientError::Refused(format!("{address}: {reason}")));
                    }
                    (reason, None)
                }
                Attempt::Retry { reason, leader, is_unknown } => {
                    if is_unknown {
                        *unknown = Some(reason.clone());
                        self.unknown_attempts.fetch_add(1, Ordering::Relaxed);
                        timeouts.on_unknown_outcome();
                    }
                    (reason, leader)
                }
            };
            let pause = !self.choose_next(plan.target, &address, leader)
                || !std::mem::replace(&mut may_redirect, false);
            let wait = back_off.mul_f64(0.5 + fastrand::f64() / 2.0);
            let once = matches!(plan.target, Target::Once(_));
            if once || (pause && deadline <= Instant::now() + wait + retry_min(plan.timeout)) {
                return Err(rejections.into_error(started.elapsed(), format!("{address}: {reason}")));
            }
            if pause {
                tokio::time::sleep(wait).await;
                back_off = (back_off * 2).min(self.options.back_off_max);
                may_redirect = true;
            }
        }
    }

    /// Chooses the next node after `address` could not serve the request. Returns whether it follows a hint to another
    /// leader.
    fn choose_next(&self, target: Target<'_>, address: &str, leader: Option<String>) -> bool {
        match (target, leader) {
            (Target::Leader | Target::Any, Some(leader)) if leader != address => {
                self.connections.remember_leader(&leader);
                return true;
            }
            (Target::Leader | Target::Any, _) => self.connections.avoid(address),
            (Target::Only(_) | Target::Once(_), _) => {}
        }
        false
    }

    async fn attempt<R, F, Fut>(
        &self,
        address: &str,
        Plan { target, safety, needs_leader, .. }: Plan<'_>,
        (deadline, timeouts): (Instant, &mut Timeouts),
        send: &F,
    ) -> Attempt<R>
    where
        R: Fallible,
        F: Fn(Stub) -> Fut,
        Fut: Future<Output = Result<tonic::Response<R>, Status>>,
    {
        timeouts.begin_attempt(address);
        let until =
            timeouts.attempt(safety).map_or(deadline, |timeout| deadline.min(Instant::now() + timeout));
        let pin = self.identity.pin_for(target);
        let connecting = self.connections.node_within(address, pin.clone(), target, timeouts.connect());
        let node = match tokio::time::timeout_at(until, connecting).await {
            Ok(Ok(node)) => node,
            Ok(Err(status)) if is_untrusted(&status) => return Attempt::Untrusted(describe(&status)),
            Ok(Err(status)) if !has_connect_timed_out(&status) => return Attempt::NotSent(describe(&status)),
            Ok(Err(_)) | Err(_) => {
                timeouts.on_timeout(address);
                return Attempt::NotSent("no connection in time".into());
            }
        };
        // Such a request is never sent twice, so a node that accepts connections but hangs must not get it.
        if safety == Safety::Write && matches!(target, Target::Leader | Target::Any) {
            let wait = timeouts.ping().min(until.saturating_duration_since(Instant::now()));
            if tokio::time::timeout(wait, self.ping(node.clone())).await.is_err() {
                timeouts.on_timeout(address);
                return Attempt::NotSent("no response in time".into());
            }
        }
        let Ok(response) = tokio::time::timeout_at(until, send(node)).await else {
            timeouts.on_timeout(address);
            let hint = needs_leader
                .then(|| format!("; `{} status` shows whether it has a leader", self.profile.name));
            let hint = hint.unwrap_or_default();
            return unknown(safety, format!("no response from {address} in time{hint}"));
        };
        let metadata = response.as_ref().map_or_else(Status::metadata, tonic::Response::metadata);
        if let Some(Err(wrong)) = id_in(metadata).map(|id| pin.observe(id)) {
            // The node has served the request if that was sent before a concurrent call pinned the cluster.
            let is_rejected = response.is_err_and(|status| status.code() == Code::FailedPrecondition);
            return if is_rejected {
                Attempt::WrongCluster(wrong.to_string())
            } else {
                unknown(safety, wrong.to_string())
            };
        }
        match response {
            Err(status) => {
                self.connections.mark_unreachable(address);
                classify_status(address, safety, &status)
            }
            Ok(response) => {
                timeouts.on_response();
                let mut response = response.into_inner();
                match response.failure().map(Failure::kind) {
                    None | Some(Kind::SessionOver) => Attempt::Done(response),
                    Some(_) => classify_failure(safety, response.take_failure().unwrap_or_default()),
                }
            }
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
        return Attempt::Untrusted(reason);
    }
    if is_not_sent(status) || matches!(status.code(), Code::Unimplemented | Code::FailedPrecondition) {
        return Attempt::NotSent(reason);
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
        Kind::Busy => Attempt::Failed(ClientError::Busy(text)),
        Kind::Unknown | Kind::SessionOver | Kind::Unspecified => unknown(safety, text),
    }
}

/// Whether either side has rejected the other's certificate, or its lack of one.
pub(crate) fn is_untrusted(status: &Status) -> bool {
    let is_denied = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    status.code() == Code::Unauthenticated
        || causes(status).any(|error| error.downcast_ref().is_some_and(is_denied))
}

/// Whether the request cannot have reached a node.
pub(crate) fn is_not_sent(status: &Status) -> bool {
    causes(status).any(|error| {
        // Connecting failed.
        error.is::<tonic::ConnectError>() || is_connect_timeout(error)
            // The connection closed while the request was still queued.
            || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
    })
}

pub(super) fn has_connect_timed_out(status: &Status) -> bool {
    causes(status).any(is_connect_timeout)
}

/// tonic has no error type for a connect timeout, but none of its other errors wraps `Elapsed` in an `io::Error`.
fn is_connect_timeout(error: &(dyn Error + 'static)) -> bool {
    let inner = error.downcast_ref().and_then(io::Error::get_ref);
    inner.is_some_and(|inner| inner.is::<tokio::time::error::Elapsed>())
}

/// The message of `status`, followed by the causes that it omits.
pub(crate) fn describe(status: &Status) -> String {
    let mut text = if status.message().is_empty() {
        status.code().description().to_owned()
    } else {
        status.message().to_owned()
    };
    for cause in causes(status).map(ToString::to_string) {
        if !text.contains(&cause) && cause != "transport error" {
            text = format!("{text}: {cause}");
        }
    }
    text
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    let mut next = status.source();
    std::iter::from_fn(move || {
        let error = next?;
        next = error.source();
        Some(error)
    })
}
