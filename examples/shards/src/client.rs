//! `Client`: routes requests to regions, retries them, and runs transactions.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openconsensus::{AsyncRuntime, GroupId};

use crate::command::{Answer, Command, Refused};
use crate::limits::check_lookup;
use crate::protocol::{Failure, Invalid, Reply, Request, Transport};
use crate::region::{Key, Region};
use crate::route::{Route, Routes};
use crate::transaction::{Refusal, Write};
use crate::versions::{LATEST, Timestamp, Value};

mod attempts;
mod batch;
mod commit;
mod cursor;
mod directory;
mod link;
mod locks;
mod restore;
mod transaction;

use attempts::InDoubt;
pub use cursor::Cursor;
use link::Link;
pub use restore::Restore;
pub use transaction::Transaction;

/// The default deadline of a request, including retries.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The transaction conflicts with another write and was not applied. Start a new one.
    #[error("transaction conflict: {0}")]
    Conflict(Refusal),
    /// The request timed out, and was not applied.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// The request was not applied, and a retry cannot succeed, or not before an operator has acted.
    #[error("{}", .0.describe())]
    Invalid(Invalid),
    /// The request may have been applied, or may still be.
    #[error("outcome unknown: the request timed out and may have been applied")]
    Unknown,
}

/// A client of the store. Clones are cheap and share their state.
pub struct Client<R, T> {
    inner: Arc<Inner<R, T>>,
    timeout: Duration,
    /// Whether its commands are those of a [`Restore`].
    is_restore: bool,
}

struct Inner<R, T> {
    runtime: R,
    transport: Link<T>,
    /// Hosts that have a replica of the directory or can redirect to one. The last one that responded comes
    /// first.
    directory: Mutex<Vec<String>>,
    routes: Mutex<Routes>,
    random: Mutex<fastrand::Rng>,
    /// The greatest timestamp that this client has observed.
    latest: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<R: AsyncRuntime, T: Transport> Client<R, T> {
    /// Creates a client that first contacts `hosts`.
    pub fn new(runtime: R, transport: T, hosts: Vec<String>) -> Self {
        let random = Mutex::new(fastrand::Rng::with_seed(runtime.seed()));
        let (directory, routes) = (Mutex::new(hosts), Mutex::default());
        Self {
            inner: Arc::new(Inner {
                runtime,
                transport: Link::new(transport),
                directory,
                routes,
                random,
                latest: AtomicU64::new(0),
            }),
            timeout: TIMEOUT,
            is_restore: false,
        }
    }

    /// Sets how long a request is retried; the default is 10 s. A write that got no response is resent for at
    /// most 50 s.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    pub(crate) fn transport(&self) -> &Link<T> {
        &self.inner.transport
    }

    /// Adds directory hosts. Returns all known ones if any of `hosts` was new.
    pub(crate) fn learn_directory(&self, hosts: Vec<String>) -> Option<Vec<String>> {
        let mut known = lock(&self.inner.directory);
        let new: Vec<String> = hosts.into_iter().filter(|host| !known.contains(host)).collect();
        let has_new = !new.is_empty();
        known.extend(new);
        has_new.then(|| known.clone())
    }

    /// The directory host that responded last, other than `address`.
    pub(crate) fn directory_but(&self, address: &str) -> Option<String> {
        lock(&self.inner.directory).iter().find(|host| *host != address).cloned()
    }

    /// A timestamp greater than all that the timestamp oracle has issued.
    ///
    /// # Errors
    ///
    /// As for [`ask_directory`](Self::ask_directory).
    pub async fn time(&self) -> Result<Timestamp, Error> {
        match self.ask_directory(|| Request::Time).await? {
            Reply::Time(time) => {
                self.inner.latest.fetch_max(time, Ordering::Relaxed);
                Ok(time)
            }
            reply => Err(unexpected(&reply)),
        }
    }

    /// The region of `key`, according to the route cache.
    pub(crate) fn region(&self, key: &[u8]) -> Option<GroupId> {
        lock(&self.inner.routes).find(key).map(|route| route.region.id)
    }

    /// The route to `key`, from the cache or else from the directory.
    async fn route(&self, key: &[u8]) -> Result<Route, Error> {
        if let Some(route) = lock(&self.inner.routes).find(key) {
            return Ok(route);
        }
        match self.ask_directory(|| Request::Locate(key.into())).await? {
            Reply::Located(region, hosts) => {
                let route = Route { region, hosts: hosts.into() };
                lock(&self.inner.routes).learn(route.clone());
                Ok(route)
            }
            reply => Err(unexpected(&reply)),
        }
    }

    /// Changes the route to `key` if it is still the one that a request `used`. Otherwise the response to a
    /// concurrent request has changed it already, and a second change would discard the new route.
    fn update_route<V>(&self, key: &[u8], used: &Route, change: impl FnOnce(&mut Routes) -> V) -> Option<V> {
        let mut routes = lock(&self.inner.routes);
        (routes.find(key).as_ref() == Some(used)).then(|| change(&mut routes))
    }

    /// Corrects a route after its region rejected a key and described itself as `now`. Returns whether that
    /// revealed the route to `key`.
    fn correct(&self, key: &[u8], used: &Route, now: &Region) -> bool {
        // The other keys of a batch may have been grouped by an older route.
        let is_current = now.contains(key) && now.end == used.region.end;
        !is_current && self.update_route(key, used, |routes| routes.correct(key, now)) == Some(true)
    }

    /// Sends a request to the region of `key`, retrying until it responds, and resolves the locks that block
    /// it. `request` gets the region id and must be idempotent. The inner error is a final rejection, or
    /// `OtherRegion` for a request with many keys.
    async fn ask<V>(
        &self,
        (key, has_many_keys): (&[u8], bool),
        in_doubt: &mut InDoubt,
        request: impl Fn(GroupId) -> Request,
        parse: impl Fn(Reply) -> Result<V, Error>,
    ) -> Result<Result<V, Refused>, Error> {
        let mut attempts = self.attempts();
        let (mut last, mut resolved) = (String::new(), None);
        loop {
            let route = self.within_resend_window(*in_doubt, self.route(key)).await?;
            let (Route { region, hosts }, sent) = (&route, self.inner.runtime.now());
            if let Some(host) = hosts.front() {
                let timeout = attempts.response_timeout(host, sent);
                match self.inner.transport.ask_within(timeout, host, request(region.id)).await {
                    Ok(reply) => return parse(reply).map(Ok),
                    Err(
                        Failure::Locked(locked)
                        | Failure::Refused(Refused::Transaction(Refusal::Locked(locked))),
                    ) => {
                        last = format!("a key of {region} is locked by transaction {}", locked.start);
                        if self.resolve_lock(&locked, resolved == Some(locked.start)).await {
                            resolved = Some(locked.start);
                            continue;
                        }
                    }
                    Err(Failure::Refused(Refused::OtherRegion(now))) => {
                        let is_corrected = self.correct(key, &route, &now);
                        if has_many_keys {
                            return Ok(Err(Refused::OtherRegion(now)));
                        }
                        if is_corrected {
                            continue;
                        }
                        last = format!("{region} has changed to {now}");
                    }
                    Err(Failure::NotHere) => {
                        self.update_route(key, &route, |routes| routes.forget(key));
                        last = format!("{region} is not on host {host}");
                    }
                    Err(Failure::NotLeader(leader)) => {
                        last = self.transport().describe(host, format_args!("does not lead {region}"));
                        let is_known = leader.is_some();
                        self.update_route(key, &route, |routes| routes.turn(key, leader));
                        if is_known && attempts.skip_first_pause() {
                            continue;
                        }
                    }
                    Err(Failure::Refused(Refused::OldTerm | Refused::MembersChange)) => {}
                    Err(Failure::Refused(refused)) => return Ok(Err(refused)),
                    Err(Failure::Unknown) => {
                        in_doubt.note(&request(region.id), sent);
                        last = self.transport().describe(host, "no response");
                        attempts.note_timeout(host);
                        self.update_route(key, &route, |routes| routes.turn(key, None));
                    }
                    Err(Failure::Invalid(invalid)) => return Err(in_doubt.error(Error::Invalid(invalid))),
                    Err(Failure::Unavailable(reason)) => last = reason,
                }
            }
            if !self.back_off(&mut attempts).await {
                return Err(in_doubt.error(Error::Unavailable(last)));
            }
        }
    }

    async fn change(
        &self,
        key: &[u8],
        command: impl Fn() -> Command,
    ) -> Result<Result<Answer, Refused>, Error> {
        self.change_part(key, &mut InDoubt::default(), command).await
    }

    /// Like `change`, for writes that an earlier command may have carried.
    async fn change_part(
        &self,
        key: &[u8],
        in_doubt: &mut InDoubt,
        command: impl Fn() -> Command,
    ) -> Result<Result<Answer, Refused>, Error> {
        let parse = |reply| {
            let Reply::Changed(answer) = reply else { return Err(unexpected(&reply)) };
            if let Answer::Written(commit) = &answer {
                self.inner.latest.fetch_max(*commit, Ordering::Relaxed);
            }
            Ok(answer)
        };
        let request = |region| {
            let command = command();
            if self.is_restore {
                Request::Restore { region, command }
            } else {
                Request::Change { region, command }
            }
        };
        let has_many_keys = 1 < command().keys().count();
        self.ask((key, has_many_keys), in_doubt, request, parse).await
    }

    /// Reads the latest value of a key.
    ///
    /// # Errors
    ///
    /// The request timed out.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Value>, Error> {
        self.get_at(key, LATEST).await
    }

    async fn get_at(&self, key: &[u8], at: Timestamp) -> Result<Option<Value>, Error> {
        check_lookup(key).map_err(Error::Invalid)?;
        let request = |region| Request::Get { region, key: key.into(), at };
        let parse = |reply| {
            let Reply::Value(value, commit) = reply else { return Err(unexpected(&reply)) };
            // Causality: this client's later writes commit after the version that it has read.
            self.inner.latest.fetch_max(commit, Ordering::Relaxed);
            Ok(value)
        };
        self.ask((key, false), &mut InDoubt::default(), request, parse).await?.map_err(rejection_error)
    }

    /// Sets a key, or deletes it. Every read that starts after this returns sees the write.
    ///
    /// # Errors
    ///
    /// [`Error::Unknown`] if the write timed out and may have been applied.
    pub async fn put(&self, key: &[u8], value: Option<Value>) -> Result<(), Error> {
        self.put_all(vec![(key.into(), value)]).await
    }

    /// Reads at most `limit` pairs of `from..to` in key order, all from one snapshot.
    ///
    /// # Errors
    ///
    /// The request timed out.
    pub async fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Key, Value)>, Error> {
        let at = self.time().await?;
        self.scan_at(from, to, limit, at).await
    }

    async fn scan_at(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
        at: Timestamp,
    ) -> Result<Vec<(Key, Value)>, Error> {
        let (mut found, mut cursor) = (Vec::new(), Cursor::new(self.clone(), at, (from, to), limit));
        while let Some(page) = cursor.next_page().await? {
            found.extend(page);
        }
        Ok(found)
    }
}

fn write_command((writer, is_transaction): (u64, bool), after: Timestamp, writes: &[Write]) -> Command {
    // The region's leader fills in the commit timestamp and the term.
    Command::Write { writer, after, is_transaction, commit: 0, term: 0, writes: writes.to_vec() }
}

fn rejection_error(refused: Refused) -> Error {
    match refused {
        Refused::Transaction(refusal) => Error::Conflict(refusal),
        refused => Error::Unavailable(refused.to_string()),
    }
}

/// It names only the variant: a reply has the user's data, and hosts log this error.
fn unexpected(reply: &Reply) -> Error {
    Error::Unavailable(format!("unexpected response: {:?}", std::mem::discriminant(reply)))
}

impl<R, T> Clone for Client<R, T> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), timeout: self.timeout, is_restore: self.is_restore }
    }
}

impl<R, T: fmt::Debug> fmt::Debug for Client<R, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("transport", &self.inner.transport).finish_non_exhaustive()
    }
}
