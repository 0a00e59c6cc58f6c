//! `advance-time`: moves log time forward to the leader's clock.

use clap::Args;

use super::{ClientArgs, Run};
use crate::Program;
use crate::client::Admin;
use crate::process::outcome::{Exit, Result, say};

/// `advance-time`.
#[derive(Clone, Debug, Args)]
pub struct AdvanceTimeArgs<P: Program> {
    #[command(flatten)]
    client: ClientArgs<P>,
}

pub(super) async fn advance_time<P: Program>(args: AdvanceTimeArgs<P>) -> Result<Exit> {
    run(args.client.admin()?).await
}

fn run(admin: Admin) -> Run {
    Box::pin(async move {
        admin.advance_time().await?;
        say!("log time has reached the leader's clock").map(|()| Exit::Done)
    })
}
