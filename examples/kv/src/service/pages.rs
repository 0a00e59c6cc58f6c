//! Scans in pages: one view of the state, read on other threads, a page ahead of the client at most.

use std::ops::Bound;
use std::time::Duration;

use openconsensus_redb::kv::{KvReader, KvView};
use openconsensus_service::server::Turns;

use crate::format::escape;
use crate::proto::{ChecksumResponse, Failure, KeyValue, ScanPage, ScanRequest};
use openconsensus_service::server::failures::{failed as ended, not_ready};
use openconsensus_service::server::outgoing::{Answers, Outgoing, Stopped, UNREAD_MAX};

/// A page has about so many bytes of keys and values,
const PAGE_BYTES: usize = 256 << 10;

/// and at most so many keys.
const PAGE_KEYS_MAX: usize = 4096;

/// The pages of a scan, as they are read.
pub(super) type Pages = Answers<ScanPage>;

/// Reads the whole state for clients, some at a time.
#[derive(Debug)]
pub(super) struct Scans {
    reader: KvReader,
    turns: Turns,
    /// How long one scan may last.
    time_max: Duration,
}

impl Scans {
    pub(super) fn new(reader: KvReader, turns: Turns, time_max: Duration) -> Self {
        Self { reader, turns, time_max }
    }

    /// Scans the state as it is now.
    pub(super) async fn scan(&self, request: ScanRequest) -> Result<Pages, Failure> {
        let turn = self.turns.acquire().await?;
        let view = self.reader.fresh_view().await.map_err(not_ready)?;
        let (outgoing, pages) = Outgoing::new(1);
        let time_max = self.time_max;
        tokio::spawn(async move {
            let mut seen: Option<String> = None;
            let sent = tokio::time::timeout(time_max, send_pages(view, &request, &mut seen, &outgoing)).await;
            drop(turn);
            let (why, instead) = match sent {
                Ok(Ok(()) | Err(End::Stopped(Stopped::Gone))) => return,
                Ok(Err(End::Failed(failure))) => return outgoing.end_with(Ok(failed(failure))),
                Ok(Err(End::Stopped(Stopped::Unread))) => {
                    (format!("nothing of it was read for {} s", UNREAD_MAX.as_secs()), "read faster")
                }
                Err(_) => (
                    format!("it has lasted {} s, as long as a scan may", time_max.as_secs_f32()),
                    "start the node with a higher --scan-seconds",
                ),
            };
            let place = seen.map_or_else(
                || "before its first key".to_owned(),
                |key| format!("after key {}", escape(key.as_bytes())),
            );
            outgoing.end_with(Ok(failed(ended(format!(
                "the scan was ended {place}: {why}; {instead}, or scan from there to see the rest as it is then"
            )))));
        });
        Ok(pages)
    }

    /// The checksum of the state as it is now.
    pub(super) async fn checksum(&self) -> Result<ChecksumResponse, Failure> {
        let turn = self.turns.acquire().await?;
        let view = self.reader.fresh_view().await.map_err(not_ready)?;
        let read = move || {
            let _turn = turn;
            let applied = view.last_applied()?;
            Ok(ChecksumResponse {
                failure: None,
                applied_index: applied.index,
                applied_term: applied.term,
                checksum: view.checksum()?.into(),
                keys: view.len()?,
            })
        };
        // On a thread of its own: it reads all that is stored.
        let read = tokio::task::spawn_blocking(read).await.map_err(not_ready)?;
        read.map_err(|error: std::io::Error| not_ready(error))
    }
}

/// Nothing but a failure.
pub(super) fn failed(failure: Failure) -> ScanPage {
    ScanPage { failure: Some(failure), items: Vec::new() }
}

/// Why a scan ends before its last page.
enum End {
    Stopped(Stopped),
    Failed(Failure),
}

/// Keeps in `seen` up to which key the pages have come.
async fn send_pages(
    mut view: KvView,
    request: &ScanRequest,
    seen: &mut Option<String>,
    outgoing: &Outgoing<ScanPage>,
) -> Result<(), End> {
    let mut left = if request.limit == 0 { u64::MAX } else { request.limit };
    while 0 < left {
        let start = seen.clone().map_or(Bound::Included(request.start.clone()), Bound::Excluded);
        let end = request.end.clone().map_or(Bound::Unbounded, Bound::Excluded);
        let keys_max = usize::try_from(left).unwrap_or(usize::MAX).min(PAGE_KEYS_MAX);
        let read = move || {
            let page = view.scan_page((start, end), keys_max, PAGE_BYTES);
            (view, page)
        };
        let (read_view, page) =
            tokio::task::spawn_blocking(read).await.map_err(|error| End::Failed(not_ready(error)))?;
        view = read_view;
        let mut page = page.map_err(|error| End::Failed(not_ready(error)))?;
        // A large pair gets its own page, which then fits gRPC's default limit.
        if 1 < page.len() {
            page.pop_if(|(key, value)| PAGE_BYTES < key.len() + value.len());
        }
        let Some((last, _)) = page.last() else { return Ok(()) };
        let last = last.clone();
        left -= page.len() as u64;
        let items = page.into_iter().map(|(key, value)| KeyValue { key, value }).collect();
        outgoing.send(Ok(ScanPage { failure: None, items })).await.map_err(End::Stopped)?;
        *seen = Some(last);
    }
    Ok(())
}
