//! The calls that write and read pairs.

use openconsensus::Freshness;
use openconsensus::NumberedWrite;
use openconsensus_service::client::{Part, Parts, Safety, Stub, Target};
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

    /// As [`apply`](Self::apply), but the command is refused at once if it would have to wait for its turn at the leader.
    /// Otherwise this waits for the outcome.
    ///
    /// # Errors
    ///
    /// As [`apply`](Self::apply), and `Busy` where it would have had to wait.
    pub async fn apply_at_once(&self, command: Command) -> Result<Response, ClientError> {
        let mut responses = self.apply_in_session(vec![command.into()], true).await?;
        responses.pop().ok_or_else(|| unknown("the response is empty"))
    }

    pub(super) async fn apply_in_session(
        &self,
        commands: Vec<proto::Command>,
        no_wait: bool,
    ) -> Result<Vec<Response>, ClientError> {
        let Some(count) = NonZero::new(commands.len()) else { return Ok(Vec::new()) };
        let send = |node, session, numbers| send_apply(node, session, numbers, commands.clone(), no_wait);
        responses(self.write_once(count, send).await?, count.get())
    }

    /// Retries a write that a session has numbered. `None` if that session has expired and nothing was applied.
    pub(super) async fn apply_numbered(
        &self,
        write: NumberedWrite<'_>,
        command: &proto::Command,
    ) -> Result<Option<Vec<Response>>, ClientError> {
        let send = |node, session, numbers| send_apply(node, session, numbers, vec![command.clone()], false);
        self.write_numbered(&[write], send).await?.map(|response| responses(response, 1)).transpose()
    }

    /// The value of `key`, linearizably: it contains every write that was acknowledged before the call.
    ///
    /// # Errors
    ///
    /// `Unavailable` when no node could confirm the read in time.
    pub async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, ClientError> {
        self.get_with(key, Freshness::Latest).await
    }

    /// The value of `key` on some node, as fresh as you ask for.
    ///
    /// # Errors
    ///
    /// `Unavailable` when no node had what the read must see in time.
    pub async fn get_with(&self, key: &str, freshness: Freshness) -> Result<Option<Vec<u8>>, ClientError> {
        self.get_at(Target::Any, key, freshness).await
    }

    /// As [`get`](Self::get), through the node at `endpoint` and no other.
    ///
    /// # Errors
    ///
    /// `Unavailable` when that node could not confirm the read in time.
    pub async fn get_from(&self, endpoint: &str, key: &str) -> Result<Option<Vec<u8>>, ClientError> {
        self.get_at(Target::Only(endpoint), key, Freshness::Latest).await
    }

    /// What the node at `endpoint` has under `key`, without asking any other: it may be old.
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
        let request = proto::GetRequest { key: key.to_owned(), freshness: Some(freshness.into()) };
        let answer = self
            .call(self.plan(target, Safety::Read), |mut node| {
                let request = request.clone();
                async move { node.get(request).await }
            })
            .await?;
        Ok(answer.value)
    }

    /// The keys from `start` on, in order, that are below `end` if there is one, at most `limit` of them (0 for no
    /// limit), with their values, linearizably. Holds all of them in memory: see [`scan_pages`](Self::scan_pages).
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

    /// As [`scan`](Self::scan), page by page. The start is retried like every read; a connection that breaks later
    /// ends the scan, because another node could only show the state at another moment.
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

    /// As [`scan_pages`](Self::scan_pages), through the node at `endpoint` and no other.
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

    /// As [`scan_pages`](Self::scan_pages), but what the node at `endpoint` has, without asking any other: it may be
    /// old.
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
            async move { Parts::begin(node.scan(request).await?).await }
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
