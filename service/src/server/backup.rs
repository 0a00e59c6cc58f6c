//! Backups: snapshots on their way to a client.

use futures::StreamExt;
use openconsensus::{Freshness, Raft};

use super::Turns;
use super::failures::{IntoFailure, failed};
use super::outgoing::{Answers, Outgoing, Stopped, UNREAD_MAX};
use crate::proto::{BackupPart, Failure};
use crate::repair::backup_stream;
use crate::{NodeTypes, Profile};

/// Streams a snapshot that is as fresh as requested. It takes a turn, because it keeps files open.
pub(super) async fn send<C: NodeTypes>(
    raft: &Raft<C>,
    turns: &Turns,
    program: &Profile,
    cluster: &str,
    freshness: Freshness,
) -> Result<Answers<BackupPart>, Failure> {
    let upto = raft.read_with(freshness).await.map_err(IntoFailure::into_failure)?;
    let turn = turns.acquire().await?;
    let snapshot = raft.open_snapshot(upto).await.map_err(IntoFailure::into_failure)?;
    let mut data = backup_stream(program, cluster, snapshot).await.map_err(failed)?;
    let (outgoing, parts) = Outgoing::new(1);
    tokio::spawn(async move {
        let _turn = turn;
        while let Some(part) = data.next().await {
            let part = match part {
                Ok(data) => BackupPart { failure: None, data: data.to_vec() },
                Err(error) => return outgoing.end_with(Ok(no_backup(failed(error)))),
            };
            match outgoing.send(Ok(part)).await {
                Ok(()) => {}
                Err(Stopped::Gone) => return,
                Err(Stopped::Unread) => {
                    let why = format!(
                        "the backup was ended: nothing of it was read for {} s",
                        UNREAD_MAX.as_secs()
                    );
                    return outgoing.end_with(Ok(no_backup(failed(why))));
                }
            }
        }
    });
    Ok(parts)
}

/// Nothing but a failure.
pub(super) fn no_backup(failure: Failure) -> BackupPart {
    BackupPart { failure: Some(failure), data: Vec::new() }
}
