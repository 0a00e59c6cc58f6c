//! Appends [`Application::PRELUDE`] ahead of a client's commands.

use std::future::pending;

use openconsensus::Raft;

use crate::application::{Application, TypesOf};

/// Runs `write`. The prelude is queued first but not awaited, so both can share one fsync, and a rejection is not delayed.
pub(super) async fn after_prelude<A: Application, T>(
    raft: &Raft<TypesOf<A>>,
    write: impl Future<Output = T>,
) -> T {
    let Some(command) = A::PRELUDE else { return write.await };
    let prelude = async {
        let _ = raft.write(command).await;
        pending().await
    };
    tokio::select! {
        biased;
        never = prelude => never,
        output = write => output,
    }
}
