//! The session table of a state machine in memory.

use std::collections::HashMap;
use std::io;

use bytes::Bytes;
use openconsensus::unstable::SharedSessions;
use openconsensus::{ApplyBatch, EntryCodec, MessagePackCodec, SessionRow, Sessions, TypeConfig};

/// The rows, with responses in MessagePack.
#[derive(Debug)]
pub struct SessionRows<C: TypeConfig> {
    rows: HashMap<[u8; 24], Vec<u8>>,
    shared: Option<SharedSessions<C>>,
}

/// How a state machine keeps its sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Keeping {
    /// It shares the table with its node, as the snapshot store does.
    InMemory,
    /// It stores the rows of each batch, as a database does.
    Rows,
}

impl<C: TypeConfig> SessionRows<C>
where
    MessagePackCodec: EntryCodec<C>,
{
    /// An empty table.
    pub fn new(keeping: Keeping) -> Self {
        let shared = (keeping == Keeping::InMemory).then(SharedSessions::new::<MessagePackCodec>);
        Self { rows: HashMap::new(), shared }
    }

    /// Encodes a shared table, as each snapshot must.
    pub fn encode(&self) {
        std::hint::black_box(self.shared.as_ref().and_then(SharedSessions::copy).map(|table| table.rows()));
    }

    /// The result of [`sessions`](openconsensus::RaftStateMachine::sessions).
    ///
    /// # Errors
    ///
    /// If a row cannot be decoded.
    pub fn load(&self) -> io::Result<Sessions<C>> {
        let rows = self.rows.iter().map(|(key, row)| Ok((*key, Bytes::from(row.clone()))));
        let sessions = Sessions::load::<MessagePackCodec>(rows)?;
        Ok(match &self.shared {
            Some(shared) => shared.offer(sessions),
            None => sessions,
        })
    }

    /// Stores the changes of `batch`, whose commands had these `responses`.
    ///
    /// # Errors
    ///
    /// As for [`ApplyBatch::session_rows`].
    pub fn store(&mut self, batch: &ApplyBatch<C>, responses: &[C::Response]) -> io::Result<()> {
        if self.shared.as_ref().is_some_and(|shared| shared.record(batch, responses)) {
            return Ok(());
        }
        for SessionRow { key, value } in batch.session_rows::<MessagePackCodec>(responses)? {
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
        Ok(())
    }
}
