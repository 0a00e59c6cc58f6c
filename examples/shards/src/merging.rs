//! Merges a region (right) into the previous one (left).
//!
//! The right region closes permanently: it serves no more reads or writes, and only GC may still change its
//! data. Any host can therefore fetch that data, any number of times, and the two regions need not share
//! hosts. One entry in the left region's log carries all of it. The entry applies only while the closed
//! region is still the next one, so at most once.
//!
//! Example: host 3 leads region 7, fetches the data of region 8, proposes the entry and crashes. The next
//! leader of region 7 completes the merge. If both entries commit, the later one finds that the next region
//! is 9, and has no effect.

use std::io;

use openconsensus::{AsyncRuntime, GroupId, Raft};

use crate::Shard;
use crate::client::Client;
use crate::command::Command;
use crate::protocol::{Failure, Reply, Request, Transport};
use crate::scheduler::MERGED_BYTES_MAX;
use crate::server::write;
use crate::store::{Contents, Store};

/// Closes the region that `raft` leads, and returns its data.
pub(crate) async fn close(raft: &Raft<Shard>, region: GroupId, store: &Store) -> Result<Reply, Failure> {
    write(raft, Command::Close { bytes_max: MERGED_BYTES_MAX }).await?;
    let contents = || {
        let view = store.read()?;
        let Some(replica) = view.replica(region)? else { return Ok(None) };
        let rows = view.rows(&replica, None, usize::MAX)?;
        Ok(Some(Reply::Closed(Box::new(Contents { replica, directory: None, rows }))))
    };
    contents().map_err(|error: io::Error| Failure::Unavailable(error.to_string()))?.ok_or(Failure::NotHere)
}

/// Closes the region `right`, and merges it into the previous region, which `raft` leads.
pub(crate) async fn merge<R: AsyncRuntime, T: Transport>(
    client: &Client<R, T>,
    raft: &Raft<Shard>,
    right: GroupId,
    hosts: &[String],
) -> Result<(), String> {
    let mut last_error = format!("region {right} is unreachable");
    for host in hosts {
        let contents = match client.transport().ask(host, Request::Close(right)).await {
            Ok(Reply::Closed(contents)) => contents,
            Ok(_) => return Err(format!("{host} has sent an unexpected response")),
            Err(failure) => {
                last_error = failure.to_string();
                continue;
            }
        };
        // Fetched after the close, so it is later than every read of the closed region.
        let now = client.time().await.map_err(|error| error.to_string())?;
        let joined = write(raft, Command::Join { now, right: contents }).await;
        return joined.map(drop).map_err(|failure| failure.to_string());
    }
    Err(last_error)
}
