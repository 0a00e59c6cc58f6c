//! The snapshot format: checksummed frames, independent of how the network chunks them.
//!
//! The frames are, in order: one `Start` with the applied state, the session rows, the pairs in ascending key
//! order, and one `End` with the counts and the checksum of the pairs. Each frame is the length and the
//! CRC-32 of its body, as little-endian `u32`s, and then the body: a [`Frame`] in postcard.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openconsensus::{AppliedState, SnapshotMeta};
use serde::{Deserialize, Serialize};

use crate::kv::{Checksum, Kv};
use crate::reader::KvView;

/// The format version. The decoder rejects any other.
const FORMAT: u32 = 3;

/// The target frame size, small enough for one message on any network.
const FRAME_BYTES: usize = 64 << 10;

/// Length and checksum.
const HEADER_BYTES: usize = 8;

#[derive(Debug, Serialize, Deserialize)]
enum Frame {
    Start { format: u32, applied: AppliedState<Kv> },
    Sessions(Vec<([u8; 24], Bytes)>),
    Pairs(Vec<(String, Bytes)>),
    End { rows: u64, pairs: u64, checksum: u32 },
}

/// The metadata of a snapshot of `state`. The size is unknown until it is encoded.
pub(crate) fn meta_of(state: &KvView) -> SnapshotMeta<Kv> {
    SnapshotMeta::of(&state.applied, None)
}

/// Lazily encodes `state`, yielding one frame per item.
pub(crate) fn encode(state: &KvView) -> impl Iterator<Item = io::Result<Bytes>> {
    let start = Frame::Start { format: FORMAT, applied: (*state.applied).clone() };
    let mut rows = state.sessions.iter().map(|(key, row)| (*key, row.clone()));
    let sessions = std::iter::from_fn(move || {
        let frame = take_frame(&mut rows, |(key, row)| key.len() + row.len());
        (!frame.is_empty()).then_some(Frame::Sessions(frame))
    });
    let mut pairs = state.pairs.iter().map(|(key, value)| (key.clone(), value.clone()));
    let mut checksum = Some((0, Checksum::new()));
    let rows = state.sessions.size() as u64;
    let pairs_and_end = std::iter::from_fn(move || {
        let frame = take_frame(&mut pairs, |(key, value)| key.len() + value.len());
        if frame.is_empty() {
            let (pairs, checksum) = checksum.take()?;
            return Some(Frame::End { rows, pairs, checksum: checksum.finish() });
        }
        let (count, checksum) = checksum.as_mut()?;
        *count += frame.len() as u64;
        frame.iter().for_each(|(key, value)| checksum.add(key, value));
        Some(Frame::Pairs(frame))
    });
    std::iter::once(start).chain(sessions).chain(pairs_and_end).map(|frame| encode_frame(&frame))
}

/// Takes items until they fill a frame.
fn take_frame<T>(items: &mut impl Iterator<Item = T>, bytes_of: impl Fn(&T) -> usize) -> Vec<T> {
    let mut frame = Vec::new();
    let mut bytes = 0;
    while bytes < FRAME_BYTES
        && let Some(item) = items.next()
    {
        bytes += bytes_of(&item);
        frame.push(item);
    }
    frame
}

fn encode_frame(frame: &Frame) -> io::Result<Bytes> {
    let body = postcard::to_vec(frame).map_err(io::Error::other)?;
    let length = u32::try_from(body.len()).map_err(|_| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("a frame of {} bytes is too large for a snapshot", body.len()),
        )
    })?;
    let mut bytes = BytesMut::with_capacity(HEADER_BYTES + body.len());
    bytes.put_u32_le(length);
    bytes.put_u32_le(crc32fast::hash(&body));
    bytes.put_slice(&body);
    Ok(bytes.freeze())
}

/// Rebuilds a state from snapshot chunks of any size.
#[derive(Debug)]
pub(crate) struct Decoder {
    meta: SnapshotMeta<Kv>,
    /// The bytes of an incomplete frame.
    buffer: BytesMut,
    state: KvView,
    last_key: Option<String>,
    checksum: Checksum,
    progress: Progress,
}

#[derive(Debug, PartialEq, Eq)]
enum Progress {
    BeforeStart,
    Pairs,
    Ended,
}

impl Decoder {
    /// A decoder that checks the snapshot against `meta`.
    pub(crate) fn new(meta: SnapshotMeta<Kv>) -> Self {
        let applied = meta.applied_state();
        let state = KvView { applied: applied.into(), ..KvView::default() };
        Self {
            meta,
            buffer: BytesMut::new(),
            state,
            last_key: None,
            checksum: Checksum::new(),
            progress: Progress::BeforeStart,
        }
    }

    /// Decodes the next chunk.
    pub(crate) fn add(&mut self, chunk: &Bytes) -> io::Result<()> {
        self.buffer.extend_from_slice(chunk);
        while let Some(frame) = self.next_frame()? {
            self.on_frame(frame)?;
        }
        Ok(())
    }

    /// Returns the state, or an error if the snapshot is truncated.
    pub(crate) fn finish(self) -> io::Result<KvView> {
        if self.progress != Progress::Ended {
            return Err(corrupt(format!("it is truncated after {} pairs", self.state.len())));
        }
        Ok(self.state)
    }

    fn next_frame(&mut self) -> io::Result<Option<Frame>> {
        if self.buffer.len() < HEADER_BYTES {
            return Ok(None);
        }
        let mut header = &self.buffer[..HEADER_BYTES];
        let (length, checksum) = (header.get_u32_le() as usize, header.get_u32_le());
        // Zeroed bytes would pass as an intact frame, because the checksum of an empty body is 0.
        if length == 0 {
            return Err(corrupt("a frame is empty".into()));
        }
        if self.buffer.len() - HEADER_BYTES < length {
            return Ok(None);
        }
        self.buffer.advance(HEADER_BYTES);
        let body = self.buffer.split_to(length);
        let actual = crc32fast::hash(&body);
        if actual != checksum {
            return Err(corrupt(format!(
                "a frame of {length} bytes has the checksum {actual:08x}, not {checksum:08x}"
            )));
        }
        postcard::from_bytes(&body)
            .map(Some)
            .map_err(openconsensus::unstable::explain_postcard)
            .map_err(|error| unsupported(format!("a frame cannot be decoded: {error}")))
    }

    fn on_frame(&mut self, frame: Frame) -> io::Result<()> {
        match (&self.progress, frame) {
            (Progress::BeforeStart, Frame::Start { format, applied }) => self.on_start(format, &applied),
            (Progress::Pairs, Frame::Pairs(pairs)) => {
                pairs.into_iter().try_for_each(|(key, value)| self.on_pair(key, value))
            }
            (Progress::Pairs, Frame::Sessions(rows)) => {
                rows.into_iter().for_each(|(key, row)| self.state.sessions.insert_mut(key, row));
                Ok(())
            }
            (Progress::Pairs, Frame::End { rows, pairs, checksum }) => self.on_end(rows, pairs, checksum),
            (Progress::BeforeStart | Progress::Pairs | Progress::Ended, frame) => {
                let kind = match frame {
                    Frame::Start { .. } => "start",
                    Frame::Sessions(_) => "sessions",
                    Frame::Pairs(_) => "pairs",
                    Frame::End { .. } => "end",
                };
                Err(corrupt(format!("a frame of kind {kind} is out of place")))
            }
        }
    }

    fn on_start(&mut self, format: u32, applied: &AppliedState<Kv>) -> io::Result<()> {
        if format != FORMAT {
            return Err(unsupported(format!("its format is {format}, not {FORMAT}")));
        }
        if *applied != self.meta.applied_state() {
            return Err(corrupt(format!(
                "it covers entries up to {}, but was announced to cover those up to {}",
                applied.last_applied, self.meta.last
            )));
        }
        self.progress = Progress::Pairs;
        Ok(())
    }

    fn on_pair(&mut self, key: String, value: Bytes) -> io::Result<()> {
        if let Some(last_key) = &self.last_key
            && key <= *last_key
        {
            return Err(corrupt("its keys are out of order".into()));
        }
        self.checksum.add(&key, &value);
        self.last_key = Some(key.clone());
        self.state.pairs.insert_mut(key, value);
        Ok(())
    }

    fn on_end(&mut self, rows: u64, pairs: u64, checksum: u32) -> io::Result<()> {
        if rows != self.state.sessions.size() as u64 {
            return Err(corrupt(format!(
                "it has {} rows of sessions, not {rows}",
                self.state.sessions.size()
            )));
        }
        let actual = std::mem::take(&mut self.checksum).finish();
        if pairs != self.state.len() as u64 || checksum != actual {
            return Err(corrupt(format!(
                "it has {} pairs with the checksum {actual:08x}, not {pairs} with {checksum:08x}",
                self.state.len()
            )));
        }
        self.progress = Progress::Ended;
        Ok(())
    }
}

fn corrupt(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the snapshot is corrupt: {what}"))
}

/// The error for a frame that has a valid checksum, but that this version cannot decode.
fn unsupported(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, format!("the snapshot is intact but unsupported: {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(pairs: usize) -> KvView {
        let mut state = KvView::default();
        for number in 0..pairs {
            state.pairs.insert_mut(format!("key {number}"), vec![number as u8; number % 3000].into());
        }
        let last_applied = openconsensus::LogId::new(2, pairs as u64);
        state.applied = AppliedState { last_applied, ..AppliedState::default() }.into();
        state
    }

    fn bytes_of(state: &KvView) -> Vec<u8> {
        encode(state).flat_map(|frame| frame.unwrap()).collect()
    }

    /// Decodes `bytes` as the snapshot of `state`, in chunks of `chunk` bytes.
    fn decode(state: &KvView, bytes: &[u8], chunk: usize) -> io::Result<KvView> {
        let mut decoder = Decoder::new(meta_of(state));
        for chunk in bytes.chunks(chunk) {
            decoder.add(&Bytes::copy_from_slice(chunk))?;
        }
        decoder.finish()
    }

    #[test]
    fn round_trips_with_any_chunk_size() {
        for pairs in [0, 1, 500] {
            let state = state(pairs);
            let bytes = bytes_of(&state);
            for chunk in [3, 1000, 1 << 20] {
                let read = decode(&state, &bytes, chunk).unwrap();
                assert_eq!(read.pairs, state.pairs);
                assert_eq!(read.applied, state.applied);
            }
        }
    }

    #[test]
    fn frame_size_is_bounded() {
        let frames: Vec<usize> = encode(&state(1500)).map(|frame| frame.unwrap().len()).collect();
        assert!(5 < frames.len(), "{frames:?}");
        assert!(frames.iter().all(|bytes| *bytes < FRAME_BYTES + 10_000), "{frames:?}");
    }

    #[test]
    fn detects_corruption_and_truncation_at_every_byte() {
        let state = state(12);
        let bytes = bytes_of(&state);
        for offset in 0..bytes.len() {
            let mut corrupt = bytes.clone();
            corrupt[offset] ^= 0x10;
            let error = decode(&state, &corrupt, 50).expect_err("a corrupt byte must be detected");
            assert_eq!(error.kind(), io::ErrorKind::InvalidData, "byte {offset}");
            assert!(decode(&state, &bytes[..offset], 50).is_err(), "truncated at byte {offset}");
        }
    }

    #[test]
    fn intact_snapshot_of_another_format_is_unsupported() {
        let state = state(3);
        let newer =
            encode_frame(&Frame::Start { format: FORMAT + 1, applied: (*state.applied).clone() }).unwrap();
        let unknown_kind = [&1_u32.to_le_bytes()[..], &crc32fast::hash(&[99]).to_le_bytes(), &[99]].concat();
        for bytes in [&newer[..], &unknown_kind] {
            let error = decode(&state, bytes, 50).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::Unsupported, "{error}");
        }
    }

    #[test]
    fn zeroed_snapshot_is_corrupt() {
        let error = decode(&state(3), &[0; 100], 50).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");
        assert!(error.to_string().contains("is corrupt"), "{error}");
    }

    #[test]
    fn rejects_snapshot_that_differs_from_its_meta() {
        let error = decode(&state(3), &bytes_of(&state(4)), 50).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the snapshot is corrupt: it covers entries up to 4(t2), but was announced to cover those up to 3(t2)"
        );
    }

    #[test]
    fn rejects_frames_out_of_order() {
        let state = state(40);
        let frames: Vec<Bytes> = encode(&state).map(Result::unwrap).collect();
        let [start, pairs, end] = frames.as_slice() else { panic!("three frames expected") };
        for order in [
            vec![pairs, end],
            vec![start, start, pairs, end],
            vec![start, pairs, pairs, end],
            vec![start, end],
            vec![start, pairs, end, pairs],
        ] {
            let bytes: Vec<u8> = order.into_iter().flatten().copied().collect();
            assert!(decode(&state, &bytes, 1000).is_err());
        }
    }
}
