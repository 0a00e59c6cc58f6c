//! `Pairs`: decodes an input, and reads a pair from each line that is neither blank nor a header.

use std::io::{self, Cursor, Read};

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;

use super::batches::Reading;
use super::dialect::{Problem, Quotes, is_text};
use super::records::{Record, Records, TABS_MAX};
use crate::format::{BYTE_ORDER_MARK, Format, Keys, Pair, is_header, parse_json, printable};

/// Yields each pair or problem with the number of its line.
pub(super) struct Pairs<'a> {
    records: Records<Box<dyn Read + 'a>>,
    parser: Parser,
}

struct Parser {
    reading: Reading,
    /// The input's encoding, unless that is UTF-8.
    encoding: Option<&'static Encoding>,
    /// The lines that `--header-lines` has skipped.
    headers: Vec<Vec<u8>>,
    /// Whether all lines so far were blank or headers.
    is_first: bool,
}

impl<'a> Pairs<'a> {
    pub(super) fn new(mut input: impl Read + 'a, reading: Reading) -> io::Result<Self> {
        let mut start = Vec::new();
        input.by_ref().take(3).read_to_end(&mut start)?;
        let declared = Encoding::for_bom(&start).map(|(encoding, _)| encoding).or(reading.dialect.encoding);
        let encoding = declared.filter(|encoding| *encoding != UTF_8);
        let text = DecodeReaderBytesBuilder::new()
            .encoding(encoding)
            .utf8_passthru(true)
            .strip_bom(true)
            .build(Cursor::new(start).chain(input));
        let removes_quotes = reading.format == Format::Tsv && reading.dialect.quotes == Some(Quotes::Remove);
        Ok(Self {
            records: Records::new(Box::new(text), removes_quotes, reading.line_bytes),
            parser: Parser { reading, encoding, headers: Vec::new(), is_first: true },
        })
    }
}

impl Iterator for Pairs<'_> {
    type Item = (u64, Result<Pair, Problem>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let record = match self.records.read() {
                Ok(record) => record?,
                Err((line, error)) => return Some((line, Err(Problem::Unreadable(error.to_string())))),
            };
            if let Some(parsed) = self.parser.parse(&record).transpose() {
                self.parser.is_first = false;
                return Some((record.line, parsed));
            }
        }
    }
}

impl Parser {
    fn parse(&mut self, record: &Record<'_>) -> Result<Option<Pair>, Problem> {
        self.check_text(record)?;
        let Reading { format, dialect, keys, .. } = self.reading;
        // Each of several concatenated files may have a mark.
        let text = record.text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(record.text);
        if record.line <= dialect.header_lines.map_or(0, u64::from) {
            if record.cells.get(1).is_some_and(|second| is_header(second, &record.cells[0])) {
                return Err(Problem::Unreadable("the header has the value first: swap the columns".into()));
            }
            self.headers.push(text.to_vec());
        }
        // A spreadsheet saves an empty row as a tab. An export can have the empty key only in its first line.
        let may_be_empty_key = keys == Keys::Bytes && record.line == 1;
        let is_empty_row = record.cells.as_slice().is_empty() && !may_be_empty_key;
        if is_empty_row || self.headers.iter().any(|header| header == text) {
            return Ok(None);
        }
        let parsed = match format {
            Format::Tsv => dialect.parse(record, self.is_first),
            Format::Jsonl => parse_json(text).map_err(Problem::Malformed),
        };
        match parsed.and_then(|pair| keys.check(&pair.0).map(|()| pair).map_err(Problem::Malformed)) {
            Err(Problem::Malformed(_)) if text.trim_ascii().is_empty() => Ok(None),
            // The reason may quote the line.
            Err(Problem::Malformed(reason)) => Err(Problem::Malformed(printable(&format!("{reason:.300}")))),
            parsed => parsed.map(Some),
        }
    }

    fn check_text(&self, record: &Record<'_>) -> Result<(), Problem> {
        let bytes_max = self.reading.line_bytes;
        if bytes_max < record.text.len() {
            return Err(Problem::Malformed(format!(
                "the line is longer than {bytes_max} bytes; --line-bytes sets the limit"
            )));
        }
        if record.has_too_many_tabs {
            return Err(Problem::Malformed(format!(
                "the line has more than {TABS_MAX} tabs: use JSON lines"
            )));
        }
        // Some later lines of such an input would pass for pairs.
        if self.is_first && !is_text(&record.cells[0]) {
            return Err(Problem::Unreadable(format!(
                "the input is not {} text: pass its --encoding, such as windows-1252 or utf-16le. If it is \
                 compressed, a workbook or UTF-32, save it as UTF-8 text",
                self.encoding.unwrap_or(UTF_8).name()
            )));
        }
        // The decoder replaces what it cannot decode.
        if let Some(encoding) = self.encoding
            && String::from_utf8_lossy(record.text).contains(char::REPLACEMENT_CHARACTER)
        {
            return Err(Problem::Malformed(format!(
                "the line is not valid {}, or has the character U+FFFD: convert the input to UTF-8",
                encoding.name()
            )));
        }
        // Only the last cell of a tab-separated line can have a CR as data.
        let cells_without_cr = record.cells.len() - usize::from(self.reading.format == Format::Tsv);
        if record.text.contains(&b'\r')
            && record.cells.iter().take(cells_without_cr).any(|it| it.contains(&b'\r'))
        {
            return Err(Problem::Malformed(
                "the line has a CR, but only LF or CRLF ends a line: convert the line ends, or write it as \\r".into(),
            ));
        }
        Ok(())
    }
}
