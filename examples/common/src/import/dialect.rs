//! `Dialect`: the flags that decide what an ambiguous tab-separated line means.

use std::borrow::Cow;

use crate::ambiguity::{Quoting, has_windows_path};
use crate::format::{Backslashes, unescape};

/// What the user has said about tab-separated input. By default, a line that needs one of these flags is an error.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Dialect {
    /// In tab-separated lines, take backslashes as they are, and everything after the first tab as the value
    #[arg(long)]
    pub raw: bool,
    /// In tab-separated lines, read backslashes as escapes, even in what looks like a Windows file or path
    #[arg(long, conflicts_with = "raw")]
    pub escaped: bool,
    /// What to do with the double quotes around a tab-separated field
    #[arg(long)]
    pub quotes: Option<Quotes>,
    /// Store tab-separated values that are not UTF-8 byte for byte
    #[arg(long)]
    pub binary: bool,
}

/// What the double quotes around a field mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Quotes {
    /// They are data.
    Keep,
    /// A spreadsheet has added them, and has doubled the quotes within.
    Remove,
}

impl Dialect {
    pub(super) fn backslashes(self) -> Backslashes {
        if self.raw { Backslashes::Literal } else { Backslashes::Escape }
    }

    /// The line without a spreadsheet's quotes, or why it is ambiguous. `has_crlf` is about the input so far.
    pub(super) fn resolve(self, line: &[u8], has_crlf: bool) -> Result<Cow<'_, [u8]>, &'static str> {
        let Some(tab) = line.iter().position(|byte| *byte == b'\t') else { return Ok(line.into()) };
        let (key, value) = (self.unquote(&line[..tab])?, self.unquote(&line[tab + 1..])?);
        // An export has neither CRLF nor quoted cells.
        let is_foreign = has_crlf || self.quotes == Some(Quotes::Remove);
        let is_doubtful = |field: &[u8]| {
            field.contains(&b'\\') && (is_foreign || has_windows_path(field) || unescape(field).is_err())
        };
        if !self.raw && !self.escaped && (is_doubtful(&line[..tab]) || is_doubtful(&line[tab + 1..])) {
            return Err(
                r"a backslash may be data, as in C:\temp, or begin an escape, as in \t: pass --raw for data, or --escaped",
            );
        }
        if !self.binary && str::from_utf8(&value).is_err() {
            return Err(
                "the value is not UTF-8: convert the input to UTF-8, or pass --binary to store its bytes",
            );
        }
        Ok(match (key, value) {
            (Cow::Borrowed(_), Cow::Borrowed(_)) => line.into(),
            (key, value) => [key, value].join(&b'\t').into(),
        })
    }

    fn unquote(self, field: &[u8]) -> Result<Cow<'_, [u8]>, &'static str> {
        match (Quoting::of(field), self.quotes) {
            (Quoting::None, _) | (_, Some(Quotes::Keep)) => Ok(field.into()),
            (Quoting::Closed(cell), Some(Quotes::Remove)) if self.raw => Ok(cell.into()),
            (Quoting::Closed(cell), Some(Quotes::Remove)) => {
                Ok(Vec::from_iter(cell.split(|byte| *byte == b'\t')).join(&br"\t"[..]).into())
            }
            (Quoting::Closed(_), None) => Err(
                "a field is in quotes: pass --quotes remove if a spreadsheet has added them, or --quotes keep if they are data",
            ),
            (Quoting::Open, None | Some(Quotes::Remove)) => Err(
                "a field has no closing quote: use JSON lines for a cell of several lines, or pass --quotes keep if the quote is data",
            ),
        }
    }
}
