//! Splits a text into records with `csv`, and adds what that omits: each record's text, its line and a limit.

use std::io::{self, Read};

use csv::{ByteRecord, Terminator};

/// The default limit of a line. It fits any pair of 5 MiB, because JSON writes a byte as at most six.
pub const LINE_BYTES_MAX: usize = 32 << 20;

/// `csv` needs up to 50 bytes for each cell. A line with a few more tabs may still pass.
pub(super) const TABS_MAX: usize = 1_000_000;

const BUFFER_BYTES: usize = 32 << 10;

/// The most CRs that belong to a line end. Python writes two on Windows, unless it is told otherwise.
const CRS_MAX: usize = 2;

/// One line, or several if a quoted cell spans them.
pub(super) struct Record<'a> {
    /// The number of its first line, from 1.
    pub(super) line: u64,
    /// Its bytes as written, without the line end. If they exceed the limit, they may be only its start.
    pub(super) text: &'a [u8],
    /// What the tabs separate. There is at least one cell.
    pub(super) cells: &'a ByteRecord,
    /// Whether it was cut at [`TABS_MAX`].
    pub(super) has_too_many_tabs: bool,
}

/// The records of a text whose lines end with LF or CRLF. Any other CR is data.
pub(super) struct Records<R> {
    reader: csv::Reader<Retained<R>>,
    cells: ByteRecord,
    removes_quotes: bool,
    /// The line in which the previous record ended.
    last_line: u64,
}

impl<R: Read> Records<R> {
    pub(super) fn new(input: R, removes_quotes: bool, bytes_max: usize) -> Self {
        let retained = Retained {
            input,
            bytes_max,
            bytes: Vec::new(),
            offset: 0,
            start: 0,
            line: 1,
            tabs: 0,
            searched: 0,
        };
        let reader = csv::ReaderBuilder::new()
            .delimiter(b'\t')
            .terminator(Terminator::Any(b'\n'))
            .quoting(removes_quotes)
            .has_headers(false)
            .flexible(true)
            .buffer_capacity(BUFFER_BYTES)
            .from_reader(retained);
        Self { reader, cells: ByteRecord::new(), removes_quotes, last_line: 0 }
    }

    /// The next record, or the line that cannot be read.
    pub(super) fn read(&mut self) -> Result<Option<Record<'_>>, (u64, csv::Error)> {
        let (line, range, tabs) = loop {
            let read = self.reader.read_byte_record(&mut self.cells);
            let end = self.reader.position().byte();
            let retained = self.reader.get_mut();
            let tabs = std::mem::take(&mut retained.tabs);
            retained.searched = 0;
            retained.skip_line_ends();
            let (line, start) = (retained.line, retained.start);
            if !read.map_err(|error| (line, error))? {
                return Ok(None);
            }
            let text = &retained.bytes[start..(end - retained.offset) as usize];
            let text = text.strip_suffix(b"\n").unwrap_or(text);
            let (length, crs) =
                (text.len(), text.iter().rev().take(CRS_MAX).take_while(|it| **it == b'\r').count());
            if self.removes_quotes {
                retained.count_lines(length);
            } else {
                retained.start += length;
            }
            if 0 < crs {
                let last = self.cells.len() - 1;
                let kept = self.cells[last][..self.cells[last].len().saturating_sub(crs)].to_vec();
                self.cells.truncate(last);
                self.cells.push_field(&kept);
            }
            // Otherwise this is the rest of a line that was cut at a limit.
            if std::mem::replace(&mut self.last_line, retained.line) < line {
                break (line, start..start + length - crs, tabs);
            }
        };
        Ok(Some(Record {
            line,
            text: &self.reader.get_ref().bytes[range],
            cells: &self.cells,
            has_too_many_tabs: TABS_MAX < tabs,
        }))
    }
}

/// An input that keeps the bytes of the record which `csv` is reading.
struct Retained<R> {
    input: R,
    bytes_max: usize,
    bytes: Vec<u8>,
    /// The position of `bytes` in the input.
    offset: u64,
    /// Where in `bytes` the record starts, and in which line.
    start: usize,
    line: u64,
    /// The tabs in the first `searched` bytes of the record.
    tabs: usize,
    searched: usize,
}

impl<R> Retained<R> {
    fn skip_line_ends(&mut self) {
        self.count_lines(self.bytes[self.start..].iter().take_while(|byte| **byte == b'\n').count());
    }

    /// Advances by `length` bytes. The positions of `csv` precede the empty lines that it skips.
    fn count_lines(&mut self, length: usize) {
        self.line += self.bytes[self.start..][..length].iter().filter(|byte| **byte == b'\n').count() as u64;
        self.start += length;
    }
}

impl<R: Read> Read for Retained<R> {
    /// `csv` calls this only when it has consumed all earlier bytes.
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.skip_line_ends();
        self.bytes.drain(..self.start);
        self.offset += std::mem::take(&mut self.start) as u64;
        let new = &self.bytes[std::mem::replace(&mut self.searched, self.bytes.len())..];
        // Searching is faster than counting.
        if new.contains(&b'\t') {
            self.tabs += new.iter().filter(|byte| **byte == b'\t').count();
        }
        if self.bytes_max.saturating_add(CRS_MAX) < self.bytes.len() || TABS_MAX < self.tabs {
            // The line may be endless. This ends the record, and unlike an error it lets `csv` continue.
            return Ok(0);
        }
        self.input.read(out).inspect(|length| self.bytes.extend_from_slice(&out[..*length]))
    }
}
