//! Keeps the history of subscriptions across a graceful stop, after which no replay refills it.
//!
//! The file is safe to lose: a subscriber that lags then gets a gap. So it is not synced, and one that cannot
//! be read is ignored. It names the cluster and the last applied entry, which determine all earlier entries,
//! and is used only with a state that has both.
//!
//! It consists of [`HEADER`], the protobuf message [`Contents`], and the CRC-32 of both in little-endian
//! order.

use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;
use openconsensus::{ClusterId, LogId, LogTime};
use openconsensus_store_common::files;
use openconsensus_store_state::StoredConfig;
use prost::Message;

use super::data::AppliedFormat;
use super::recorded::{AppliedBatch, Decoded};
use crate::proto::data::{Applied, Encoding, SubscribeResponse};
use crate::server::history::{Format, History, SAVED_FILE};

/// Ends with the format's version.
const HEADER: &[u8] = b"openconsensus subscription history 1\n";

#[derive(Message)]
struct Contents {
    #[prost(bytes = "vec", tag = "1")]
    cluster: Vec<u8>,
    #[prost(uint64, tag = "2")]
    last_term: u64,
    #[prost(uint64, tag = "3")]
    last_index: u64,
    /// The pages are complete after this entry.
    #[prost(uint64, tag = "4")]
    after: u64,
    /// Each an encoded [`SubscribeResponse`], with payloads in MessagePack.
    #[prost(bytes = "bytes", repeated, tag = "5")]
    pages: Vec<Bytes>,
}

/// Writes `history`, whose last entry is `last`. Blocks.
pub(super) fn save<C: StoredConfig>(
    dir: &Path,
    history: &History<AppliedBatch<C>>,
    cluster: ClusterId,
    last: LogId,
) -> io::Result<()> {
    let (format, after) = (AppliedFormat::<C>::new(Encoding::MessagePack), history.oldest());
    if history.last() != last.index || after == last.index {
        return Ok(());
    }
    let (mut pages, mut upto) = (Vec::new(), after);
    while upto < last.index {
        let commands;
        (commands, upto) =
            history.page(&format, upto).map_err(|_| io::Error::other("the node still runs"))?;
        pages.push(AppliedFormat::<C>::page(commands, upto).encode_to_vec().into());
    }
    let cluster = cluster.bits().to_le_bytes().into();
    let mut data = HEADER.to_vec();
    Contents { cluster, last_term: last.term, last_index: last.index, after, pages }.encode(&mut data)?;
    let path = dir.join(SAVED_FILE);
    let mut file = files::private().create(true).truncate(true).open(&path)?;
    let written = file.write_all(&data).and_then(|()| file.write_all(&crc32fast::hash(&data).to_le_bytes()));
    // A full disk needs the space.
    written.inspect_err(|_| drop(std::fs::remove_file(&path)))
}

/// Fills the empty `history`, and returns the cluster and the last entry of the state to which it belongs.
/// Blocks.
pub(super) fn load<C: StoredConfig>(
    dir: &Path,
    history: &History<AppliedBatch<C>>,
) -> Option<(ClusterId, LogId)> {
    let file = Bytes::from(std::fs::read(dir.join(SAVED_FILE)).ok()?);
    let (data, checksum) = file.split_last_chunk()?;
    let contents =
        data.strip_prefix(HEADER).filter(|_| crc32fast::hash(data) == u32::from_le_bytes(*checksum))?;
    let Contents { cluster, last_term, last_index, after, pages } =
        Contents::decode(file.slice_ref(contents)).ok()?;
    let cluster = ClusterId::new(u128::from_le_bytes(cluster.try_into().ok()?));
    history.reset(after);
    for page in pages {
        let page_bytes = page.len();
        let SubscribeResponse { commands, upto, .. } = SubscribeResponse::decode(page).ok()?;
        let (last, bytes) =
            (commands.last().map(|last| last.index), page_bytes + commands.len() * size_of::<Decoded<C>>());
        match commands.into_iter().map(decode::<C>).collect() {
            Some(commands) => {
                history.add(&(history.last() + 1..upto + 1), AppliedBatch::Loaded(commands), last, bytes)
            }
            // The types have changed.
            None => history.reset(upto),
        }
    }
    Some((cluster, LogId::new(last_term, last_index)))
}

fn decode<C: StoredConfig>(
    Applied { index, timestamp_ms, command, response }: Applied,
) -> Option<Decoded<C>> {
    let (command, response) =
        (command?.parse(Encoding::MessagePack).ok()?, response?.parse(Encoding::MessagePack).ok()?);
    Some((index, LogTime::from_millis(timestamp_ms), command, response))
}
