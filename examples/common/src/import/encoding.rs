//! Recognises the encoding of an input by its first bytes, and converts it to UTF-8.

use std::io::{self, BufRead, BufReader, Cursor, Read};

/// Removes a byte-order mark and decodes UTF-16. Rejects input that would otherwise be stored as garbage.
pub(super) fn decode<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn BufRead + 'a>> {
    let mut head = Vec::new();
    input.by_ref().take(4).read_to_end(&mut head)?;
    let after = |mark: usize| Cursor::new(head[mark..].to_vec()).chain(input);
    let utf16 = |input, unit| Box::new(BufReader::new(Utf16 { input, unit, decoded: Cursor::default() }));
    match head[..] {
        [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff] => Err(invalid("the input is UTF-32: convert it to UTF-8")),
        [1..0x80, 0, 1..0x80, 0] | [0, 1..0x80, 0, 1..0x80] => {
            Err(invalid("the input looks like UTF-16 without a byte-order mark: convert it to UTF-8"))
        }
        [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd] => Err(invalid("the input is compressed: decompress it")),
        [b'P', b'K', 3, 4] => Err(invalid("the input is a ZIP archive or a workbook: save it as text")),
        [0xff, 0xfe, ..] => Ok(utf16(after(2), u16::from_le_bytes)),
        [0xfe, 0xff, ..] => Ok(utf16(after(2), u16::from_be_bytes)),
        [0xef, 0xbb, 0xbf, ..] => Ok(Box::new(after(3))),
        _ => Ok(Box::new(after(0))),
    }
}

/// Decodes strictly: a replacement character would change the data silently.
struct Utf16<R> {
    input: R,
    unit: fn([u8; 2]) -> u16,
    decoded: Cursor<String>,
}

impl<R: BufRead> Utf16<R> {
    fn next_unit(&mut self) -> io::Result<u16> {
        let mut bytes = [0; 2];
        self.input.read_exact(&mut bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => invalid("the input ends within a UTF-16 character"),
            _ => error,
        })?;
        Ok((self.unit)(bytes))
    }

    fn next_char(&mut self) -> io::Result<char> {
        let first = self.next_unit()?;
        let second = if (0xd800..0xdc00).contains(&first) { self.next_unit()? } else { 0 };
        let decoded = char::decode_utf16([first, second]).next().and_then(Result::ok);
        decoded.ok_or_else(|| invalid("the input has an unpaired UTF-16 surrogate"))
    }
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.decoded.fill_buf()?.is_empty() {
            // At most one line, so that an error is reported for the line that has it.
            let mut text = String::new();
            while text.len() < out.len() && !text.ends_with('\n') && !self.input.fill_buf()?.is_empty() {
                text.push(self.next_char()?);
            }
            self.decoded = Cursor::new(text);
        }
        self.decoded.read(out)
    }
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
