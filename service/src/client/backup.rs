//! The calls that download a backup.

use super::call::{Safety, Target};
use super::{Admin, BackupParts, ClientError};
use crate::proto;

impl Admin {
    /// The whole state at one moment, through the node at `endpoint`, as the bytes of a file that
    /// [`Backup`](openconsensus_store_state::Backup) reads. It contains every write that was acknowledged before.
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
    ///
    /// # Errors
    ///
    /// `Unavailable` if none can in time.
    pub async fn backup_from_any(&self) -> Result<BackupParts, ClientError> {
        // A backup attempt may use the whole timeout, so a short call first skips the endpoints that hang.
        self.status_at(self.plan(Target::Any, Safety::Read)).await?;
        self.backup_at(Target::Any, proto::Consistency::Linearizable).await
    }

    async fn backup_at(
        &self,
        target: Target<'_>,
        consistency: proto::Consistency,
    ) -> Result<BackupParts, ClientError> {
        let request = proto::BackupRequest { consistency: consistency.into() };
        self.stream(self.plan(target, Safety::LongRead), &self.admin_path("Backup"), &request).await
    }
}
