//! The calls that write and read pairs.

use openconsensus::Freshness;
use tonic::{Status, Streaming};

use super::call::{self, Safety, Target};
use super::{Client, ClientError, Command, Response};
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

    /// The whole state at one moment, through the node at `endpoint`, as the bytes of a file that
    /// [`Backup`](openconsensus_redb::Backup) reads. It contains every write that was acknowledged before.
    ///
    /// # Errors
    ///
    /// `Unavailable` when that node could not confirm in time that it has them all.
    pub async fn backup(&self, endpoint: &str) -> Result<BackupParts, ClientError> {
        self.backup_at(Target::Only(endpoint), proto::Consistency::Linearizable).await
    }

    /// As [`backup`](Self::backup), but what the node has, without asking any other: it may be old.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the node does not respond in time.
    pub async fn backup_local(&self, endpoint: &str) -> Result<BackupParts, ClientError> {
        self.backup_at(Target::Only(endpoint), proto::Consistency::Local).await
    }

    /// As [`backup`](Self::backup), from the first endpoint that can serve it.
    pub(crate) async fn backup_from_any(&self) -> Result<BackupParts, ClientError> {
        // A backup attempt may use the whole timeout, so a short call first skips the endpoints that hang.
        self.call(self.plan(Target::Any, Safety::Read), |mut node| async move {
            node.status(proto::StatusRequest {}).await
        })
        .await?;
        self.backup_at(Target::Any, proto::Consistency::Linearizable).await
    }

    async fn backup_at(
        &self,
        target: Target<'_>,
        consistency: proto::Consistency,
    ) -> Result<BackupParts, ClientError> {
        let request = proto::BackupRequest { consistency: consistency.into() };
        self.call(self.plan(target, Safety::LongRead), |mut node| async move {
            Parts::begin(node.backup(request).await?).await
        })
        .await
    }
}

/// A stream whose first part has come, so that it is known to have begun.
#[derive(Debug)]
pub struct Parts<P> {
    first: Option<P>,
    rest: Streaming<P>,
}

impl<P: proto::Answer + Default> Parts<P> {
    pub(super) async fn begin(
        stream: tonic::Response<Streaming<P>>,
    ) -> Result<tonic::Response<Self>, Status> {
        let (metadata, mut rest, extensions) = stream.into_parts();
        let first = rest.message().await?.unwrap_or_default();
        Ok(tonic::Response::from_parts(metadata, Self { first: Some(first), rest }, extensions))
    }

    pub(super) async fn next_part(&mut self) -> Result<Option<P>, ClientError> {
        let broken = |last: String| ClientError::Unavailable { waited_ms: 0, last };
        let part = match self.first.take() {
            Some(part) => Some(part),
            None => self.rest.message().await.map_err(|status| broken(call::describe(&status)))?,
        };
        let Some(mut part) = part else { return Ok(None) };
        match part.take_failure() {
            Some(failure) => Err(ClientError::Failed(failure.text)),
            None => Ok(Some(part)),
        }
    }
}

/// The pages of a scan.
pub type ScanPages = Parts<proto::ScanPage>;

impl ScanPages {
    /// The next page; `None` when there are no more keys.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the connection breaks, `Failed` when the node ends the scan, because it has taken too long or was
    /// not read: start again, at the last key or at the first.
    pub async fn next(&mut self) -> Result<Option<Vec<(String, Vec<u8>)>>, ClientError> {
        let page = self.next_part().await?;
        Ok(page.map(|page| page.items.into_iter().map(|item| (item.key, item.value)).collect()))
    }
}

/// The bytes of a backup, in their order.
pub type BackupParts = Parts<proto::BackupPart>;

impl BackupParts {
    /// Some more of them; `None` at the end.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the connection breaks, `Failed` when the node ends the backup: begin another one.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, ClientError> {
        Ok(self.next_part().await?.map(|part| part.data))
    }
}

impl<P: proto::Answer> proto::Answer for Parts<P> {
    fn take_failure(&mut self) -> Option<proto::Failure> {
        self.first.as_mut().and_then(proto::Answer::take_failure)
    }

    fn failure(&self) -> Option<&proto::Failure> {
        self.first.as_ref().and_then(proto::Answer::failure)
    }
}

fn unknown(reason: impl ToString) -> ClientError {
    ClientError::Unknown { reason: reason.to_string() }
}
