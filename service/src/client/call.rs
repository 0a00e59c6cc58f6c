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

/// A retry is not begun when it would have less time than this (or a quarter of all, if that is less): a write that
/// certainly has not happened must not become one of unknown outcome for want of a few milliseconds.
const RETRY_MIN: Duration = Duration::from_millis(100);

/// Whom to ask.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Target<'a> {
    /// The leader, wherever it is.
    Leader,
    /// Any node.
    Any,
    /// The node at this address, until the deadline.
    Only(&'a str),
    /// The node at this address, one time.
    Once(&'a str),
}

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Safety {
    /// It changes something: never sent twice.
    Write,
    /// It changes something, once, however often it is sent.
    Once,
    /// It changes nothing.
    Read,
    /// It changes nothing, and one attempt may take all of the time.
    LongRead,
}

/// How a call is to be made.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Plan<'a> {
    pub(super) target: Target<'a>,
    pub(super) safety: Safety,
    pub(super) timeout: Duration,
    /// Whether a missing leader can explain a timeout.
    pub(super) needs_leader: bool,
}

/// How one attempt ended.
#[derive(Debug)]
enum Attempt<R> {
    Done(R),
    /// It makes sense to try again, at `leader` if one is named. Nothing has happened, unless the outcome `is_open`.
    Again {
        reason: String,
        leader: Option<String>,
        is_open: bool,
    },
    /// The node and the client do not trust each other. Another node may be the right one.
    Stranger(String),
    /// The node belongs to another cluster.
    WrongCluster(String),
    /// The request reached no member.
    NotSent(String),
    Ended(ClientError),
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
        if matches!(attempt, Attempt::Again { .. }) {
            self.members.insert(address.to_owned());
        } else {
            self.members.remove(address);
        }
        if matches!(attempt, Attempt::Stranger(_) | Attempt::WrongCluster(_)) {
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
    /// The node that a call would ask first. `None` when there is no endpoint.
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
        let mut open = None;
        let outcome = self.attempts(plan, &mut open, send).await;
        match open {
            // Whatever else the last attempt has come to, it says nothing of the ones before.
            Some(reason) if outcome.as_ref().map_or(true, |answer| answer.failure().is_some()) => {
                Err(ClientError::Unknown { reason })
            }
            _ => outcome,
        }
    }

    /// `open` gets the reason why nobody knows whether an attempt has done anything.
    async fn attempts<R, F, Fut>(
        &self,
        plan: Plan<'_>,
        open: &mut Option<String>,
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
        // A node that names the leader is believed at once, but two that name each other are not.
        let mut may_hop = true;
        let mut rejections = Rejections::default();
        self.check_endpoints(plan.target).boxed().await?;
        loop {
            let Some(address) = self.address_for(plan.target) else {
                return Err(ClientError::Refused("no endpoint is given: name at least one host:port".into()));
            };
            let attempt = self.attempt(&address, plan, (deadline, &mut timeouts), &send).await;
            rejections.record(&address, &attempt);
            let (reason, leader) = match attempt {
                Attempt::Done(answer) => {
                    if matches!(plan.target, Target::Leader) {
                        self.connections.remember_leader(&address);
                    }
                    return Ok(answer);
                }
                Attempt::Ended(error) => {
                    if matches!(error, ClientError::Unknown { .. }) {
                        self.connections.avoid(&address);
                    }
                    return Err(error);
                }
                Attempt::Stranger(reason) | Attempt::WrongCluster(reason) | Attempt::NotSent(reason) => {
                    self.connections.mark_unreachable(&address);
                    if rejections.is_final(plan.target, self.endpoints()) {
                        return Err(ClientError::Refused(format!("{address}: {reason}")));
                    }
                    (reason, None)
                }
                Attempt::Again { reason, leader, is_open } => {
                    if is_open {
                        *open = Some(reason.clone());
                        self.unknown_attempts.fetch_add(1, Ordering::Relaxed);
                        timeouts.on_unknown_outcome();
                    }
                    (reason, leader)
                }
            };
            let pause =
                !self.turn_to(plan.target, &address, leader) || !std::mem::replace(&mut may_hop, false);
            let wait = back_off.mul_f64(0.5 + fastrand::f64() / 2.0);
            let once = matches!(plan.target, Target::Once(_));
            let least = RETRY_MIN.min(plan.timeout / 4);
            if once || (pause && deadline <= Instant::now() + wait + least) {
                return Err(rejections.into_error(started.elapsed(), format!("{address}: {reason}")));
            }
            if pause {
                tokio::time::sleep(wait).await;
                back_off = (back_off * 2).min(self.options.back_off_max);
                may_hop = true;
            }
        }
    }

    /// Chooses whom to ask next, when the node at `address` could not serve the request. Returns whether it has named another leader.
    fn turn_to(&self, target: Target<'_>, address: &str, leader: Option<String>) -> bool {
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
            Ok(Err(status)) if is_refusal(&status) => return Attempt::Stranger(describe(&status)),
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
            return open(safety, format!("no response from {address} in time{hint}"));
        };
        let metadata = response.as_ref().map_or_else(Status::metadata, tonic::Response::metadata);
        if let Some(Err(wrong)) = id_in(metadata).map(|id| pin.observe(id)) {
            // The node has served the request if that was sent before a concurrent call pinned the cluster.
            let is_rejected = response.is_err_and(|status| status.code() == Code::FailedPrecondition);
            return if is_rejected {
                Attempt::WrongCluster(wrong.to_string())
            } else {
                open(safety, wrong.to_string())
            };
        }
        match response {
            Err(status) => {
                self.connections.mark_unreachable(address);
                judge_status(address, safety, &status)
            }
            Ok(answer) => {
                timeouts.on_response();
                let mut answer = answer.into_inner();
                match answer.failure().map(Failure::kind) {
                    None | Some(Kind::SessionOver) => Attempt::Done(answer),
                    Some(_) => judge_failure(safety, answer.take_failure().unwrap_or_default()),
                }
            }
        }
    }
}

/// Nobody knows what became of the request.
fn open<R>(safety: Safety, reason: String) -> Attempt<R> {
    match safety {
        Safety::Write => Attempt::Ended(ClientError::Unknown { reason }),
        Safety::Once => Attempt::Again { reason, leader: None, is_open: true },
        Safety::Read | Safety::LongRead => again(reason, None),
    }
}

/// Nothing has happened, and it makes sense to try again.
fn again<R>(reason: String, leader: Option<String>) -> Attempt<R> {
    Attempt::Again { reason, leader, is_open: false }
}

/// The transport failed, or the server refused before it looked at the request.
fn judge_status<R>(address: &str, safety: Safety, status: &Status) -> Attempt<R> {
    let reason = describe(status);
    if is_refusal(status) {
        return Attempt::Stranger(reason);
    }
    if is_not_sent(status) || matches!(status.code(), Code::Unimplemented | Code::FailedPrecondition) {
        return Attempt::NotSent(reason);
    }
    if status.code() == Code::PermissionDenied {
        return Attempt::Ended(ClientError::Refused(reason));
    }
    // The server reads a request whole before it acts on it, and answers so when it is over the limit.
    if status.code() == Code::OutOfRange {
        return Attempt::Ended(ClientError::Refused(format!("the request is too large: {reason}")));
    }
    open(safety, format!("{address}: {reason}"))
}

/// A node has answered that the request was not carried out.
fn judge_failure<R>(safety: Safety, failure: Failure) -> Attempt<R> {
    let kind = failure.kind();
    let Failure { text, leader_address, .. } = failure;
    match kind {
        Kind::NotLeader | Kind::NotReady => again(text, leader_address),
        Kind::Dropped | Kind::Stopped => again(text, None),
        Kind::TooLarge | Kind::Refused => Attempt::Ended(ClientError::Refused(text)),
        Kind::Failed => Attempt::Ended(ClientError::Failed(text)),
        Kind::Busy => Attempt::Ended(ClientError::Busy(text)),
        Kind::Unknown | Kind::SessionOver | Kind::Unspecified => open(safety, text),
    }
}

/// Whether a certificate is missing or refused, on either side.
fn is_refusal(status: &Status) -> bool {
    let is_denied = |error: &io::Error| error.kind() == io::ErrorKind::PermissionDenied;
    status.code() == Code::Unauthenticated
        || chain(status).any(|error| error.downcast_ref().is_some_and(is_denied))
}

/// Whether the request cannot have reached a node.
pub(crate) fn is_not_sent(status: &Status) -> bool {
    chain(status).any(|error| {
        // The connection could not even be made.
        error.is::<tonic::ConnectError>() || is_connect_timeout(error)
            // The connection ended while the request waited for its turn on it.
            || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
    })
}

pub(super) fn has_connect_timed_out(status: &Status) -> bool {
    chain(status).any(is_connect_timeout)
}

/// tonic has no name for it. Nothing else that it waits for ends so.
fn is_connect_timeout(error: &(dyn Error + 'static)) -> bool {
    let inner = error.downcast_ref().and_then(io::Error::get_ref);
    inner.is_some_and(|inner| inner.is::<tokio::time::error::Elapsed>())
}

/// A status in words, with the causes that its own text leaves out.
pub(crate) fn describe(status: &Status) -> String {
    let mut text = if status.message().is_empty() {
        status.code().description().to_owned()
    } else {
        status.message().to_owned()
    };
    for cause in chain(status).map(ToString::to_string) {
        if !text.contains(&cause) && cause != "transport error" {
            text = format!("{text}: {cause}");
        }
    }
    text
}

fn chain(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    let mut next = status.source();
    std::iter::from_fn(move || {
        let error = next?;
        next = error.source();
        Some(error)
    })
}
