//! The same application on fjall and redb.

use std::path::Path;
use std::sync::LazyLock;

use openconsensus::{ApplyBatch, PostcardCodec, RaftStateMachine, TypeConfig};
use openconsensus_bench::Failure;
use openconsensus_fjall::{self as on_fjall, FjallStateMachine, Identity, Table};
use openconsensus_redb::{self as on_redb, RedbStateMachine, StateTable};
use redb::TableDefinition;

const FJALL_ROWS: Table = Table::new("rows");
const REDB_ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");

/// A row: an 8-byte key, and a value that the key determines.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Row {
    pub(crate) key: u64,
    /// The combined size of key and value.
    pub(crate) bytes: u64,
}

/// A command is a row to write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Puts;

impl TypeConfig for Puts {
    type Command = Row;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    fn command_bytes(row: &Row) -> u64 {
        row.bytes
    }
}

fn value_of(row: Row) -> &'static [u8] {
    static RANDOM: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut bytes = vec![0; 1 << 20];
        fastrand::Rng::with_seed(1).fill(&mut bytes);
        bytes
    });
    let len = row.bytes as usize - size_of_val(&row.key);
    &RANDOM[row.key as usize * (len + 1) % (RANDOM.len() - len)..][..len]
}

fn check(row: Row, found: Option<&[u8]>) -> Result<(), Failure> {
    if found == Some(value_of(row)) {
        Ok(())
    } else {
        Err(format!("row {} is wrong or missing", row.key).into())
    }
}

/// The reader of a store.
pub(crate) trait Store: Sized {
    type Machine: RaftStateMachine<Puts>;

    fn open(directory: &Path) -> Result<(Self::Machine, Self), Failure>;

    /// Reads a row through a new view, and checks its value.
    fn check_row(&self, row: Row) -> Result<(), Failure>;
}

pub(crate) struct OnFjall(on_fjall::StateReader<Puts>);

impl on_fjall::Application<Self> for Puts {
    fn tables(&self) -> Vec<Table> {
        vec![FJALL_ROWS]
    }

    fn apply(
        &self,
        transaction: &mut on_fjall::Transaction<'_>,
        batch: &ApplyBatch<Self>,
    ) -> Result<Vec<()>, Failure> {
        batch
            .commands()
            .map(|(_, row)| Ok(transaction.insert(FJALL_ROWS, row.key.to_be_bytes(), value_of(*row))?))
            .collect()
    }
}

impl Store for OnFjall {
    type Machine = FjallStateMachine<Puts, Puts>;

    fn open(directory: &Path) -> Result<(Self::Machine, Self), Failure> {
        let (identity, options) = (Identity::new("bench", 1), on_fjall::Options::default());
        let machine = FjallStateMachine::open(
            directory.join("state"),
            directory.join("snapshots"),
            &identity,
            Puts,
            PostcardCodec,
            &options,
        )?;
        let reader = machine.reader();
        Ok((machine, Self(reader)))
    }

    fn check_row(&self, row: Row) -> Result<(), Failure> {
        check(row, self.0.view()?.get(FJALL_ROWS, row.key.to_be_bytes())?.as_deref())
    }
}

pub(crate) struct OnRedb(on_redb::StateReader<Puts>);

impl on_redb::Application<Self> for Puts {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(REDB_ROWS)]
    }

    fn apply(
        &self,
        transaction: &on_redb::Transaction<'_>,
        batch: &ApplyBatch<Self>,
    ) -> Result<Vec<()>, Failure> {
        let mut rows = transaction.open_table(REDB_ROWS)?;
        batch
            .commands()
            .map(|(_, row)| Ok(rows.insert(&row.key.to_be_bytes()[..], value_of(*row)).map(drop)?))
            .collect()
    }
}

impl Store for OnRedb {
    type Machine = RedbStateMachine<Puts, Puts>;

    fn open(directory: &Path) -> Result<(Self::Machine, Self), Failure> {
        let machine = RedbStateMachine::open_with_codec(
            directory.join("state"),
            directory.join("snapshots"),
            &Identity::new("bench", 1),
            Puts,
            PostcardCodec,
            &openconsensus_redb::Options::default(),
        )?;
        let reader = machine.reader();
        Ok((machine, Self(reader)))
    }

    fn check_row(&self, row: Row) -> Result<(), Failure> {
        let found = self.0.view()?.open_table(REDB_ROWS)?.get_owned(&row.key.to_be_bytes()[..])?;
        check(row, found.as_ref().map(|value| value.value()))
    }
}
