//! The view of the state from which a snapshot is built.

use std::io;
use std::sync::Arc;

use openconsensus_store_state::snapshot::{Built, Header, Unfinished};
use openconsensus_store_state::{Codec, SendConfig};
use redb::ReadTransaction;

use crate::application::StateTable;
use crate::scope::Scope;

use super::content;

/// The state at one moment, to be written out beside further transactions.
pub(super) struct View<C: SendConfig> {
    pub(super) transaction: ReadTransaction,
    pub(super) codec: &'static Codec<C>,
    pub(super) tables: Arc<[StateTable]>,
    pub(super) unfinished: Unfinished,
    pub(super) header: Header<C>,
}

impl<C: SendConfig> View<C> {
    /// Writes the snapshot file and syncs it.
    pub(super) fn write(self, is_wanted: &dyn Fn() -> bool) -> io::Result<Built<C>> {
        let Self { transaction, codec, tables, unfinished, header } = self;
        Built::write(unfinished, header, codec, |output| {
            content::dump(&tables, &transaction, Scope::Whole, output, is_wanted)
        })
    }
}
