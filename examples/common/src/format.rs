//! The file and display formats of keys and values: tab-separated lines and JSON lines.
//!
//! **Tab-separated**: `key<TAB>value`, one pair a line. In both, a backslash begins an escape: `\t`, `\n`,
//! `\r`, `\\`, and `\xNN` for any byte. Bytes that are not UTF-8, control characters and byte-order marks are
//! written as `\xNN`. So is a quote at the start of a field. Other programs write backslashes as data, so a
//! line that has an escape, or that could be a header, ends with a third column: `#escaped`.
//!
//! **JSON lines**: `{"key": "...", "value": "..."}`, one object a line. A value that is not UTF-8 is written
//! in hexadecimal as `"value_hex": "00ff"` in place of `"value"`, and such a key as `"key_hex"`.

use std::fmt::Write as _;
use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

pub use crate::outcome::printable;

pub(crate) const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
/// The third column of a line that is a pair with escapes. It is on each such line, so that it survives
/// `grep`, `sort` and `split`, and says nothing about lines from another source.
pub(crate) const EXPORT_MARK: &str = "#escaped";

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// The keys that a store can hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Non-empty UTF-8.
    Text,
    /// Any bytes, or none.
    Bytes,
}

impl Keys {
    pub(crate) fn check(self, key: &[u8]) -> Result<(), String> {
        match self {
            Self::Text if key.is_empty() => Err("the key is empty".into()),
            Self::Text if str::from_utf8(key).is_err() => Err("the key is not UTF-8".into()),
            Self::Text | Self::Bytes => Ok(()),
        }
    }
}

/// How pairs are written in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// `key<TAB>value`.
    Tsv,
    /// `{"key": "...", "value": "..."}`.
    Jsonl,
}

impl Format {
    /// Infers the format from the file extension. The default is tab-separated.
    pub fn of_path(path: &Path) -> Self {
        match path
            .extension()
            .and_then(|extension| extension.to_str())
            .map(str::to_ascii_lowercase)
            .as_deref()
        {
            Some("jsonl" | "ndjson" | "json") => Self::Jsonl,
            Some(_) | None => Self::Tsv,
        }
    }

    /// Writes one line, which may be the first of its file.
    ///
    /// # Errors
    ///
    /// Those of `out`.
    pub fn write_line(self, out: &mut impl io::Write, key: &str, value: &[u8]) -> io::Result<()> {
        self.write_pair(out, key.as_bytes(), value, true)
    }

    pub(crate) fn write_pair(
        self,
        out: &mut impl io::Write,
        key: &[u8],
        value: &[u8],
        is_first: bool,
    ) -> io::Result<()> {
        match self {
            Self::Tsv => {
                let line = format!("{}\t{}", escape_cell(key), escape_cell(value));
                let may_be_title_or_blank = value.is_empty() && (is_first || key.is_empty());
                if line.contains('\\') || names_columns(key, value) || may_be_title_or_blank {
                    writeln!(out, "{line}\t{EXPORT_MARK}")
                } else {
                    writeln!(out, "{line}")
                }
            }
            Self::Jsonl => {
                let mut json = serde_json::Serializer::with_formatter(&mut *out, NoControls);
                JsonLine::of(key, value).serialize(&mut json).map_err(io::Error::from)?;
                out.write_all(b"\n")
            }
        }
    }
}

/// Whether a pair has the names of the format's columns, in either order.
pub(crate) fn names_columns(first: &[u8], second: &[u8]) -> bool {
    is_header(first, second) || is_header(second, first)
}

/// Whether the cells read `key` and `value`.
pub(crate) fn is_header(key: &[u8], value: &[u8]) -> bool {
    key.trim_ascii().eq_ignore_ascii_case(b"key") && value.trim_ascii().eq_ignore_ascii_case(b"value")
}

/// One JSON line.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct JsonLine {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_hex: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_hex: Option<String>,
}

impl JsonLine {
    fn of(key: &[u8], value: &[u8]) -> Self {
        let [(key, key_hex), (value, value_hex)] = [key, value].map(|bytes| match str::from_utf8(bytes) {
            Ok(text) => (Some(text.to_owned()), None),
            Err(_) => (None, Some(hex(bytes))),
        });
        Self { key, key_hex, value, value_hex }
    }
}

/// Also escapes DEL and the C1 controls. JSON allows them in a string, but a terminal may act on them.
struct NoControls;

impl serde_json::ser::Formatter for NoControls {
    fn write_string_fragment<W: ?Sized + io::Write>(
        &mut self,
        out: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        let mut start = 0;
        for (at, control) in fragment.char_indices().filter(|(_, c)| c.is_control()) {
            write!(out, "{}\\u{:04x}", &fragment[start..at], u32::from(control))?;
            start = at + control.len_utf8();
        }
        out.write_all(&fragment.as_bytes()[start..])
    }
}

/// Reads one JSON line.
pub(crate) fn parse_json(line: &[u8]) -> Result<Pair, String> {
    // serde would take the elements of an array for the fields.
    if line.trim_ascii_start().starts_with(b"[") {
        return Err("this is a JSON array: write one object per line, for example with jq -c '.[]'".into());
    }
    let JsonLine { key, key_hex, value, value_hex } = serde_json::from_slice(line).map_err(|error| {
        if str::from_utf8(line).is_err() {
            "the line is not UTF-8: pass the input's --encoding, such as windows-1252".into()
        } else {
            format!("not a JSON object with key and value: {error}")
                .replace(" at line 1 column ", " at column ")
        }
    })?;
    Ok((json_field("key", key, key_hex)?, json_field("value", value, value_hex)?))
}

fn json_field(name: &str, text: Option<String>, hex: Option<String>) -> Result<Vec<u8>, String> {
    match (text, hex) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(hex)) => unhex(&hex),
        (None, None) => Err(format!("\"{name}\" is missing or null: write a string, or \"{name}_hex\"")),
        (Some(_), Some(_)) => Err(format!("there are both \"{name}\" and \"{name}_hex\": write one of them")),
    }
}

/// A JSON object with a value as in JSON lines: `{"value": ...}`, `{"value_hex": ...}`, or `{"value": null}`.
pub fn json_value(value: Option<&[u8]>) -> serde_json::Value {
    match value.map(|value| std::str::from_utf8(value).map_err(|_| hex(value))) {
        None => serde_json::json!({ "value": null }),
        Some(Ok(text)) => serde_json::json!({ "value": text }),
        Some(Err(hex)) => serde_json::json!({ "value_hex": hex }),
    }
}

/// Escapes bytes so that they fit on one line; see the [module documentation](self).
pub fn escape(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\\' => text.push_str(r"\\"),
                '\t' => text.push_str(r"\t"),
                '\n' => text.push_str(r"\n"),
                '\r' => text.push_str(r"\r"),
                c if c.is_control() || c == '\u{feff}' => {
                    c.encode_utf8(&mut [0; 4]).bytes().for_each(|byte| push_byte(&mut text, byte));
                }
                c => text.push(c),
            }
        }
        for byte in chunk.invalid() {
            push_byte(&mut text, *byte);
        }
    }
    text
}

/// As [`escape`], and never the start of a quoted cell.
fn escape_cell(bytes: &[u8]) -> String {
    match bytes {
        [b'"', rest @ ..] => format!(r"\x22{}", escape(rest)),
        _ => escape(bytes),
    }
}

fn push_byte(text: &mut String, byte: u8) {
    // Writing to a string cannot fail.
    let _ = write!(text, r"\x{byte:02x}");
}

/// Undoes [`escape`].
///
/// # Errors
///
/// An escape sequence is invalid.
pub fn unescape(text: &[u8]) -> Result<Vec<u8>, String> {
    if !text.contains(&b'\\') {
        return Ok(text.to_vec());
    }
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((&first, tail)) = rest.split_first() {
        rest = tail;
        if first != b'\\' {
            bytes.push(first);
            continue;
        }
        let (&kind, tail) = rest.split_first().ok_or(r"there is a backslash at the end; write it as \\")?;
        rest = tail;
        bytes.push(match kind {
            b'\\' => b'\\',
            b't' => b'\t',
            b'n' => b'\n',
            b'r' => b'\r',
            b'x' => {
                let digits = rest.get(..2).ok_or(r"\x needs two hexadecimal digits")?;
                rest = &rest[2..];
                let digits = String::from_utf8_lossy(digits);
                unhex(&digits)
                    .map_err(|_| format!(r"\x{digits} is not an escape: \x needs two hexadecimal digits"))?[0]
            }
            other => {
                let other = char::from(other);
                return Err(format!(r"\{other} is not an escape: write a backslash as \\, or pass --raw"));
            }
        });
    }
    Ok(bytes)
}

/// Two hexadecimal digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Undoes [`hex()`].
///
/// # Errors
///
/// `text` is not hexadecimal.
pub fn unhex(text: &str) -> Result<Vec<u8>, String> {
    hex::decode(text).map_err(|_| {
        let quoted = format!("{:?}{}", format!("{text:.40}"), text.chars().nth(40).map_or("", |_| "..."));
        if text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            format!("{quoted} has an odd number of hexadecimal digits")
        } else {
            format!("{quoted} is not hexadecimal")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_json_reports_its_cause() {
        let malformed: [(&str, &str); 7] = [
            ("{", "not a JSON object"),
            (r#"{"key":"k"}"#, r#""value" is missing"#),
            (r#"{"value":"v"}"#, r#""key" is missing"#),
            (r#"{"key":"k","value":1}"#, "invalid type"),
            (r#"{"key":"k","value":"v","more":1}"#, "unknown field `more`"),
            (r#"{"key":"k","value":"v","value_hex":"00"}"#, "both"),
            (r#"{"key":"k","value_hex":"0"}"#, "odd number"),
        ];
        for (line, expected) in malformed {
            let error = parse_json(line.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{line}: {error}");
        }
    }

    #[test]
    fn no_format_writes_a_control_character() {
        let text = "a\u{1b}b\u{7f}c\u{9b}ü";
        for format in [Format::Tsv, Format::Jsonl] {
            let mut line = Vec::new();
            format.write_line(&mut line, text, text.as_bytes()).unwrap();
            let line = str::from_utf8(line.trim_ascii_end()).unwrap();
            assert!(!line.contains(|c: char| c.is_control() && c != '\t'), "{line:?}");
        }
    }

    #[test]
    fn extension_selects_format() {
        assert_eq!(Format::of_path(Path::new("a/b.JSONL")), Format::Jsonl);
        assert_eq!(Format::of_path(Path::new("a.tsv")), Format::Tsv);
        assert_eq!(Format::of_path(Path::new("a")), Format::Tsv);
    }
}
