//! `Dialect`: the flags that say how an input was written, and what a tab-separated line then means.

use encoding_rs::Encoding;

use super::records::Record;
use crate::format::{BYTE_ORDER_MARK, EXPORT_MARK, Pair, names_columns, unescape};

/// What the user has said about the input. A line that needs one of these flags is an error without it.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct Dialect {
    /// In tab-separated lines, take backslashes as they are, and everything after the first tab as the value
    #[arg(long)]
    pub raw: bool,
    /// In tab-separated lines, read backslashes as escapes, as in the output of `scan`
    #[arg(long, conflicts_with = "raw")]
    pub escaped: bool,
    /// What to do with the double quotes around a tab-separated field
    #[arg(long)]
    pub quotes: Option<Quotes>,
    /// Skip the first N lines, and any line that repeats one of them. With 0, every line is data
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..=100))]
    pub header_lines: Option<u8>,
    /// The encoding of an input without a byte-order mark, such as windows-1252. Default: UTF-8
    #[arg(long, value_parser = encoding)]
    pub encoding: Option<&'static Encoding>,
    /// Store tab-separated values that are not text byte for byte
    #[arg(long, conflicts_with = "encoding")]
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

/// Why a line gives no pair.
#[derive(Debug)]
pub(super) enum Problem {
    /// The line is wrong.
    Malformed(String),
    /// The line has several readings, and a flag decides.
    Ambiguous(&'static str),
    /// Neither this line nor a later one can be read.
    Unreadable(String),
}

impl Dialect {
    /// Reads a tab-separated record. `is_first` means that only blank lines and headers precede it.
    pub(super) fn parse(self, record: &Record<'_>, is_first: bool) -> Result<Pair, Problem> {
        self.check_bytes(record)?;
        self.check_quotes(record)?;
        let cells = record.cells;
        let (key, Some(value)) = (&cells[0], cells.get(1)) else { return Err(no_tab(record.text, is_first)) };
        let unescaped = || Ok::<_, String>((unescape(key)?, unescape(value)?));
        if cells.len() == 3 && &cells[2] == EXPORT_MARK.as_bytes() {
            return unescaped().map_err(Problem::Malformed);
        }
        self.check_header(key, value, is_first)?;
        if self.raw {
            Ok((key.to_vec(), Vec::from_iter(cells.iter().skip(1)).join(&b'\t')))
        } else if 2 < cells.len() {
            let reason = "there is more than one tab: keep two columns, or pass --raw if the value has tabs";
            Err(Problem::Malformed(reason.into()))
        } else if self.escaped {
            unescaped().map_err(Problem::Malformed)
        } else if record.text.contains(&b'\\') {
            Err(Problem::Ambiguous(
                "a backslash may be data or begin an escape: pass --raw to store it as it is, or --escaped for \
                 the output of scan or an older export",
            ))
        } else {
            Ok((key.to_vec(), value.to_vec()))
        }
    }

    fn check_bytes(self, record: &Record<'_>) -> Result<(), Problem> {
        if record.text.starts_with(BYTE_ORDER_MARK) {
            // Either files were concatenated, or the mark belongs to the key.
            Err(Problem::Malformed(
                r"the key starts with a byte-order mark: remove it, or write \xef\xbb\xbf and pass --escaped"
                    .into(),
            ))
        } else if is_text(record.text) {
            Ok(())
        } else if !is_text(&record.cells[0]) {
            Err(Problem::Ambiguous(
                "the key is not UTF-8 text: pass the input's --encoding, such as windows-1252",
            ))
        } else if self.binary {
            Ok(())
        } else {
            Err(Problem::Ambiguous(
                "the value is not UTF-8 text: pass the input's --encoding, such as windows-1252, or --binary to \
                 store its bytes",
            ))
        }
    }

    fn check_quotes(self, record: &Record<'_>) -> Result<(), Problem> {
        match self.quotes {
            None if record.cells.iter().any(|cell| cell.starts_with(b"\"")) => Err(Problem::Ambiguous(
                "a field starts with a quote: pass --quotes remove if a spreadsheet has added it, or --quotes \
                 keep if it is data",
            )),
            Some(Quotes::Remove) if !is_written_as_read(record) => Err(Problem::Ambiguous(
                "a field starts with a quote, but is not a quoted cell: pass --quotes keep if quotes are data",
            )),
            None | Some(Quotes::Keep | Quotes::Remove) => Ok(()),
        }
    }

    fn check_header(self, key: &[u8], value: &[u8], is_first: bool) -> Result<(), Problem> {
        if self.header_lines != Some(0) && names_columns(key, value) {
            Err(Problem::Ambiguous(
                "the line may be a header: pass --header-lines N to skip the first N lines and their repetitions, \
                 or --header-lines 0 if it is data",
            ))
        } else if self.header_lines.is_none() && is_first && value.is_empty() {
            Err(Problem::Ambiguous(
                "the first line has no value, and may be a title: pass --header-lines N to skip the first N \
                 lines, or --header-lines 0 if it is data",
            ))
        } else {
            Ok(())
        }
    }
}

/// Whether `bytes` are UTF-8 without a NUL. UTF-16 that is read as UTF-8 has one beside each ASCII character.
pub(super) fn is_text(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).is_ok() && !bytes.contains(&0)
}

/// Whether the cells give the text again. `csv` also accepts a quote that is not closed, or is closed within
/// its cell.
fn is_written_as_read(record: &Record<'_>) -> bool {
    let rest = record.cells.iter().try_fold(record.text, |text, cell| {
        let rest = match text.strip_prefix(b"\"") {
            Some(quoted) => {
                let doubled = Vec::from_iter(cell.split(|byte| *byte == b'"')).join(&b"\"\""[..]);
                quoted.strip_prefix(&doubled[..])?.strip_prefix(b"\"")?
            }
            None => text.strip_prefix(cell)?,
        };
        Some(rest.strip_prefix(b"\t").unwrap_or(rest))
    });
    rest.is_some()
}

fn no_tab(line: &[u8], is_first: bool) -> Problem {
    let format = if line.starts_with(b"{") {
        "; for JSON lines, pass --format jsonl"
    } else if line.iter().any(|byte| b",;".contains(byte)) {
        "; if this is CSV, save it as tab-separated text"
    } else {
        ""
    };
    let title = if is_first { "; to skip a title, pass --header-lines N" } else { "" };
    Problem::Malformed(format!("there is no tab between key and value{format}{title}"))
}

fn encoding(label: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label_no_replacement(label.as_bytes()).ok_or(
        "not an encoding of the WHATWG standard, such as utf-16le, windows-1252, macintosh or shift_jis",
    )
}
