//! The session table of a state machine in memory.

use std::collections::HashMap;
use std::io;

use bytes::Bytes;
use openconsensus::{ApplyBatch, EntryCodec, MessagePackCodec, SessionRow, Sessions, TypeConfig};

/// The rows, with responses in MessagePack.
#[derive(Debug, Default)]
pub struct SessionRows(HashMap<[u8; 24], Vec<u8>>);

impl SessionRows {
    /// The result of [`sessions`](openconsensus::RaftStateMachine::sessions).
    ///
    /// # Errors
    ///
    /// If a row cannot be decoded.
    pub fn load<C: TypeConfig>(&self) -> io::Result<Sessions<C>>
    where
        MessagePackCodec: EntryCodec<C>,
    {
        Sessions::load::<MessagePackCodec>(
            self.0.iter().map(|(key, row)| Ok((*key, Bytes::from(row.clone())))),
        )
    }

    /// Stores the changes of `batch`, whose commands had these `responses`.
    ///
    /// # Errors
    ///
    /// As for [`ApplyBatch::session_rows`].
    pub fn store<C: TypeConfig>(&mut self, batch: &ApplyBatch<C>, responses: &[C::Response]) -> io::Result<()>
    where
        MessagePackCodec: EntryCodec<C>,
    {
        for SessionRow { key, value } in batch.session_rows::<MessagePackCodec>(responses)? {
            match value {
                Some(value) => self.0.insert(key, value),
                None => self.0.remove(&key),
            };
        }
        Ok(())
    }
}
