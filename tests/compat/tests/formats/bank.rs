//! The application and the history in the golden stores. Frozen.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use openconsensus::wire::SessionCommand;
use openconsensus::{
    AppliedState, ApplyBatch, Entries, Entry, LogId, LogTime, Payload, Schema, SessionId, SessionWrite,
    Sessions, Stamp, TypeConfig,
};
use openconsensus_redb::BoxError;
use openconsensus_redb::redb::TableDefinition;
use openconsensus_snapshot_store::State;
use serde::{Deserialize, Serialize};

use crate::msgpack::{Shape, shapes};
use crate::stored::membership;

pub(crate) const ENTRIES_PER_TERM: u64 = 40;
pub(crate) const ACCOUNTS: u64 = 100;
pub(crate) const IN_REDB: TableDefinition<&str, &[u8]> = TableDefinition::new("accounts");
pub(crate) const IN_FJALL: openconsensus_fjall::Table = openconsensus_fjall::Table::new("accounts");

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Bank;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Command {
    Set { name: String, balance: u64, note: Option<String> },
    Close(String),
    Audit,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Response {
    Balance(u64),
    /// MessagePack cannot store `Some(())`.
    Done(Option<()>),
}

impl TypeConfig for Bank {
    type Command = Command;
    type Response = Response;
    type NodeId = u64;
    type Node = String;

    const SCHEMA: Schema = Schema::new("bank", 1..=2);

    fn command_version(command: &Command) -> u32 {
        if *command == Command::Audit { 2 } else { 1 }
    }

    fn command_bytes(_: &Command) -> u64 {
        100
    }
}

impl Command {
    pub(crate) fn response(&self) -> Response {
        match self {
            Self::Set { balance, .. } => Response::Balance(*balance),
            Self::Close(_) | Self::Audit => Response::Done(None),
        }
    }

    /// The row that it sets or removes.
    fn change(&self) -> Option<(&str, Option<Account>)> {
        match self {
            Self::Set { name, balance, note } => {
                Some((name, Some(Account { balance: *balance, note: note.clone() })))
            }
            Self::Close(name) => Some((name, None)),
            Self::Audit => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Account {
    pub(crate) balance: u64,
    pub(crate) note: Option<String>,
}

impl Account {
    pub(crate) fn row(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) accounts: BTreeMap<String, Account>,
    pub(crate) shapes: Vec<Shape>,
}

impl State for Ledger {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, command: &Command, _: Stamp) -> Response {
        match command.change() {
            Some((name, Some(account))) => drop(self.accounts.insert(name.into(), account)),
            Some((name, None)) => drop(self.accounts.remove(name)),
            None => self.shapes = shapes(),
        }
        command.response()
    }
}

fn responses(batch: &ApplyBatch<Bank>) -> Vec<Response> {
    batch.commands().map(|(_, command)| command.response()).collect()
}

impl openconsensus_redb::Application<Self> for Bank {
    fn tables(&self) -> Vec<openconsensus_redb::StateTable> {
        vec![openconsensus_redb::StateTable::new(IN_REDB)]
    }

    fn apply(
        &self,
        transaction: &openconsensus_redb::Transaction<'_>,
        batch: &ApplyBatch<Self>,
    ) -> Result<Vec<Response>, BoxError> {
        let mut table = transaction.open_table(IN_REDB)?;
        for (name, account) in batch.commands().filter_map(|(_, command)| command.change()) {
            match account {
                Some(account) => table.insert(name, &account.row()[..])?,
                None => table.remove(name)?,
            };
        }
        Ok(responses(batch))
    }
}

impl openconsensus_fjall::Application<Self> for Bank {
    fn tables(&self) -> Vec<openconsensus_fjall::Table> {
        vec![IN_FJALL]
    }

    fn apply(
        &self,
        transaction: &mut openconsensus_fjall::Transaction<'_>,
        batch: &ApplyBatch<Self>,
    ) -> Result<Vec<Response>, BoxError> {
        for (name, account) in batch.commands().filter_map(|(_, command)| command.change()) {
            match account {
                Some(account) => transaction.insert(IN_FJALL, name, account.row())?,
                None => transaction.remove(IN_FJALL, name)?,
            }
        }
        Ok(responses(batch))
    }
}

pub(crate) fn account_name(number: u64) -> String {
    format!("ü{:03}", number % ACCOUNTS)
}

pub(crate) fn in_session(number: u64, command: Command) -> Payload<Bank> {
    let write = SessionWrite { session: SessionId { after: 0, random: 7 }, number, oldest_open: 0 };
    Payload::InSession(Box::new(SessionCommand { write, command }))
}

/// Later terms overwrite and remove the rows of earlier ones.
fn payload(index: u64) -> Payload<Bank> {
    let (name, balance) = (account_name(index * 7), index % 3 * index);
    match index {
        1 | 202 => Payload::Membership(membership()),
        45 => Payload::Command(Command::Audit),
        // Exceeds a log segment, a database page and a part of a snapshot.
        85 => {
            Payload::Command(Command::Set { name: "large".into(), balance, note: Some("x".repeat(70_000)) })
        }
        _ if index % ENTRIES_PER_TERM == 1 => Payload::Blank,
        _ if index.is_multiple_of(11) => Payload::Command(Command::Close(name)),
        _ if index.is_multiple_of(10) => in_session(index / 10, Command::Set { name, balance, note: None }),
        _ => {
            Payload::Command(Command::Set { name, balance, note: Some("note ".repeat(index as usize % 40)) })
        }
    }
}

pub(crate) fn entries(indexes: RangeInclusive<u64>) -> Entries<Bank> {
    let entry = |index: u64| Entry {
        log_id: LogId::new(index.div_ceil(ENTRIES_PER_TERM), index),
        time: LogTime::from_millis(1_700_000_000_000 + index),
        payload: payload(index),
    };
    indexes.map(entry).collect::<Vec<_>>().into()
}

pub(crate) fn last_of(term: u64) -> LogId {
    LogId::new(term, term * ENTRIES_PER_TERM)
}

/// What a state machine holds at the end of a term.
pub(crate) struct Model {
    pub(crate) ledger: Ledger,
    pub(crate) applied: AppliedState<Bank>,
    pub(crate) sessions: Sessions<Bank>,
}

impl Model {
    pub(crate) fn after(term: u64) -> Self {
        let (mut ledger, mut sessions) = (Ledger::default(), Sessions::default());
        let batch = ApplyBatch::in_sessions(
            &AppliedState::default(),
            entries(1..=last_of(term).index),
            &mut sessions,
        );
        let responses = batch.commands().map(|(stamp, command)| ledger.apply(command, stamp)).collect();
        sessions.outcomes(&batch, responses);
        Self { ledger, applied: batch.applied_state().clone(), sessions }
    }
}
