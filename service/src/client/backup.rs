//! The calls that download a backup.

use futures::future::BoxFuture;

use super::call::{Safety, Target};
use super::{Admin, BackupParts, ClientError};
use crate::proto;

impl Admin {
    /// Streams a point-in-time backup from the node at `endpoint`. It contains every write that was
    /// acknowledged before the call. [`BackupFile::download`](crate::repair::BackupFile::download) saves it.
    ///
    /// # Errors
    ///
    /// `Unavailable` if the node cannot confirm in time that it is up to date.
    pub async fn backup(&self, endpoint: &str) -> Result<BackupParts, ClientError> {
        self.backup_at(Target::Only(endpoint), proto::Consistency::Linearizable).await
    }

    /// As [`backup`](Self::backup), but of the node's local state, which may be stale. It needs no quorum.
    ///
    /// # Errors
    ///
    /// `Unavailable` when the node does not respond in time.
    pub async fn backup_local(&self, endpoint: &str) -> Result<BackupParts, ClientError> {
        self.backup_at(Target::Only(endpoint), proto::Consistency::Local).await
    }

    /// As [`backup`](Self::backup), from the first endpoint that can serve it, or else from another member.
    ///
    /// # Errors
    ///
    /// `Unavailable` if none can in time.
    pub async fn backup_from_any(&self) -> Result<BackupParts, ClientError> {
        // A node may be busy with other backups for longer than the timeout.
        self.connections.update(|router, _| router.allow_members());
        self.backup_at(Target::Any, proto::Consistency::Linearizable).await
    }

    fn backup_at<'a>(
        &'a self,
        target: Target<'a>,
        consistency: proto::Consistency,
    ) -> BoxFuture<'a, Result<BackupParts, ClientError>> {
        Box::pin(async move {
            let request = proto::BackupRequest { consistency: consistency.into() };
            self.stream(self.plan(target, Safety::LongRead), &super::rpc::admin_path("Backup"), &request)
                .await
        })
    }
}
