//! Streams a snapshot to a client as a backup.

use futures::StreamExt;
use futures::future::BoxFuture;
use openconsensus::{Freshness, Standing};

use super::AnyRaft;
use super::ConcurrencyLimit;
use super::failures::{IntoFailure, failed, not_ready};
use super::outgoing::{Outgoing, ResponseStream, Stopped, UNREAD_MAX};
use crate::Profile;
use crate::proto::{BackupPart, Failure};
use crate::store::envelope::backup_stream;

/// Streams a snapshot that is as fresh as requested. It counts towards `limit`, because it keeps files open.
pub(super) fn send<'a>(
    raft: &'a AnyRaft,
    limit: &'a ConcurrencyLimit,
    program: &'a Profile,
    cluster: &'a str,
    freshness: Freshness,
) -> BoxFuture<'a, Result<ResponseStream<BackupPart>, Failure>> {
    Box::pin(async move {
        // Its state is frozen, so each further backup would replace a file with older data than it seems to
        // have.
        if raft.latest_metrics().standing == Standing::Removed {
            return Err(not_ready(
                "this node was removed from the cluster, and gets no more writes: back up a member",
            ));
        }
        let upto = raft.read_with(freshness).await?;
        let permit = limit.acquire().await?;
        let snapshot = raft.open_snapshot(upto).await.map_err(IntoFailure::into_failure)?;
        let mut data = backup_stream(program, cluster, snapshot).await.map_err(failed)?;
        let (outgoing, parts) = Outgoing::new(1);
        tokio::spawn(async move {
            let _permit = permit;
            while let Some(part) = data.next().await {
                let part = match part {
                    Ok(data) => BackupPart { failure: None, data: data.to_vec() },
                    Err(error) => return outgoing.end_with(Ok(failure_part(failed(error)))),
                };
                match outgoing.send(Ok(part)).await {
                    Ok(()) => {}
                    Err(Stopped::Gone) => return,
                    Err(Stopped::Unread) => {
                        let reason = format!(
                            "the backup was aborted: the client read nothing for {} s",
                            UNREAD_MAX.as_secs()
                        );
                        return outgoing.end_with(Ok(failure_part(failed(reason))));
                    }
                }
            }
        });
        Ok(parts)
    })
}

/// A part that has only `failure`.
pub(super) fn failure_part(failure: Failure) -> BackupPart {
    BackupPart { failure: Some(failure), data: Vec::new() }
}
