//! Splits a stream into lines, buffering at most one line of bounded length.

use std::io::{self, BufRead, Read};

use crate::format::BARE_CARRIAGE_RETURN;

/// The default limit of a line. It fits any pair of 5 MiB, because JSON writes a byte as at most six.
pub const LINE_BYTES_MAX: usize = 32 << 20;

/// One line of a file.
#[derive(Debug, PartialEq, Eq)]
pub struct Line {
    /// Its number; the first is 1.
    pub number: u64,
    /// Its bytes without the line ending, or why it could not be read.
    pub text: Result<Vec<u8>, String>,
    /// The bytes read since the previous line was returned.
    pub bytes: u64,
}

/// The lines of a stream. A line ends with LF or CRLF, or at the end of the stream.
#[derive(Debug)]
pub struct Lines<R> {
    reader: R,
    number: u64,
    bytes_max: usize,
    /// Whether the rest of an overlong line is still to be skipped. It may be endless, so the error is returned first.
    is_within_line: bool,
    /// Whether any line so far has ended with CRLF.
    pub(super) has_crlf: bool,
}

impl<R: BufRead> Lines<R> {
    /// The lines of `reader`, each of at most [`LINE_BYTES_MAX`].
    pub fn new(reader: R) -> Self {
        Self::with_limit(reader, LINE_BYTES_MAX)
    }

    /// The lines of `reader`, each of at most `bytes_max` without its line end.
    pub fn with_limit(reader: R, bytes_max: usize) -> Self {
        Self { reader, number: 0, bytes_max, is_within_line: false, has_crlf: false }
    }

    fn next_line(&mut self) -> io::Result<Option<Line>> {
        let skipped = if self.is_within_line { self.reader.skip_until(b'\n')? } else { 0 };
        let limit = self.bytes_max.saturating_add("\r\n".len());
        let mut text = Vec::new();
        let read = self.reader.by_ref().take(limit as u64).read_until(b'\n', &mut text)?;
        self.is_within_line = read == limit && !text.ends_with(b"\n");
        if read == 0 {
            return Ok(None);
        }
        self.number += 1;
        self.has_crlf |= text.ends_with(b"\r\n");
        while text.pop_if(|byte| matches!(byte, b'\n' | b'\r')).is_some() {}
        let text = if self.is_within_line || self.bytes_max < text.len() {
            let remedy =
                if text.contains(&b'\r') { BARE_CARRIAGE_RETURN } else { "--line-bytes sets the limit" };
            Err(format!("the line is longer than {} bytes; {remedy}", self.bytes_max))
        } else {
            Ok(text)
        };
        Ok(Some(Line { number: self.number, text, bytes: (skipped + read) as u64 }))
    }
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = io::Result<Line>;

    fn next(&mut self) -> Option<io::Result<Line>> {
        self.next_line().transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str, buffer: usize) -> Vec<(u64, Result<String, String>)> {
        let reader = io::BufReader::with_capacity(buffer, text.as_bytes());
        let lines = Lines { bytes_max: 8, ..Lines::new(reader) };
        lines
            .map(|line| line.unwrap())
            .map(|line| (line.number, line.text.map(|t| String::from_utf8(t).unwrap())))
            .collect()
    }

    #[test]
    fn lines_are_numbered_and_split_at_any_buffer_size() {
        for buffer in 1..20 {
            assert_eq!(lines("", buffer), vec![]);
            let expected = vec![(1, Ok("a".into())), (2, Ok(String::new())), (3, Ok("bc".into()))];
            assert_eq!(lines("a\n\nbc", buffer), expected);
            assert_eq!(lines("a\r\n\r\nbc\n", buffer), expected);
        }
    }

    #[test]
    fn overlong_line_is_malformed_and_reading_continues() {
        for buffer in 1..20 {
            let read = lines(&format!("12345678\r\n12345678{}\nok\n", "9".repeat(buffer)), buffer);
            assert_eq!(read[0], (1, Ok("12345678".into())));
            assert!(read[1].1.as_ref().unwrap_err().contains("longer than 8 bytes"));
            assert_eq!(read[2], (3, Ok("ok".into())));
        }
    }

    #[test]
    fn bytes_count_line_ends() {
        let total: u64 = Lines::new("a\r\nb\nc".as_bytes()).map(|line| line.unwrap().bytes).sum();
        assert_eq!(total, 6);
    }
}
