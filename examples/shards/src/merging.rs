//! How a region gets the keys of the next region.
//!
//! The next region closes for good: from then on nobody reads or writes there, and at most old versions are still forgotten. So it does not matter who
//! fetches what it has, or how often, or on which hosts the two regions are. One entry of the other region's log has all of it. That region takes it if the
//! closed one is still its next, which is true once only.
//!
//! Example: host 3 leads region 7, is told by region 8 all that it has, and dies. Another host leads region 7 and does the same. Should the entry of host 3
//! arrive after all, the next region is 9 by then, and nothing happens.

use std::io;

use openconsensus::{AsyncRuntime, GroupId, Raft};

use crate::Shard;
use crate::client::Client;
use crate::command::Command;
use crate::protocol::{Failure, Reply, Request, Transport};
use crate::scheduler::MERGED_BYTES_MAX;
use crate::server::write;
use crate::store::{Contents, Store};

/// Closes a region, and returns what it has. `raft` leads it.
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

/// Closes the region after another one, and gives that one its keys. `raft` leads that one.
pub(crate) async fn merge<R: AsyncRuntime, T: Transport>(
    client: &Client<R, T>,
    raft: &Raft<Shard>,
    behind: GroupId,
    hosts: &[String],
) -> Result<(), String> {
    let mut refusal = format!("region {behind} is unreachable");
    for host in hosts {
        let contents = match client.transport().ask(host, Request::Close(behind)).await {
            Ok(Reply::Closed(contents)) => contents,
            Ok(reply) => return Err(format!("unexpected response: {reply:?}")),
            Err(failure) => {
                refusal = failure.to_string();
                continue;
            }
        };
        // Asked for after the region is closed: nobody has read it at a later time.
        let now = client.time().await.map_err(|error| error.to_string())?;
        let joined = write(raft, Command::Join { now, right: contents }).await;
        return joined.map(drop).map_err(|failure| failure.to_string());
    }
    Err(refusal)
}
