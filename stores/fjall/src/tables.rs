//! `Tables`: reads of the state at one moment.

use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::{fmt, io};

use fjall::Slice;
use openconsensus_store_state::misuse;

use crate::buffer::Buffer;
use crate::database::Stored;
use crate::health::Health;
use crate::keys::{Span, Table};
use crate::rows::{Direction, Layer, Rows};

/// The tables at one moment. [`Transaction`](crate::Transaction) and [`StateView`](crate::StateView)
/// dereference to it.
///
/// The calling thread reads uncached blocks from disk. A read fails if
/// [`Application::tables`](crate::Application::tables) does not declare its table, on an I/O error, and on
/// [corruption](crate#corruption).
pub struct Tables {
    pub(crate) layers: Arc<Layers>,
    /// Buffered changes of later batches are invisible.
    pub(crate) version: u64,
    /// Whether any failed read stops the node. A replica that applied a batch without that row would diverge.
    pub(crate) is_applying: bool,
}

/// Where the rows are between two flushes. Newer layers hide older ones.
#[derive(Clone)]
pub(crate) struct Layers {
    pub(crate) active: Arc<Buffer>,
    /// The buffer that is being flushed.
    pub(crate) frozen: Option<Arc<Buffer>>,
    pub(crate) stored: Stored,
    /// In name order, with the sessions.
    pub(crate) declared: Arc<[Table]>,
    pub(crate) health: Health,
}

impl Layers {
    /// Only what is stored.
    pub(crate) fn new(stored: Stored, declared: Arc<[Table]>, health: Health) -> Self {
        Self { active: Arc::default(), frozen: None, stored, declared, health }
    }

    /// The tables after the batch that ends at the index `version`.
    pub(crate) fn at(self: &Arc<Self>, version: u64) -> Tables {
        Tables { layers: self.clone(), version, is_applying: false }
    }
}

impl Tables {
    /// The value of `key`.
    pub fn get(&self, table: Table, key: impl AsRef<[u8]>) -> io::Result<Option<Slice>> {
        self.check_declared(table)?;
        let key = table.key(key.as_ref());
        match self.buffers().find_map(|buffer| buffer.get(&key, self.version)) {
            Some(value) => Ok(value),
            None => self.layers.stored.get(&key).inspect_err(|error| self.report(error)),
        }
    }

    /// All rows.
    pub fn iter(&self, table: Table) -> io::Result<Rows<'_>> {
        self.range::<&[u8]>(table, ..)
    }

    /// The rows whose keys are in `range`.
    pub fn range<K: AsRef<[u8]>>(&self, table: Table, range: impl RangeBounds<K>) -> io::Result<Rows<'_>> {
        self.check_declared(table)?;
        let span = table.span(range.start_bound().map(K::as_ref), range.end_bound().map(K::as_ref));
        let has_keys = match &span {
            (Bound::Included(start), Bound::Included(end)) => start <= end,
            (
                Bound::Included(start) | Bound::Excluded(start),
                Bound::Included(end) | Bound::Excluded(end),
            ) => start < end,
            _ => true,
        };
        Ok(Rows::new(self, has_keys.then_some(span), table.prefix_len()))
    }

    /// The rows whose keys begin with `prefix`.
    pub fn prefix(&self, table: Table, prefix: impl AsRef<[u8]>) -> io::Result<Rows<'_>> {
        self.check_declared(table)?;
        let span = fjall::util::prefix_to_range(&table.key(prefix.as_ref()));
        Ok(Rows::new(self, Some(span), table.prefix_len()))
    }

    pub(crate) fn check_declared(&self, table: Table) -> io::Result<()> {
        if self.layers.declared.contains(&table) {
            return Ok(());
        }
        Err(misuse(format!("Application::tables does not declare the table {:?}", table.name())))
    }

    /// The changes in `span` of each layer, newest first.
    pub(crate) fn layers(&self, span: &Span, direction: Direction) -> Vec<Layer<'_>> {
        let mut layers: Vec<Box<dyn Iterator<Item = _>>> = Vec::with_capacity(3);
        for buffer in self.buffers() {
            layers.push(Box::new(buffer.scan(span.clone(), self.version, direction).map(Ok)));
        }
        let stored = direction.walk(self.layers.stored.scan(span.clone()));
        layers.push(Box::new(
            stored.map(|row| {
                row.map(|(key, value)| (key, Some(value))).inspect_err(|error| self.report(error))
            }),
        ));
        layers.into_iter().map(Iterator::peekable).collect()
    }

    fn buffers(&self) -> impl Iterator<Item = &Arc<Buffer>> {
        std::iter::once(&self.layers.active).chain(&self.layers.frozen)
    }

    fn report(&self, error: &io::Error) {
        if self.is_applying || error.kind() == io::ErrorKind::InvalidData {
            self.layers.health.fail(error);
        }
    }
}

impl fmt::Debug for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tables").field("declared", &self.layers.declared).finish_non_exhaustive()
    }
}
