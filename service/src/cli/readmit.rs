//! The part of `member add` that lets a removed node with `--peers` return.

use std::time::Duration;

use tokio::time::Instant;
use tonic::Code;

use crate::address::for_clients;
use crate::client::{Admin, ClientError, MemberChange, describe};
use crate::node::discovery::invite;
use crate::proto::Member;

const INTERVAL: Duration = Duration::from_millis(250);

/// Whether the node `id` runs at `address`, is no member, and has agreed to join again.
pub(super) async fn accepts(admin: &Admin, id: u64, address: &str) -> bool {
    matches!(member_at(admin, address).await, Ok(None)) && invite(admin, Some(id), address).await.is_ok()
}

/// Invites the node at `address` until a member has that address. The node may have yet to start.
pub(super) async fn readmit(
    admin: &Admin,
    address: &str,
    wait: Option<Duration>,
) -> Result<(Member, MemberChange), ClientError> {
    let (began, wait) = (Instant::now(), wait.unwrap_or(admin.timeout()));
    let mut has_accepted = false;
    loop {
        if let Some(found) = member_at(admin, address).await? {
            return Ok(found);
        }
        let last = match invite(admin, None, address).await {
            Ok(()) => {
                has_accepted = true;
                "it has yet to join; `status` at its address says why".into()
            }
            Err(status) if matches!(status.code(), Code::FailedPrecondition | Code::PermissionDenied) => {
                return Err(ClientError::Refused(describe(&status)));
            }
            Err(status) => format!("{}; start it first, or pass --wait", describe(&status)),
        };
        if wait <= began.elapsed() {
            let last = format!("the node at {address}: {last}");
            return Err(if has_accepted {
                ClientError::Unknown { reason: last }
            } else {
                ClientError::Unavailable { waited_ms: began.elapsed().as_millis() as u64, last }
            });
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn member_at(admin: &Admin, address: &str) -> Result<Option<(Member, MemberChange)>, ClientError> {
    let membership = admin.member_list().await?;
    let change = MemberChange { index: membership.index, note: None };
    let mut members = membership.members.into_iter();
    Ok(members
        .find(|member| for_clients(&member.address) == for_clients(address))
        .map(|found| (found, change)))
}
