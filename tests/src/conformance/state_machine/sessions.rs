//! The session rows: few and many, written and deleted.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::Ordering;

use futures::FutureExt;
use openconsensus::unstable::probe_session_rows;
use openconsensus::wire::SessionCommand;
use openconsensus::{
    Entry, Index, LogId, Payload, RaftStateMachine, SessionId, SessionWrite, Sessions, TypeConfig,
};

use super::StateMachineFactory;
use super::scenario::{LENGTH, Scenario};
use super::subject::Subject;
use crate::conformance::equality::Response;
use crate::conformance::samples::{membership, time};
use crate::conformance::verdict::{CheckError, abbreviate, ensure, ensure_ok, skip_without_sessions};

/// More sessions, with a row each, than the usual page of a query or the parameters of a statement.
pub(super) const MANY: u64 = 2100;

pub(super) async fn what_it_stores_of_sessions_is_part_of_its_state<C, F>(
    factory: &F,
) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let scenario = Scenario::record(factory, 1).await?;
    if scenario.sessions[0].is_none() {
        let (mut subject, (mut batch, _)) = (Subject::new(factory, &scenario).await?, scenario.batch(0, 10));
        let are_rows_taken = probe_session_rows(&mut batch);
        ensure_ok("applying the first entries", subject.machine().apply(batch).await)?;
        ensure(
            !are_rows_taken.load(Ordering::Relaxed),
            "`apply` stores session rows, but `sessions` returns `None`",
            "the stored table, or a session write stops the node; a wrapper must forward it",
        )?;
        return skip_without_sessions();
    }
    let (mut one, mut other) =
        (Subject::new(factory, &scenario).await?, Subject::new(factory, &scenario).await?);
    for upto in (5..=LENGTH).step_by(5) {
        one.apply_to(upto).await?;
        one.restart(&format!("at entry {upto}")).await?;
        let image = one.build().await?;
        other.install(&image, 4096).await?;
        other.check(&format!("a snapshot of entry {upto}, installed elsewhere")).await?;
    }
    check_many_sessions(factory).await
}

/// Stores many sessions. Then a late retry expires them all, and is itself rejected, so that its batch has
/// rows but no commands.
async fn check_many_sessions<C, F>(factory: &F) -> Result<(), CheckError>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    let count = if accepts_long_log(factory, MANY + 2).await { MANY } else { LENGTH - 2 };
    let write = |random| {
        let write = SessionWrite { session: SessionId { after: 1, random }, number: 1, oldest_open: 1 };
        Payload::InSession(Box::new(SessionCommand { write, command: factory.command(random, 0) }))
    };
    let batches = vec![
        vec![entry(1, Payload::Membership(membership(factory, 0)))],
        (1..=count).map(|number| entry(1 + number, write(number))).collect(),
        vec![Entry { time: time(count) + 2 * Sessions::<C>::IDLE, ..entry(count + 2, write(1)) }],
    ];
    let scenario = Scenario::of_batches(factory, |_| batches).await?;
    let what = format!("with {count} sessions");
    let mut one = Subject::at(factory, &scenario, 2).await?;
    one.restart(&what).await?;
    let mut other = Subject::new(factory, &scenario).await?;
    other.install(&one.build().await?, 65_536).await?;
    other.check(&format!("a snapshot {what}, installed elsewhere")).await?;
    let what = format!("after a batch without commands, whose rows delete {count} sessions");
    one.apply_to(3).await?;
    one.check(&what).await?;
    one.restart(&what).await?;
    let untested = "thousands of sessions: the factory fails to apply and reopen so many entries";
    if count == MANY { Ok(()) } else { Err(CheckError::Incomplete { untested }) }
}

/// Whether it restarts after `length` blank entries. A factory may pair its state machines with a short log,
/// and then rejects that.
pub(super) async fn accepts_long_log<C: TypeConfig, F: StateMachineFactory<C>>(
    factory: &F,
    length: u64,
) -> bool {
    let probe = async {
        // In short batches, so that a mistake with long ones is not taken for a short log.
        const BATCH: u64 = 1000;
        let count = length.div_ceil(BATCH);
        let indexes = |batch: u64| batch * BATCH + 1..=length.min((batch + 1) * BATCH);
        let blanks = |batch| indexes(batch).map(|index| entry(index, Payload::Blank)).collect();
        let scenario = Scenario::of_batches(factory, |_| (0..count).map(blanks).collect()).await?;
        let mut subject = Subject::new(factory, &scenario).await?;
        for batch in 1..=count {
            subject.apply_to(batch).await?;
        }
        subject.restart("after a long log").await
    };
    matches!(AssertUnwindSafe(probe).catch_unwind().await, Ok(Ok(())))
}

pub(super) fn entry<C: TypeConfig>(index: Index, payload: Payload<C>) -> Entry<C> {
    Entry { log_id: LogId::new(1, index), time: time(index), payload }
}

/// Describes one difference between two session tables, for each of them. `writes` are the candidates.
pub(super) fn difference<C: TypeConfig>(
    tables: [&Option<Sessions<C>>; 2],
    mut writes: impl Iterator<Item = SessionWrite>,
) -> [String; 2] {
    let [Some(one), Some(other)] = tables else {
        return tables.map(|table| if table.is_some() { "a table" } else { "`None`" }.into());
    };
    let differs = |write: &SessionWrite| {
        let recalled = [one, other].map(|table| table.recall(write).ok());
        let [one, other] = recalled.each_ref().map(|it| it.as_ref().map(|it| it.as_ref().map(Response)));
        one != other
    };
    if let Some(write) = writes.find(differs) {
        let name = format!("write {} of {:?}", write.number, write.session);
        return [one, other].map(|table| match table.recall(&write) {
            Ok(Some(response)) => {
                format!("a table that has the response {} to {name}", abbreviate(&response))
            }
            Ok(None) => format!("a table that has no record of {name}"),
            Err(_) => format!("a table in which {name} has expired"),
        });
    }
    // The table is opaque, so show the surroundings of the first difference in its text.
    let texts = [one, other].map(|table| format!("{table:?}"));
    let same = texts[0].chars().zip(texts[1].chars()).take_while(|(one, other)| one == other).count();
    texts.map(|text| {
        let excerpt: String = text.chars().skip(same.saturating_sub(60)).take(140).collect();
        format!("a table with …{excerpt}…")
    })
}
