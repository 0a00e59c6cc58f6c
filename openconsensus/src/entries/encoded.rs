//! Entries as bytes: encoded once for the disk and for all peers.

use std::sync::OnceLock;

use bytes::Bytes;

use super::{Chunk, Entries, NewEntries, check_index};
use crate::codec::EntryCodec;
use crate::codec::form::{Field, put_u64, put_varint, take_bytes};
use crate::types::{
    CodecError, Entry, Index, LogId, LogTime, Payload, SessionCommand, SessionWrite, TypeConfig,
};

/// The encoding of one batch, computed on first use.
pub(super) type Cache = OnceLock<Records>;

pub(super) struct Records {
    codec: &'static str,
    bytes: Result<Bytes, CodecError>,
}

/// A record starts with its length, followed by a header with the kind, term and timestamp.
const LENGTH_BYTES: usize = 4;
const HEADER_BYTES: usize = 17;

const BLANK: u8 = 0;
const COMMAND: u8 = 1;
const MEMBERSHIP: u8 = 2;
const IN_SESSION: u8 = 3;

/// Consecutive entries, encoded as records.
///
/// A record holds, in little-endian: the length of the rest (4 bytes), the kind (1 byte: 0 blank, 1 command,
/// 2 membership, 3 session command), the term (8 bytes), the timestamp in Unix milliseconds (8 bytes), and
/// the [`EntryCodec`]'s payload. A session command's payload starts with the four 8-byte fields of
/// [`SessionWrite`]. Records have no index: the store or network records the first one.
#[derive(Clone, Debug, Default)]
pub struct EncodedEntries {
    parts: Parts,
}

/// A single part, the usual case, needs no allocation.
#[derive(Clone, Debug)]
enum Parts {
    One(Bytes),
    Many(Vec<Bytes>),
}

impl Default for Parts {
    fn default() -> Self {
        Self::Many(Vec::new())
    }
}

impl EncodedEntries {
    /// The bytes of all records, in order. No record spans two parts.
    pub fn parts(&self) -> &[Bytes] {
        match &self.parts {
            Parts::One(part) => std::slice::from_ref(part),
            Parts::Many(parts) => parts,
        }
    }

    /// Takes ownership of the parts.
    pub fn into_parts(self) -> Vec<Bytes> {
        match self.parts {
            Parts::One(part) => vec![part],
            Parts::Many(parts) => parts,
        }
    }

    /// The total size of the parts in bytes.
    pub fn len_bytes(&self) -> usize {
        self.parts().iter().map(Bytes::len).sum()
    }
}

impl<C: TypeConfig> Entries<C> {
    /// Encodes the entries. The result is cached per allocation, so the disk and all peers share one
    /// encoding.
    ///
    /// # Errors
    ///
    /// A payload cannot be encoded, or exceeds 4 GiB.
    pub fn encoded<K: EntryCodec<C>>(&self) -> Result<EncodedEntries, CodecError> {
        let parts = match self.chunks() {
            [chunk] => Parts::One(chunk.encoded::<K>()?),
            chunks => Parts::Many(chunks.iter().map(Chunk::encoded::<K>).collect::<Result<_, _>>()?),
        };
        Ok(EncodedEntries { parts })
    }

    /// Appends all of the byte form but the records, and returns those.
    pub(crate) fn put_head<K: EntryCodec<C>>(&self, out: &mut Vec<u8>) -> Result<EncodedEntries, CodecError> {
        self.first().into_iter().chain(self.last()).try_for_each(|id| check_index(id.index))?;
        let records = self.encoded::<K>()?;
        put_u64(self.range().start, out);
        put_u64(records.len_bytes() as u64, out);
        Ok(records)
    }

    /// Decodes [`EncodedEntries`] records that start at index `first`, and caches `bytes` as their encoding.
    ///
    /// # Errors
    ///
    /// The records are malformed, terms decrease, or an index is out of range.
    pub fn decode<K: EntryCodec<C>>(first: Index, bytes: Bytes) -> Result<Self, CodecError> {
        let mut entries = NewEntries::with_capacity(1);
        let mut rest = &bytes[..];
        let mut next = LogId::new(0, first);
        while !rest.is_empty() {
            let entry = decode_record::<C, K>(next, &bytes, &mut rest)?;
            next = LogId::new(entry.log_id.term, entry.log_id.index + 1);
            entries.push(entry);
        }
        let records = Records { codec: K::NAME, bytes: Ok(bytes) };
        Ok(entries.with_encoding(OnceLock::from(records)))
    }
}

/// The first index, or 0 if there is none, and the records as one byte string.
impl<C: TypeConfig, K: EntryCodec<C>> Field<C, K> for Entries<C> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        self.put_head::<K>(out)?.parts().iter().for_each(|part| out.extend_from_slice(part));
        Ok(())
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        Self::decode::<K>(Field::<C, K>::take(bytes)?, take_bytes(bytes)?)
    }
}

/// The index and the record.
impl<C: TypeConfig, K: EntryCodec<C>> Field<C, K> for Entry<C> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        check_index(self.log_id.index)?;
        put_varint(self.log_id.index.into(), out);
        out.extend_from_slice(&encode::<C, K>(std::slice::from_ref(self), self.size_bytes())?);
        Ok(())
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        let at = LogId::new(0, Field::<C, K>::take(bytes)?);
        let mut rest = &bytes[..];
        let entry = decode_record::<C, K>(at, bytes, &mut rest)?;
        *bytes = bytes.slice_ref(rest);
        Ok(entry)
    }
}

impl<C: TypeConfig> Chunk<C> {
    fn encoded<K: EntryCodec<C>>(&self) -> Result<Bytes, CodecError> {
        let entries = &self.batch.entries;
        // The log store and the network ask at about the same time. The first caller encodes, and the others
        // wait for its result.
        let records = self
            .batch
            .encoded
            .get_or_init(|| Records { codec: K::NAME, bytes: encode::<C, K>(entries, self.batch.bytes) });
        if records.codec != K::NAME {
            return encode::<C, K>(self.as_slice(), self.size_bytes());
        }
        let records = records.bytes.as_ref().map_err(CodecError::clone)?;
        let start = records_end(records, 0, self.start);
        if self.end == entries.len() {
            return Ok(records.slice(start..));
        }
        let end = records_end(records, start, self.end - self.start);
        Ok(records.slice(start..end))
    }
}

/// The offset that follows the `count` records starting at offset `at`.
fn records_end(records: &[u8], mut at: usize, count: usize) -> usize {
    for _ in 0..count {
        at += LENGTH_BYTES + read_length(&records[at..]).unwrap_or(0);
    }
    at
}

fn read_length(bytes: &[u8]) -> Option<usize> {
    bytes.first_chunk::<LENGTH_BYTES>().map(|length| u32::from_le_bytes(*length) as usize)
}

/// `size` is the sum of [`Entry::size_bytes`].
fn encode<C: TypeConfig, K: EntryCodec<C>>(entries: &[Entry<C>], size: u64) -> Result<Bytes, CodecError> {
    let mut out = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
    for entry in entries {
        let start = out.len();
        out.extend_from_slice(&[0; LENGTH_BYTES]);
        let kind = match &entry.payload {
            Payload::Blank => BLANK,
            Payload::Command(_) => COMMAND,
            Payload::Membership(_) => MEMBERSHIP,
            Payload::InSession(_) => IN_SESSION,
        };
        out.push(kind);
        out.extend_from_slice(&entry.log_id.term.to_le_bytes());
        out.extend_from_slice(&entry.time.as_millis().to_le_bytes());
        match &entry.payload {
            Payload::Blank => {}
            Payload::Command(command) => K::encode_command(command, &mut out)?,
            Payload::Membership(membership) => K::encode_membership(membership, &mut out)?,
            Payload::InSession(in_session) => {
                out.extend_from_slice(&in_session.write.to_bytes());
                K::encode_command(&in_session.command, &mut out)?;
            }
        }
        let length = out.len() - start - LENGTH_BYTES;
        let length = u32::try_from(length)
            .map_err(|_| CodecError(format!("entry {} has {length} bytes: at most 4 GiB", entry.log_id)))?;
        out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    }
    // The capacity was an estimate. Free the excess, which would otherwise stay allocated as long as the
    // entries.
    out.shrink_to_fit();
    Ok(out.into())
}

/// Consumes the record of entry `at.index` from the front of `rest`. `at.term` is the previous entry's term.
fn decode_record<C: TypeConfig, K: EntryCodec<C>>(
    at: LogId,
    buffer: &Bytes,
    rest: &mut &[u8],
) -> Result<Entry<C>, CodecError> {
    let LogId { term: term_min, index } = at;
    check_index(index)?;
    let length = read_length(rest).filter(|length| *length <= rest.len() - LENGTH_BYTES);
    let Some(length) = length else {
        return Err(CodecError(format!("the record of entry {index} is truncated")));
    };
    let (record, after) = rest[LENGTH_BYTES..].split_at(length);
    *rest = after;
    let Some((header, payload)) = record.split_first_chunk::<HEADER_BYTES>() else {
        return Err(CodecError(format!("the record of entry {index} is too short ({length} bytes)")));
    };
    let number = |at| u64::from_le_bytes(*header[at..].first_chunk().expect("eight bytes"));
    let (kind, term, time) = (header[0], number(1), LogTime::from_millis(number(9)));
    if term < term_min {
        return Err(CodecError(format!("entry {index} has term {term}, below its predecessor's {term_min}")));
    }
    let payload = match kind {
        BLANK if payload.is_empty() => Payload::Blank,
        COMMAND => Payload::Command(K::decode_command(buffer.slice_ref(payload))?),
        MEMBERSHIP => Payload::Membership(K::decode_membership(buffer.slice_ref(payload))?),
        IN_SESSION if SessionWrite::BYTES <= payload.len() => {
            let command = K::decode_command(buffer.slice_ref(&payload[SessionWrite::BYTES..]))?;
            let write = SessionWrite::from_bytes(payload.first_chunk().expect("the length was checked"));
            Payload::InSession(Box::new(SessionCommand { write, command }))
        }
        _ => return Err(CodecError(format!("entry {index} has the unknown kind {kind}"))),
    };
    Ok(Entry { log_id: LogId::new(term, index), time, payload })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::testing::U64;
    use crate::types::{Membership, SessionId};

    static ENCODED: AtomicUsize = AtomicUsize::new(0);

    /// Encodes numbers in eight little-endian bytes, and counts its calls.
    struct Fixed;

    /// Big-endian, under another codec name.
    struct Other;

    fn number(bytes: &[u8]) -> Result<u64, CodecError> {
        let bytes = bytes.try_into().map_err(|_| CodecError::new("not eight bytes"))?;
        Ok(u64::from_le_bytes(bytes))
    }

    macro_rules! codec {
        ($name:ident, $text:literal, $encode:expr, $decode:expr) => {
            impl EntryCodec<U64> for $name {
                const NAME: &'static str = $text;
                fn encode_command(command: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
                    out.extend($encode(*command));
                    Ok(())
                }
                fn decode_command(bytes: Bytes) -> Result<u64, CodecError> {
                    number(&bytes).map($decode)
                }
                fn encode_membership(_: &Membership<U64>, out: &mut Vec<u8>) -> Result<(), CodecError> {
                    out.push(1);
                    Ok(())
                }
                fn decode_membership(_: Bytes) -> Result<Membership<U64>, CodecError> {
                    Ok(Membership::default())
                }
                fn encode_response(response: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
                    Self::encode_command(response, out)
                }
                fn decode_response(bytes: Bytes) -> Result<u64, CodecError> {
                    Self::decode_command(bytes)
                }
                fn encode_node_id(id: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
                    out.extend(id.to_le_bytes());
                    Ok(())
                }
                fn decode_node_id(bytes: Bytes) -> Result<u64, CodecError> {
                    number(&bytes)
                }
            }
        };
    }
    codec!(
        Fixed,
        "fixed/1",
        |n: u64| {
            ENCODED.fetch_add(1, Ordering::Relaxed);
            n.to_le_bytes()
        },
        |n| n
    );
    codec!(Other, "other/1", |n: u64| n.to_be_bytes(), u64::swap_bytes);

    fn entry(term: u64, index: Index, payload: Payload<U64>) -> Entry<U64> {
        Entry { log_id: LogId::new(term, index), time: LogTime::from_millis(5), payload }
    }

    fn fixed(number: u64) -> [u8; 8] {
        number.to_le_bytes()
    }

    fn all(records: &EncodedEntries) -> Vec<u8> {
        records.parts().concat()
    }

    #[test]
    fn record_has_documented_layout_and_round_trips() {
        let session = SessionId { after: 6, random: 0xab };
        let write = SessionWrite { session, number: 3, oldest_open: 2 };
        let entries = Entries::from(vec![
            entry(1, 7, Payload::Blank),
            entry(2, 8, Payload::Command(0x0102)),
            entry(2, 9, Payload::Membership(Membership::default())),
            entry(2, 10, Payload::InSession(Box::new(SessionCommand { write, command: 7 }))),
        ]);
        let bytes = all(&entries.encoded::<Other>().unwrap());
        // Length and kind, then term and time.
        let blank = [&[17, 0, 0, 0, 0][..], &fixed(1), &fixed(5)].concat();
        let command = [&[25, 0, 0, 0, 1][..], &fixed(2), &fixed(5), &[0, 0, 0, 0, 0, 0, 1, 2]].concat();
        let membership = [&[18, 0, 0, 0, 2][..], &fixed(2), &fixed(5), &[1]].concat();
        let name = [6, 0xab, 3, 2].map(fixed).concat();
        let in_session =
            [&[57, 0, 0, 0, 3][..], &fixed(2), &fixed(5), &name, &[0, 0, 0, 0, 0, 0, 0, 7]].concat();
        assert_eq!(bytes, [blank, command, membership, in_session].concat());
        assert_eq!(Entries::decode::<Other>(7, bytes.into()).unwrap(), entries);
    }

    #[test]
    fn batch_is_encoded_once_for_all_slices() {
        let entries: Vec<_> = (1..=9).map(|index| entry(1, index, Payload::Command(index * 3))).collect();
        let joined =
            Entries::concat([Entries::from(entries[..4].to_vec()), Entries::from(entries[4..].to_vec())]);
        let before = ENCODED.load(Ordering::Relaxed);
        for start in 1..=9 {
            for end in start + 1..=10 {
                let view = joined.slice(start..end);
                let records = view.encoded::<Fixed>().unwrap();
                assert_eq!(records.len_bytes(), 29 * view.len());
                assert_eq!(Entries::decode::<Fixed>(start, all(&records).into()).unwrap(), view);
                let other = all(&view.encoded::<Other>().unwrap());
                assert_eq!(Entries::decode::<Other>(start, other.into()).unwrap(), view);
            }
        }
        assert_eq!(ENCODED.load(Ordering::Relaxed) - before, 9);
    }

    #[test]
    fn decoded_entries_reuse_their_bytes() {
        let entries = Entries::from(vec![entry(1, 1, Payload::Command(5)), entry(1, 2, Payload::Command(6))]);
        let bytes = Bytes::from(all(&entries.encoded::<Other>().unwrap()));
        let decoded = Entries::decode::<Other>(1, bytes.clone()).unwrap();
        assert_eq!(decoded.encoded::<Other>().unwrap().parts()[0].as_ptr(), bytes.as_ptr());
        assert_eq!(decoded.slice(2..3).encoded::<Other>().unwrap().parts()[0], bytes[29..]);
    }

    #[test]
    fn malformed_records_are_rejected() {
        let good = [&[17, 0, 0, 0, 0][..], &fixed(1), &fixed(5)].concat();
        let decode =
            |first, bytes: &[u8]| Entries::<U64>::decode::<Other>(first, Bytes::copy_from_slice(bytes));
        assert_eq!(decode(3, &[]).unwrap().len(), 0);
        assert_eq!(decode(3, &good).unwrap().len(), 1);
        for len in 1..good.len() {
            assert!(decode(3, &good[..len]).is_err(), "truncated to {len} bytes");
        }
        assert!(decode(0, &good).is_err());
        assert!(decode(Index::MAX - 1, &[&good[..], &good].concat()).is_err());
        let with = |offset: usize, byte: u8| {
            let mut bytes = good.clone();
            bytes[offset] = byte;
            bytes
        };
        assert!(decode(3, &with(0, 16)).is_err(), "a record with a truncated timestamp");
        assert!(decode(3, &with(0, 255)).is_err(), "a record longer than the bytes");
        assert!(decode(3, &with(4, 3)).is_err(), "an unknown kind");
        assert!(decode(3, &[with(5, 2), good.clone()].concat()).is_err(), "a decreasing term");
        assert!(decode(3, &[with(0, 18), vec![9]].concat()).is_err(), "a blank with a payload");
    }
}
