//! Reads and writes.

use openconsensus::Freshness;
use openconsensus_service::client::{Part, Parts};
use openconsensus_service::unstable::{ConnectionExt as _, Safety, Stub, Target, begin_parts};
use std::num::NonZero;
use tonic::Status;

use super::{Client, ClientError, Command, Response, generated};
use crate::proto;

impl Client {
    /// Writes one command, and returns once it is committed and applied.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]; `Unknown` only if the command may have been applied.
    pub async fn apply(&self, command: Command) -> Result<Response, ClientError> {
        let mut responses = self.apply_many(vec![command]).await?;
        responses.pop().ok_or_else(|| unknown("the response is empty"))
    }

    /// Writes commands in order, one entry each, and returns their responses.
    ///
    /// # Errors
    ///
    /// As [`apply`](Self::apply). After `Unknown`, any prefix of them may have been applied.
    pub async fn apply_many(&self, commands: Vec<Command>) -> Result<Vec<Response>, ClientError> {
        self.apply_in_session(commands.into_iter().map(proto::Command::from).collect(), false).await
    }

    /// Like [`apply`](Self::apply), but the leader rejects the command instead of queueing it when it is at
    /// its limit. An accepted command is awaited as usual.
    ///
    /// # Errors
    ///
    /// Those of [`apply`](Self::apply), and `Busy` if the command would have been queued.
    pub async fn apply_at_once(&self, command: Command) -> Result<Response, ClientError> {
        let mut responses = self.apply_in_session(vec![command.into()], true).await?;
        responses.pop().ok_or_else(|| unknown("the response is empty"))
    }

    async fn apply_in_session(
        &self,
        commands: Vec<proto::Command>,
        no_wait: bool,
    ) -> Result<Vec<Response>, ClientError> {
        let Some(count) = NonZero::new(commands.len()) else { return Ok(Vec::new()) };
        let send = |node, session, numbers| send_apply(node, session, numbers, commands.clone(), no_wait);
        let written = if no_wait {
            self.write_once(count, send).await
        } else {
            self.retrying_when_busy().write_once(count, send).await
        };
        responses(written?, count.get())
    }

    /// Reads `key` linearizably: the result reflects every write that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// `Unavailable` when no node could confirm the read in time.
    pub async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ClientError> {
        self.get_with(key, Freshness::Latest).await
    }

    /// Reads `key` from any node, with the given freshness.
    ///
    /// The index of [`Freshness::Entry`] is valid in one cluster only, like that of [`watch`](Self::watch).
    ///
    /// # Errors
    ///
    /// `Unavailable` if no node could provide that freshness in time.
    pub async fn get_with(&self, key: &str, freshness: Freshness) -> Result<Option<Vec<u8>>, ClientError> {
        self.get_at(Target::Any, key, freshness).await
    }

    /// Like [`get`](Self::get), but only through the node at `endpoint`.
    ///
    /// # Errors
    ///
    /// `Unavailable` when that node could not confirm the read in time.
    pub async fn get_from(&self, endpoint: &str, key: &str) -> Result<Option<Vec<u8>>, ClientError> {
        self.get_at(Target::Only(endpoint), key, Freshness::Latest).await
    }

    /// Reads `key` from the local state of the node at `endpoint`. The value may be stale.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the node does not respond in time.
    pub async fn get_local(&self, endpoint: &str, key: &str) -> Result<Option<Vec<u8>>, ClientError> {
        self.get_at(Target::Only(endpoint), key, Freshness::Local).await
    }

    async fn get_at(
        &self,
        target: Target<'_>,
        key: &str,
        freshness: Freshness,
    ) -> Result<Option<Vec<u8>>, ClientError> {
        let entry = if let Freshness::Entry(index) = freshness { Some(index) } else { None };
        let request = proto::GetRequest {
            key: key.to_owned(),
            freshness: Some(freshness.into()),
            cluster_id: self.cluster_of(entry),
        };
        let response = self
            .call(self.plan(target, Safety::Read), |mut node| {
                let request = request.clone();
                async move { node.get(request).await }
            })
            .await?;
        Ok(response.value)
    }

    /// Reads up to `limit` pairs (0 for no limit) from `start` up to, but excluding, `end`, linearizably and
    /// in key order. Holds all of them in memory; see [`scan_pages`](Self::scan_pages).
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get).
    pub async fn scan(
        &self,
        start: &str,
        end: Option<&str>,
        limit: u64,
    ) -> Result<Vec<(String, Vec<u8>)>, ClientError> {
        let mut pages = self.scan_pages(start, end, limit).await?;
        let mut items = Vec::new();
        while let Some(page) = pages.next().await? {
            items.extend(page);
        }
        Ok(items)
    }

    /// Like [`scan`](Self::scan), but page by page. Opening the scan is retried like any read. A later
    /// connection failure ends it, because another node could not continue from the same point-in-time view.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get).
    pub async fn scan_pages(
        &self,
        start: &str,
        end: Option<&str>,
        limit: u64,
    ) -> Result<ScanPages, ClientError> {
        let range = (start, end, limit);
        self.scan_at(Target::Any, range, proto::Consistency::Linearizable).await
    }

    /// Like [`scan_pages`](Self::scan_pages), but only through the node at `endpoint`.
    ///
    /// # Errors
    ///
    /// `Unavailable` when that node could not confirm the read in time.
    pub async fn scan_pages_from(
        &self,
        endpoint: &str,
        start: &str,
        end: Option<&str>,
        limit: u64,
    ) -> Result<ScanPages, ClientError> {
        let range = (start, end, limit);
        self.scan_at(Target::Only(endpoint), range, proto::Consistency::Linearizable).await
    }

    /// Like [`scan_pages`](Self::scan_pages), but reads the local state of the node at `endpoint`, which may
    /// be stale.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the node does not respond in time.
    pub async fn scan_pages_local(
        &self,
        endpoint: &str,
        start: &str,
        end: Option<&str>,
        limit: u64,
    ) -> Result<ScanPages, ClientError> {
        let range = (start, end, limit);
        self.scan_at(Target::Only(endpoint), range, proto::Consistency::Local).await
    }

    async fn scan_at(
        &self,
        target: Target<'_>,
        (start, end, limit): (&str, Option<&str>, u64),
        consistency: proto::Consistency,
    ) -> Result<ScanPages, ClientError> {
        let request = proto::ScanRequest {
            start: start.to_owned(),
            end: end.map(str::to_owned),
            limit,
            consistency: consistency.into(),
        };
        self.call(self.plan(target, Safety::Read), |mut node| {
            let request = request.clone();
            async move { begin_parts(node.scan(request).await?).await }
        })
        .await
    }
}

/// The pages of a scan.
pub type ScanPages = Parts<proto::ScanPage>;

impl Part for proto::ScanPage {
    type Item = Vec<(String, Vec<u8>)>;

    fn into_item(self) -> Self::Item {
        self.items.into_iter().map(|item| (item.key, item.value)).collect()
    }
}

async fn send_apply(
    node: Stub,
    session: proto::Session,
    numbers: Vec<u64>,
    commands: Vec<proto::Command>,
    no_wait: bool,
) -> Result<tonic::Response<proto::ApplyResponse>, Status> {
    generated(node).apply(proto::ApplyRequest { commands, no_wait, session: Some(session), numbers }).await
}

fn responses(response: proto::ApplyResponse, commands: usize) -> Result<Vec<Response>, ClientError> {
    if response.responses.len() != commands {
        return Err(unknown(format!("{} responses to {commands} commands", response.responses.len())));
    }
    response.responses.into_iter().map(Response::try_from).collect::<Result<_, _>>().map_err(unknown)
}

fn unknown(reason: impl ToString) -> ClientError {
    ClientError::Unknown { reason: reason.to_string() }
}
