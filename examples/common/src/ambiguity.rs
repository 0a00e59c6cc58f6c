//! Recognises tab-separated fields that another program has probably written with another meaning.
//!
//! An import rejects them until a flag decides, and an export writes none.

/// How a spreadsheet reads the quotes of a field.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Quoting {
    /// They are data.
    None,
    /// They enclose this cell.
    Closed(Vec<u8>),
    /// The cell continues after the field.
    Open,
}

impl Quoting {
    pub(crate) fn of(field: &[u8]) -> Self {
        let Some(mut rest) = field.strip_prefix(b"\"") else { return Self::None };
        let mut cell = Vec::new();
        loop {
            match rest {
                [] => return Self::Open,
                [b'"'] => return Self::Closed(cell),
                [b'"', byte @ b'"', tail @ ..] | [byte @ (..b'"' | b'#'..), tail @ ..] => {
                    cell.push(*byte);
                    rest = tail;
                }
                [b'"', ..] => return Self::None,
            }
        }
    }
}

/// Whether the field has an escape where a Windows path has a separator, as in `C:\temp`, `..\new` or `\\server\temp`.
pub(crate) fn has_windows_path(field: &[u8]) -> bool {
    let is_separator = |rest: &[u8]| matches!(rest, [b'\\', next, ..] if *next != b'\\');
    let is_drive = |at: usize| {
        matches!(&field[at..], [letter, b':', rest @ ..] if letter.is_ascii_alphabetic() && is_separator(rest))
            && field[..at].last().is_none_or(|before| !before.is_ascii_alphanumeric())
    };
    let starts_with_path = match field {
        [b'.', b'.', rest @ ..] | [b'.', rest @ ..] => is_separator(rest),
        [b'\\', b'\\', first, rest @ ..] if first.is_ascii_alphanumeric() => {
            rest.iter().position(|byte| *byte == b'\\').is_some_and(|at| is_separator(&rest[at..]))
        }
        _ => false,
    };
    starts_with_path || field.contains(&b'\\') && (0..field.len()).any(is_drive)
}
