use openconsensus::{Condition, Raft, RoleName, Term, TypeConfig, WriteError};

/// Writes for a job that started with `LeadershipEvent::Ready { term }`. `pause` sleeps, for example for 100 ms.
pub(crate) async fn write_as_leader<C: TypeConfig<Command: Clone>>(
    raft: &Raft<C>,
    term: Term,
    command: &C::Command,
    pause: impl AsyncFn(),
) -> Result<C::Response, WriteError<C>> {
    let leads = || raft.metrics().latest().role == RoleName::Leader;
    loop {
        match raft.write_if(Condition::Term(term), command.clone()).await {
            Err(error) if error.is_retryable() && leads() => pause().await,
            outcome => return outcome,
        }
    }
}
