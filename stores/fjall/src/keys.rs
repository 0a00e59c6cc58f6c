//! Maps the keys of all tables to one ordered key space, so that one flush covers them all.

use std::io;
use std::ops::Bound;

use fjall::Slice;
use openconsensus_store_state::misuse;
use openconsensus_store_state::snapshot::content;

/// The longest key.
pub const KEY_BYTES_MAX: usize = 65_000;
/// The longest value.
pub const VALUE_BYTES_MAX: usize = 1 << 30;

const NAME_BYTES_MAX: usize = 255;
const RESERVED: &str = "openconsensus.";

/// The key of the applied state. It sorts before all tables.
pub(crate) const APPLIED: &[u8] = b"\0applied_state";
pub(crate) const SESSIONS: Table = Table { name: content::SESSIONS };

/// A range of stored keys.
pub(crate) type Span = (Bound<Slice>, Bound<Slice>);

/// The name of an ordered map from bytes to bytes. Keys sort bytewise, so encode numbers as big-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Table {
    name: &'static str,
}

impl Table {
    /// Names a table.
    ///
    /// # Panics
    ///
    /// If the name is empty, exceeds 255 bytes, contains a control character, or has the reserved prefix
    /// `openconsensus.`. In a constant, that is a compile error.
    pub const fn new(name: &'static str) -> Self {
        let (bytes, reserved) = (name.as_bytes(), RESERVED.as_bytes());
        assert!(!bytes.is_empty() && bytes.len() <= NAME_BYTES_MAX, "a table name has 1 to 255 bytes");
        let (mut at, mut is_reserved) = (0, reserved.len() <= bytes.len());
        while at < bytes.len() {
            assert!(!bytes[at].is_ascii_control(), "a table name has no control characters");
            is_reserved &= reserved.len() <= at || bytes[at] == reserved[at];
            at += 1;
        }
        assert!(!is_reserved, "table names that begin with \"openconsensus.\" are reserved");
        Self { name }
    }

    /// The name.
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// The length of what precedes an application's key in a stored key.
    pub(crate) fn prefix_len(self) -> usize {
        self.name.len() + 1
    }

    /// The stored key of `key`. fjall panics on long keys, so it is cut to one byte more than any row's,
    /// which keeps its order.
    pub(crate) fn key(self, key: &[u8]) -> Slice {
        [self.name.as_bytes(), &[0], &key[..key.len().min(KEY_BYTES_MAX + 1)]].concat().into()
    }

    /// The stored keys between two of the application's.
    pub(crate) fn span(self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> Span {
        let or = |bound: Bound<&[u8]>, edge: &dyn Fn() -> Bound<Slice>| match bound {
            Bound::Unbounded => edge(),
            bound => bound.map(|key| self.key(key)),
        };
        (
            or(start, &|| Bound::Included(self.key(&[]))),
            or(end, &|| Bound::Excluded(after(self.name.as_bytes()))),
        )
    }

    pub(crate) fn check_row(self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if key.len() <= KEY_BYTES_MAX && value.len() <= VALUE_BYTES_MAX {
            return Ok(());
        }
        Err(misuse(format!(
            "table {:?}: a key of {} bytes with a value of {} exceeds the limits of {KEY_BYTES_MAX} and {VALUE_BYTES_MAX}",
            self.name,
            key.len(),
            value.len()
        )))
    }
}

/// The least stored key after all those of the table `name`.
pub(crate) fn after(name: &[u8]) -> Slice {
    [name, &[1]].concat().into()
}

/// The name of the table that a stored key belongs to.
pub(crate) fn table_of(key: &[u8]) -> &[u8] {
    key.split(|byte| *byte == 0).next().unwrap_or_default()
}
