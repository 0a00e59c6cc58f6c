//! The content of a snapshot: named tables of keys and values, in bytes.
//!
//! It is independent of any database's file format. A state machine rejects a table that it does not know, so
//! it never misreads the snapshot of another kind of store.

use std::io::{self, Read, Write};

use openconsensus::unstable::digesting_values;
use openconsensus::{Sessions, StateDigest, TypeConfig};

use crate::error::{BoxError, invalid_data, misuse, unsupported};

const END: u8 = 0;
const TABLE: u8 = 1;
const PAIR: u8 = 2;

/// How many pairs are written between two checks for cancellation.
const PAIRS_PER_CHECK: u64 = 1024;

/// The buffer of a longer key or value grows with the data read, so that a corrupt length cannot exhaust
/// memory.
const RESERVED_BYTES_MAX: usize = 1 << 20;

/// The table of the rows of [`ApplyBatch::session_rows`](openconsensus::ApplyBatch::session_rows).
pub const SESSIONS: &str = "openconsensus.sessions";
/// The table that holds the encoded state of the snapshot store, in numbered parts.
pub const STATE: &str = "openconsensus.state";
/// The key type of [`SESSIONS`].
pub const SESSION_KEY: &str = "[u8;24]";
/// The type of a key or value that is plain bytes, such as the values of [`SESSIONS`].
pub const BYTES: &str = "&[u8]";

/// Writes tables in name order, and their pairs in key order.
pub struct TableWriter<'a, W> {
    output: W,
    is_wanted: &'a dyn Fn() -> bool,
    pairs: u64,
}

impl<'a, W: Write> TableWriter<'a, W> {
    /// Writes to `output`, and fails soon after `is_wanted` returns false.
    pub fn new(output: W, is_wanted: &'a dyn Fn() -> bool) -> Self {
        Self { output, is_wanted, pairs: 0 }
    }

    /// Begins a table.
    pub fn table(&mut self, name: &str, key_type: &str, value_type: &str) -> io::Result<()> {
        self.output.write_all(&[TABLE])?;
        [name, key_type, value_type].iter().try_for_each(|text| self.put(text.as_bytes()))
    }

    /// Adds a pair to the current table.
    pub fn pair(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if self.pairs.is_multiple_of(PAIRS_PER_CHECK) && !(self.is_wanted)() {
            return Err(io::Error::other("the snapshot was cancelled"));
        }
        self.pairs += 1;
        self.output.write_all(&[PAIR])?;
        self.put(key)?;
        self.put(value)
    }

    /// Ends the content.
    pub fn finish(mut self) -> io::Result<()> {
        self.output.write_all(&[END])
    }

    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        let len = u32::try_from(bytes.len())
            .map_err(|_| misuse("a key or value of 4 GiB does not fit into a snapshot"))?;
        self.output.write_all(&len.to_le_bytes())?;
        self.output.write_all(bytes)
    }
}

/// Decodes the value of a row of a table, and returns the `StateDigest::of` that.
///
/// A store otherwise digests bytes, which differ for equal values if they hold a `HashMap`, or if two builds
/// have written them. With such a function, the replicas are also
/// [compared](openconsensus::guide::failures#comparing-replicas) by default. It runs on another thread than
/// `apply`, and an error fails only that comparison.
pub type RowDigest = fn(table: &str, value: &[u8]) -> Result<StateDigest, BoxError>;

/// Tells the node, by way of its `sessions`, whether the store digests values.
#[doc(hidden)]
pub fn with_row_digest<C: TypeConfig>(sessions: Sessions<C>, row_digest: Option<RowDigest>) -> Sessions<C> {
    if row_digest.is_some() { digesting_values(sessions) } else { sessions }
}

/// Computes the digest of a state's tables. Stores with equal rows get equal digests, whatever empty tables
/// they declare.
pub struct TableDigest<'a> {
    digest: StateDigest,
    is_wanted: &'a dyn Fn() -> bool,
    pairs: u64,
    row_digest: Option<RowDigest>,
}

impl<'a> TableDigest<'a> {
    /// The digest of no rows. It fails soon after `is_wanted` returns false.
    pub fn new(is_wanted: &'a dyn Fn() -> bool) -> Self {
        Self { digest: StateDigest::default(), is_wanted, pairs: 0, row_digest: None }
    }

    /// Like [`new`](Self::new), but with a `row_digest` it is a digest of values, even if there are no rows.
    ///
    /// # Errors
    ///
    /// `is_wanted` returns false.
    pub fn decoding(row_digest: Option<RowDigest>, is_wanted: &'a dyn Fn() -> bool) -> io::Result<Self> {
        let digest =
            row_digest.map(|_| StateDigest::of_while(&(), is_wanted)).transpose()?.unwrap_or_default();
        Ok(Self { digest, row_digest, ..Self::new(is_wanted) })
    }

    /// Adds a pair of any table. Omits [`SESSIONS`], because equal responses can have different encodings.
    pub fn pair(&mut self, table: &str, key: &[u8], value: &[u8]) -> io::Result<()> {
        if self.pairs.is_multiple_of(PAIRS_PER_CHECK) && !(self.is_wanted)() {
            return Err(io::Error::other("the digest was cancelled"));
        }
        self.pairs += 1;
        match self.row_digest {
            _ if table == SESSIONS => {}
            Some(of) => self.digest.add_decoded_row(table, key, &of(table, value).map_err(io::Error::other)?),
            None => self.digest.add_row(&[table.as_bytes(), key, value]),
        }
        Ok(())
    }

    /// The digest of all pairs.
    pub fn finish(self) -> StateDigest {
        self.digest
    }
}

/// The name and types of a table in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableHead {
    /// The name of the table.
    pub name: String,
    /// The names of its key type and value type.
    pub types: (String, String),
}

impl TableHead {
    /// The error for a table that the application does not declare.
    pub fn undeclared(&self) -> io::Error {
        if self.name == STATE {
            return unsupported(
                "the snapshot is from the snapshot store, and this node has another store; convert the other nodes, \
                 and then start this one again. A backup needs the program that wrote it",
            );
        }
        unsupported(format!(
            "the snapshot has rows in a table {:?} that this application does not declare; use the program \
             version that wrote it",
            self.name
        ))
    }

    /// Fails with `Unsupported` unless the table has these types.
    pub fn check_types(&self, key_type: &str, value_type: &str) -> io::Result<()> {
        let Self { name, types: (key, value) } = self;
        if key == key_type && value == value_type {
            return Ok(());
        }
        Err(unsupported(format!(
            "the snapshot has {name}<{key}, {value}>, but this application declares {name}<{key_type}, {value_type}>; use the \
             program version that wrote it"
        )))
    }
}

/// Reads what a [`TableWriter`] wrote.
pub struct TableReader<R> {
    input: R,
    /// The kind of the next record.
    tag: u8,
}

impl<R: Read> TableReader<R> {
    /// Reads from the start of the content.
    pub fn new(mut input: R) -> io::Result<Self> {
        Ok(Self { tag: take_tag(&mut input)?, input })
    }

    /// The next table that has pairs. The caller must have read all pairs of the previous one. `None` means
    /// that the whole snapshot has passed its checksums.
    pub fn next_table(&mut self) -> io::Result<Option<TableHead>> {
        while self.tag == TABLE {
            let mut text =
                || String::from_utf8(take(&mut self.input)?).map_err(|error| invalid_data(error.to_string()));
            let head = TableHead { name: text()?, types: (text()?, text()?) };
            self.tag = take_tag(&mut self.input)?;
            if self.tag == PAIR {
                return Ok(Some(head));
            }
        }
        if self.tag != END {
            return Err(invalid_data(format!("the snapshot has a record with the unknown tag {}", self.tag)));
        }
        // This read consumes the trailer, and so verifies the checksum of the whole file.
        if self.input.read(&mut [0])? != 0 {
            return Err(invalid_data("the snapshot continues after its last table"));
        }
        Ok(None)
    }

    /// The next key and value of the current table.
    pub fn next_pair(&mut self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        if self.tag != PAIR {
            return Ok(None);
        }
        let pair = (take(&mut self.input)?, take(&mut self.input)?);
        self.tag = take_tag(&mut self.input)?;
        Ok(Some(pair))
    }
}

fn take_tag(input: &mut impl Read) -> io::Result<u8> {
    let mut tag = [0];
    read_exact(input, &mut tag)?;
    Ok(tag[0])
}

fn take(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut len = [0; 4];
    read_exact(input, &mut len)?;
    let len = u32::from_le_bytes(len);
    let mut bytes = Vec::with_capacity(RESERVED_BYTES_MAX.min(len as usize));
    if input.take(len.into()).read_to_end(&mut bytes)? < len as usize {
        return Err(invalid_data("the snapshot ends within a record"));
    }
    Ok(bytes)
}

fn read_exact(input: &mut impl Read, bytes: &mut [u8]) -> io::Result<()> {
    input.read_exact(bytes).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => invalid_data("the snapshot ends within a record"),
        _ => error,
    })
}
