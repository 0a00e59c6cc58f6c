//! `Codec`: an `EntryCodec` chosen at run time, and the records that contain application types.

use std::io;

use bytes::Bytes;
use openconsensus::wire::SessionCommand;
use openconsensus::{
    AppliedState, ApplyBatch, ClusterId, CodecError, CommandGuard, Entry, EntryCodec, HardState, Index,
    LogId, LogTime, Membership, MembershipAt, Payload, SessionRow, Sessions, Term,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::config::SendConfig;
use crate::error::{invalid_data, unsupported};
use crate::record::{decode, encode, seal, take, unseal};

/// The format version of databases and snapshots that use the codec [`POSTCARD`]. They do not record its
/// name.
pub const VERSION_POSTCARD: u32 = 3;
/// The format version of databases and snapshots that use any other codec. They record its name.
pub const VERSION_NAMED_CODEC: u32 = 4;
/// The name of the postcard codec.
pub const POSTCARD: &str = "postcard/2";

/// Version 1 of the hard state begins with the term. Later ones begin with this number, which no term
/// reaches, and their version.
const HARD_STATE_MARK: Term = Term::MAX;
const HARD_STATE_VERSION: u8 = 3;

/// The maximum size of the fields after an embedded value: a 64-bit and a 128-bit varint.
const TAIL_BYTES_MAX: usize = 10 + 19;

/// The stored rows of the sessions, in key order.
pub type Rows<'a> = dyn Iterator<Item = io::Result<([u8; 24], Bytes)>> + 'a;
type EncodeRows<C, R> = fn(&ApplyBatch<C>, &[R]) -> io::Result<Vec<SessionRow>>;

/// The functions of an [`EntryCodec`]. Pointers keep the codec out of the types of stores and readers.
pub struct Codec<C: SendConfig> {
    /// The name that stores record.
    pub name: &'static str,
    /// The session rows that a batch and its responses change.
    pub session_rows: EncodeRows<C, C::Response>,
    /// Rebuilds the sessions from their stored rows.
    pub load_sessions: fn(&mut Rows<'_>) -> io::Result<Sessions<C>>,
    /// The guard that rejects commands that the codec cannot decode again.
    pub guard: fn() -> CommandGuard<C>,
    command: ValueCodec<C::Command>,
    membership: ValueCodec<Membership<C>>,
    node_id: ValueCodec<C::NodeId>,
}

impl<C: SendConfig> Codec<C> {
    /// The functions of `K`.
    pub fn of<K: EntryCodec<C>>() -> &'static Self {
        &const {
            Self {
                name: K::NAME,
                guard: CommandGuard::of::<K>,
                session_rows: ApplyBatch::session_rows::<K>,
                load_sessions: |rows| Sessions::load::<K>(rows),
                command: ValueCodec { encode: K::encode_command, decode: K::decode_command },
                membership: ValueCodec { encode: K::encode_membership, decode: K::decode_membership },
                node_id: ValueCodec { encode: K::encode_node_id, decode: K::decode_node_id },
            }
        }
    }

    /// Appends `applied` as the last field of a record.
    pub fn encode_applied(&self, out: &mut Vec<u8>, applied: &AppliedState<C>) -> io::Result<()> {
        encode(out, &(applied.last_applied, applied.time, applied.membership.log_id))?;
        self.membership.encode(out, &applied.membership.membership)
    }

    /// The inverse of [`encode_applied`](Self::encode_applied).
    pub fn decode_applied(&self, mut bytes: &[u8]) -> io::Result<AppliedState<C>> {
        let (last_applied, time, log_id) = take(&mut bytes)?;
        let membership = MembershipAt { log_id, membership: self.membership.decode(bytes)? };
        Ok(AppliedState { last_applied, time, membership })
    }

    /// Appends `state` as the last field of a record.
    pub fn encode_hard_state(&self, out: &mut Vec<u8>, state: &HardState<C>) -> io::Result<()> {
        let HardState {
            term,
            voted_for,
            commit,
            store,
            cluster,
            promise_ms,
            contradicted_at,
            diverged_at,
            clock_offset_ms,
            clock_epoch,
            superseded_by,
            disputed_at,
        } = *state;
        if 1 < state.version() || term == HARD_STATE_MARK {
            encode(out, &(HARD_STATE_MARK, state.version().max(2)))?;
            encode(
                out,
                &(cluster, promise_ms, contradicted_at, diverged_at, clock_offset_ms.cast_unsigned()),
            )?;
        }
        if 2 < state.version() {
            encode(out, &(clock_epoch, superseded_by, disputed_at))?;
        }
        encode(out, &(term, voted_for.is_some()))?;
        let tail = (commit, store);
        match &voted_for {
            Some(id) => self.embed(out, |out| self.node_id.encode(out, id), &tail),
            None => encode(out, &tail),
        }
    }

    /// The inverse of [`encode_hard_state`](Self::encode_hard_state).
    pub fn decode_hard_state(&self, mut bytes: &[u8]) -> io::Result<HardState<C>> {
        let mut term: Term = take(&mut bytes)?;
        let (mut second, mut third) = ((ClusterId::NONE, 0, None, None, 0_u64), None);
        if term == HARD_STATE_MARK {
            let version: u8 = take(&mut bytes)?;
            if !(2..=HARD_STATE_VERSION).contains(&version) {
                return Err(unsupported(format!(
                    "its hard state has version {version}, but this program knows up to {HARD_STATE_VERSION}"
                )));
            }
            second = take(&mut bytes)?;
            third = (2 < version).then(|| take(&mut bytes)).transpose()?;
            term = take(&mut bytes)?;
        }
        let (cluster, promise_ms, contradicted_at, diverged_at, offset) = second;
        let (clock_epoch, superseded_by, disputed_at) = third.unwrap_or((offset, ClusterId::NONE, None));
        let (voted_for, (commit, store)) = match take(&mut bytes)? {
            true => self.extract(bytes, |id| self.node_id.decode(id).map(Some))?,
            false => (None, decode(bytes)?),
        };
        Ok(HardState {
            term,
            voted_for,
            commit,
            store,
            cluster,
            promise_ms,
            contradicted_at,
            diverged_at,
            clock_offset_ms: offset.cast_signed(),
            clock_epoch,
            superseded_by,
            disputed_at,
        })
    }

    /// Appends a value in this codec, and then `tail`, which ends the record. Except in postcard, the value
    /// has a length prefix.
    pub fn embed(
        &self,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>,
        tail: &impl Serialize,
    ) -> io::Result<()> {
        let mut value = Vec::new();
        write(&mut value)?;
        if self.name != POSTCARD {
            encode(out, &value.len())?;
        }
        out.append(&mut value);
        encode(out, tail)
    }

    /// The inverse of [`embed`](Self::embed).
    pub fn extract<V, T: DeserializeOwned>(
        &self,
        mut bytes: &[u8],
        read: impl Fn(&[u8]) -> io::Result<V>,
    ) -> io::Result<(V, T)> {
        if self.name != POSTCARD {
            return Ok((read(take(&mut bytes)?)?, decode(bytes)?));
        }
        // A codec decodes only exact slices. Postcard is prefix-free, so at most one split succeeds.
        (bytes.len().saturating_sub(TAIL_BYTES_MAX)..bytes.len())
            .find_map(|at| Some((read(&bytes[..at]).ok()?, decode(&bytes[at..]).ok()?)))
            .ok_or_else(|| unsupported("its node types differ from this program's"))
    }

    /// Fills `buffer` with the record of an entry: checksum, term, time, kind, payload.
    pub fn encode_entry(&self, buffer: &mut Vec<u8>, entry: &Entry<C>) -> io::Result<()> {
        let LogId { term, index } = entry.log_id;
        seal(buffer, &index.to_le_bytes(), |buffer| {
            buffer.extend_from_slice(&term.to_le_bytes());
            buffer.extend_from_slice(&entry.time.as_millis().to_le_bytes());
            match &entry.payload {
                Payload::Blank => buffer.push(0),
                Payload::Command(command) => {
                    buffer.push(1);
                    self.command.encode(buffer, command)?;
                }
                Payload::Membership(membership) => {
                    buffer.push(2);
                    self.membership.encode(buffer, membership)?;
                }
                Payload::InSession(in_session) => {
                    buffer.push(3);
                    encode(buffer, &in_session.write)?;
                    self.command.encode(buffer, &in_session.command)?;
                }
            }
            Ok(())
        })
    }

    /// Verifies and decodes the record of the entry at `index`.
    pub fn decode_entry(&self, index: Index, record: &[u8]) -> io::Result<Entry<C>> {
        let (term, time, rest) = split_entry(index, record)?;
        let payload = self
            .decode_payload(rest)
            .map_err(|error| unsupported(format!("cannot decode entry {index}: {error}")))?;
        Ok(Entry { log_id: LogId::new(term, index), time, payload })
    }

    fn decode_payload(&self, bytes: &[u8]) -> io::Result<Payload<C>> {
        Ok(match bytes.split_first() {
            Some((0, [])) => Payload::Blank,
            Some((1, command)) => Payload::Command(self.command.decode(command)?),
            Some((2, membership)) => Payload::Membership(self.membership.decode(membership)?),
            Some((3, mut rest)) => {
                let write = take(&mut rest)?;
                Payload::InSession(Box::new(SessionCommand { write, command: self.command.decode(rest)? }))
            }
            _ => return Err(unsupported("unknown entry kind")),
        })
    }
}

impl<C: SendConfig> std::fmt::Debug for Codec<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

struct ValueCodec<T> {
    encode: fn(&T, &mut Vec<u8>) -> Result<(), CodecError>,
    decode: fn(Bytes) -> Result<T, CodecError>,
}

impl<T> ValueCodec<T> {
    fn encode(&self, out: &mut Vec<u8>, value: &T) -> io::Result<()> {
        (self.encode)(value, out).map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("cannot encode a value: {error}"))
        })
    }

    /// The caller has verified the checksum of `bytes`, so a failure is not corruption.
    fn decode(&self, bytes: &[u8]) -> io::Result<T> {
        (self.decode)(Bytes::copy_from_slice(bytes)).map_err(|error| unsupported(error.0))
    }
}

/// Verifies the record of the entry at `index`, and returns its term.
pub fn entry_term(index: Index, record: &[u8]) -> io::Result<Term> {
    Ok(split_entry(index, record)?.0)
}

fn split_entry(index: Index, record: &[u8]) -> io::Result<(Term, LogTime, &[u8])> {
    let body = unseal(record, &index.to_le_bytes())
        .map_err(|error| invalid_data(format!("entry {index}: {error}")))?;
    let numbers =
        body.split_first_chunk::<8>().and_then(|(term, rest)| Some((term, rest.split_first_chunk::<8>()?)));
    match numbers {
        Some((term, (time, rest))) if !rest.is_empty() => {
            Ok((Term::from_le_bytes(*term), LogTime::from_millis(u64::from_le_bytes(*time)), rest))
        }
        _ => Err(invalid_data(format!("entry {index} is too short"))),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use openconsensus_memstore::kv::{Command, Kv};

    pub(crate) fn postcard() -> &'static Codec<Kv> {
        Codec::of::<openconsensus::PostcardCodec>()
    }

    #[test]
    fn postcard_hard_state_matches_derived_encoding() {
        let numbers = [0, 1, 127, 128, 1 << 14, u64::MAX];
        for voted_for in numbers.map(Some).into_iter().chain([None]) {
            for commit in numbers {
                for store in [0, 128, u128::MAX].map(openconsensus::StoreId::new) {
                    let state =
                        HardState::<Kv> { term: 300, voted_for, commit, store, ..HardState::default() };
                    let mut bytes = Vec::new();
                    postcard().encode_hard_state(&mut bytes, &state).unwrap();
                    assert_eq!(bytes, postcard::to_vec(&state).unwrap());
                    assert_eq!(postcard().decode_hard_state(&bytes).unwrap(), state);
                }
            }
        }
    }

    #[test]
    fn hard_state_of_version_2_matches_format() {
        let state = HardState::<Kv> {
            term: 3,
            voted_for: Some(4),
            commit: 5,
            store: openconsensus::StoreId::new(6),
            cluster: ClusterId::new(7),
            promise_ms: 8,
            contradicted_at: Some(LogId::new(9, 10)),
            diverged_at: Some(11),
            clock_offset_ms: 12,
            clock_epoch: 12,
            ..HardState::default()
        };
        let mut bytes = Vec::new();
        postcard().encode_hard_state(&mut bytes, &state).unwrap();
        assert_eq!(bytes, [&[0xff; 9][..], &[1, 2, 7, 8, 1, 9, 10, 1, 11, 12, 3, 1, 4, 5, 6]].concat());
        assert_eq!(postcard().decode_hard_state(&bytes).unwrap(), state);
        let state =
            HardState { clock_epoch: 13, superseded_by: ClusterId::new(14), disputed_at: Some(15), ..state };
        bytes.clear();
        postcard().encode_hard_state(&mut bytes, &state).unwrap();
        assert_eq!(
            bytes,
            [&[0xff; 9][..], &[1, 3, 7, 8, 1, 9, 10, 1, 11, 12, 13, 14, 1, 15, 3, 1, 4, 5, 6]].concat()
        );
        assert_eq!(postcard().decode_hard_state(&bytes).unwrap(), state);
        bytes[10] = 4;
        assert_eq!(postcard().decode_hard_state(&bytes).unwrap_err().kind(), io::ErrorKind::Unsupported);
    }

    fn entry() -> Entry<Kv> {
        let command = Command::Put { key: "k".into(), value: vec![7] };
        let (log_id, time) = (LogId::new(3, 0x0102), LogTime::from_millis(5));
        Entry { log_id, time, payload: Payload::Command(command) }
    }

    #[test]
    fn entry_layout_matches_format() {
        let mut record = Vec::new();
        postcard().encode_entry(&mut record, &entry()).unwrap();
        // Term 3, time 5, kind 1, then postcard: variant 0 (`Put`), a string of 1 byte, a list of 1 byte.
        assert_eq!(record[4..], [3, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 1, 0, 1, b'k', 1, 7]);
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&[2, 1, 0, 0, 0, 0, 0, 0]);
        hasher.update(&record[4..]);
        assert_eq!(record[..4], hasher.finalize().to_le_bytes());
        assert_eq!(postcard().decode_entry(0x0102, &record).unwrap(), entry());
    }

    #[test]
    fn corrupt_or_truncated_entry_is_rejected() {
        let mut record = Vec::new();
        postcard().encode_entry(&mut record, &entry()).unwrap();
        for bit in 0..record.len() * 8 {
            let mut corrupt = record.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            assert!(postcard().decode_entry(0x0102, &corrupt).is_err(), "bit {bit}");
        }
        for len in 0..record.len() {
            assert!(postcard().decode_entry(0x0102, &record[..len]).is_err(), "truncated to {len} bytes");
        }
        assert!(postcard().decode_entry(0x0103, &record).is_err(), "under another index");
    }
}
