//! Checksummed records, and the postcard encoding of the store's own fields.

use std::io;

use openconsensus::unstable::explain_postcard;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{invalid_data, unsupported};

/// The size of the checksum at the start of every record.
const CHECKSUM_BYTES: usize = 4;

/// Fills `buffer` with a record: the checksum, then what `write` appends. The checksum also covers `key`, so
/// a record that is stored under another key fails verification.
pub fn seal<R>(buffer: &mut Vec<u8>, key: &[u8], write: impl FnOnce(&mut Vec<u8>) -> R) -> R {
    buffer.clear();
    buffer.extend_from_slice(&[0; CHECKSUM_BYTES]);
    let result = write(buffer);
    let sum = checksum(key, &buffer[CHECKSUM_BYTES..]);
    buffer[..CHECKSUM_BYTES].copy_from_slice(&sum.to_le_bytes());
    result
}

/// Verifies a record that [`seal`] made for `key`, and returns its body.
pub fn unseal<'a>(record: &'a [u8], key: &[u8]) -> io::Result<&'a [u8]> {
    let Some((sum, body)) = record.split_first_chunk::<CHECKSUM_BYTES>() else {
        return Err(invalid_data(format!(
            "a record of {} bytes is too short for its checksum",
            record.len()
        )));
    };
    if u32::from_le_bytes(*sum) != checksum(key, body) {
        return Err(invalid_data("the checksum of a record is wrong"));
    }
    Ok(body)
}

fn checksum(key: &[u8], body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(body);
    hasher.finalize()
}

/// Appends `value` as postcard.
pub fn encode<T: Serialize>(buffer: &mut Vec<u8>, value: &T) -> io::Result<()> {
    openconsensus::PostcardCodec::encode(value, buffer)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, format!("cannot be encoded: {error}")))
}

/// Takes a value from the front of `bytes`. The caller has verified their checksum, so a failure is not
/// corruption.
pub fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> io::Result<T> {
    let (value, rest) =
        postcard::take_from_bytes(bytes).map_err(|error| unsupported(explain_postcard(error).0))?;
    *bytes = rest;
    Ok(value)
}

/// As [`take`], for a value that fills `bytes`.
pub fn decode<T: DeserializeOwned>(mut bytes: &[u8]) -> io::Result<T> {
    let value = take(&mut bytes)?;
    match bytes.len() {
        0 => Ok(value),
        left => Err(unsupported(format!("{left} bytes follow the last known field"))),
    }
}
