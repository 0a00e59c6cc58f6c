//! The contents of a snapshot file: the session rows and the state.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::mpsc::Sender;

use bytes::Bytes;
use openconsensus::Sessions;
use openconsensus_store_state::snapshot::content::{
    BYTES, SESSION_KEY, SESSIONS, STATE, TableReader, TableWriter,
};
use openconsensus_store_state::{Codec, SendConfig, unsupported};

use crate::deep::Deep;
use crate::encoding::Encoded;
use crate::state::State;

/// As [`STATE`], for the supplement. Only a state that needs one has this table.
const SUPPLEMENT: &str = "openconsensus.state.supplement";
const STATE_KEY: &str = "[u8;8]";
const STATE_VALUE: &str = "msgpack/1";
const PART_BYTES: usize = 64 << 10;

pub(crate) type SessionRows = BTreeMap<[u8; 24], Bytes>;

pub(crate) struct Contents<S> {
    pub(crate) state: Deep<S>,
    pub(crate) sessions: SessionRows,
}

impl<S: State> Default for Contents<S> {
    fn default() -> Self {
        Self { state: Deep::default(), sessions: SessionRows::new() }
    }
}

impl<S: State> Contents<S> {
    /// Fails without writing unless [`read`](Self::read) would return an equal state. `standby` may get that.
    pub(crate) fn write<C: SendConfig>(
        self,
        output: impl Write,
        is_wanted: &dyn Fn() -> bool,
        standby: Option<Sender<Deep<S>>>,
    ) -> io::Result<()> {
        let encoded = Encoded::verified::<S, C>(self.state, standby)?;
        let mut tables = TableWriter::new(output, is_wanted);
        tables.table(SESSIONS, SESSION_KEY, BYTES)?;
        for (key, value) in &self.sessions {
            tables.pair(key, value)?;
        }
        for (table, bytes) in [(STATE, encoded.bytes), (SUPPLEMENT, encoded.supplement)] {
            if !bytes.is_empty() {
                tables.table(table, STATE_KEY, STATE_VALUE)?;
            }
            for (number, part) in (0_u64..).zip(bytes.chunks(PART_BYTES)) {
                tables.pair(&number.to_be_bytes(), part)?;
            }
        }
        tables.finish()
    }

    /// Fails with `InvalidData` for a corrupt file, and with `Unsupported` for one of a newer or different
    /// program.
    pub(crate) fn read<C: SendConfig>(input: impl Read, codec: &Codec<C>) -> io::Result<Self> {
        let (mut sessions, mut encoded) = (SessionRows::new(), Encoded::default());
        let mut tables = TableReader::new(input)?;
        while let Some(table) = tables.next_table()? {
            match &*table.name {
                SESSIONS => {
                    table.check_types(SESSION_KEY, BYTES)?;
                    while let Some((key, value)) = tables.next_pair()? {
                        let key =
                            key.try_into().map_err(|_| unsupported("a session key is not 24 bytes long"))?;
                        sessions.insert(key, value.into());
                    }
                }
                name @ (STATE | SUPPLEMENT) => {
                    let bytes = if name == STATE { &mut encoded.bytes } else { &mut encoded.supplement };
                    table.check_types(STATE_KEY, STATE_VALUE)?;
                    while let Some((_, part)) = tables.next_pair()? {
                        bytes.extend_from_slice(&part);
                    }
                }
                _ => return Err(table.undeclared()),
            }
        }
        if encoded.bytes.is_empty() {
            return Err(unsupported("the snapshot was written by another kind of state machine"));
        }
        // One row has the schema version in use, which this program may lack.
        load_sessions(&sessions, codec)?;
        Ok(Self { state: encoded.decode::<S, C>()?, sessions })
    }
}

pub(crate) fn load_sessions<C: SendConfig>(rows: &SessionRows, codec: &Codec<C>) -> io::Result<Sessions<C>> {
    (codec.load_sessions)(&mut rows.iter().map(|(key, value)| Ok((*key, value.clone()))))
}
