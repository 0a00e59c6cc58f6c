//! The same application on RocksDB.

use std::path::Path;

use openconsensus::{ApplyBatch, PostcardCodec};
use openconsensus_bench::Failure;
use openconsensus_rocksdb::rocksdb::{BlockBasedOptions, Cache, DBCompressionType, Options};
use openconsensus_rocksdb::{Application, Identity, RocksStateMachine, StateReader, Transaction};

use crate::stores::{Puts, Row, Store, check, value_of};

pub(crate) struct OnRocksDb(StateReader<Puts>);

impl Application<Self> for Puts {
    fn options(&self) -> Options {
        let mut tables = BlockBasedOptions::default();
        tables.set_block_cache(&Cache::new_lru_cache(256 << 20));
        tables.set_bloom_filter(10.0, false);
        let mut options = Options::default();
        options.set_block_based_table_factory(&tables);
        options.set_compression_type(DBCompressionType::None);
        options
    }

    fn apply(&self, db: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<()>, Failure> {
        batch.commands().map(|(_, row)| Ok(db.put(row.key.to_be_bytes(), value_of(*row))?)).collect()
    }
}

impl Store for OnRocksDb {
    type Machine = RocksStateMachine<Puts>;

    fn open(directory: &Path) -> Result<(Self::Machine, Self), Failure> {
        let machine = RocksStateMachine::open(directory, &Identity::new("bench", 1), Puts, PostcardCodec)?;
        let reader = machine.reader();
        Ok((machine, Self(reader)))
    }

    fn check_row(&self, row: Row) -> Result<(), Failure> {
        Ok(self.0.read(|db| check(row, db.get_pinned(row.key.to_be_bytes())?.as_deref()))?)
    }
}
