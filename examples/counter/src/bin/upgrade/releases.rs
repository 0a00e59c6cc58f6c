//! Two releases of one application. The second adds a command and a table.

use openconsensus::{ApplyBatch, Schema, TypeConfig};
use openconsensus_redb::redb::{ReadableTable, TableDefinition};
use openconsensus_redb::{Application, BoxError, StateTable, StoredConfig, Transaction};
use serde::{Deserialize, Serialize};

pub(crate) const TOTAL: TableDefinition<(), u64> = TableDefinition::new("total");
const FACTORS: TableDefinition<u64, u64> = TableDefinition::new("factors");

/// What the node needs of a release.
pub(crate) trait Release:
    StoredConfig<Command: Clone, Response = u64, NodeId = u64, Node = String> + Application<Self>
{
    fn parse(verb: &str, number: u64) -> Option<Self::Command>;
}

fn update(transaction: &Transaction<'_>, change: impl FnOnce(u64) -> u64) -> Result<u64, BoxError> {
    let mut table = transaction.open_table(TOTAL)?;
    let total = change(table.get(())?.map_or(0, |total| total.value()));
    table.insert((), total)?;
    Ok(total)
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct V1;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum CommandV1 {
    Add(u64),
}

impl TypeConfig for V1 {
    type Command = CommandV1;
    type Response = u64;
    type NodeId = u64;
    type Node = String;

    const SCHEMA: Schema = Schema::new("total", 1..=1);

    fn command_bytes(_: &CommandV1) -> u64 {
        24
    }
}

impl Application<Self> for V1 {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(TOTAL)]
    }

    fn apply(&self, transaction: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<u64>, BoxError> {
        batch
            .commands()
            .map(|(_, CommandV1::Add(n))| update(transaction, |total| total.wrapping_add(*n)))
            .collect()
    }
}

impl Release for V1 {
    fn parse(verb: &str, number: u64) -> Option<CommandV1> {
        (verb == "add").then_some(CommandV1::Add(number))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct V2;

/// `MessagePackCodec` stores variant names, so the new one may come first.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum CommandV2 {
    Multiply(u64),
    Add(u64),
}

impl TypeConfig for V2 {
    type Command = CommandV2;
    type Response = u64;
    type NodeId = u64;
    type Node = String;

    const SCHEMA: Schema = Schema::new("total", 1..=2);

    fn command_version(command: &CommandV2) -> u32 {
        match command {
            CommandV2::Add(_) => 1,
            CommandV2::Multiply(_) => 2,
        }
    }

    fn command_bytes(_: &CommandV2) -> u64 {
        24
    }
}

impl Application<Self> for V2 {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(TOTAL), StateTable::new(FACTORS)]
    }

    fn apply(&self, transaction: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<u64>, BoxError> {
        let responses = batch.commands().map(|(stamp, command)| match *command {
            CommandV2::Add(n) => update(transaction, |total| total.wrapping_add(n)),
            CommandV2::Multiply(n) => {
                // Only version 2 commands write the new table, so it stays empty while a rollback is
                // possible.
                transaction.open_table(FACTORS)?.insert(stamp.log_id.index, n)?;
                update(transaction, |total| total.wrapping_mul(n))
            }
        });
        responses.collect()
    }
}

impl Release for V2 {
    fn parse(verb: &str, number: u64) -> Option<CommandV2> {
        match verb {
            "add" => Some(CommandV2::Add(number)),
            "multiply" => Some(CommandV2::Multiply(number)),
            _ => None,
        }
    }
}
