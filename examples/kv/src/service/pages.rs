//! Paged scans. Each reads one view of the state on blocking threads, at most one page ahead of the client.

use std::ops::Bound;
use std::time::Duration;

use openconsensus_redb::kv::{KvReader, KvView};
use openconsensus_service::unstable::ConcurrencyLimit;

use crate::format::escape;
use crate::proto::{ChecksumResponse, Failure, KeyValue, ScanPage, ScanRequest};
use openconsensus_service::server::outgoing::{Outgoing, ResponseStream, Stopped, UNREAD_MAX};
use openconsensus_service::unstable::failures::{failed as ended, not_ready};

/// The approximate size of a page, in bytes of keys and values.
const PAGE_BYTES: usize = 256 << 10;

/// Maximum keys in a page.
const PAGE_KEYS_MAX: usize = 4096;

/// The response stream of a scan.
pub(super) type Pages = ResponseStream<ScanPage>;

/// Runs scans and checksums, with limited concurrency.
#[derive(Debug)]
pub(super) struct Scans {
    reader: KvReader,
    scan_limit: ConcurrencyLimit,
    /// The time limit of a scan.
    time_max: Duration,
}

impl Scans {
    pub(super) fn new(reader: KvReader, scan_limit: ConcurrencyLimit, time_max: Duration) -> Self {
        Self { reader, scan_limit, time_max }
    }

    /// Scans a view of the current state.
    pub(super) async fn scan(&self, request: ScanRequest) -> Result<Pages, Failure> {
        let turn = self.scan_limit.acquire().await?;
        let view = self.reader.fresh_view().await.map_err(not_ready)?;
        let (outgoing, pages) = Outgoing::new(1);
        let time_max = self.time_max;
        tokio::spawn(async move {
            let mut last_sent: Option<String> = None;
            let sent =
                tokio::time::timeout(time_max, send_pages(view, &request, &mut last_sent, &outgoing)).await;
            drop(turn);
            let (cause, remedy) = match sent {
                Ok(Ok(()) | Err(End::Stopped(Stopped::Gone))) => return,
                Ok(Err(End::Failed(failure))) => return outgoing.end_with(Ok(failed(failure))),
                Ok(Err(End::Stopped(Stopped::Unread))) => {
                    (format!("the client read nothing for {} s", UNREAD_MAX.as_secs()), "read faster")
                }
                Err(_) => (
                    format!("it has lasted {} s, as long as a scan may", time_max.as_secs_f32()),
                    "start the node with a higher --scan-seconds",
                ),
            };
            let position = last_sent.map_or_else(
                || "before its first key".to_owned(),
                |key| format!("after key {}", escape(key.as_bytes())),
            );
            outgoing.end_with(Ok(failed(ended(format!(
                "the scan was ended {position}: {cause}; {remedy}, or start a new scan from there"
            )))));
        });
        Ok(pages)
    }

    /// The checksum of the current state.
    pub(super) async fn checksum(&self) -> Result<ChecksumResponse, Failure> {
        let turn = self.scan_limit.acquire().await?;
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
        // This reads the whole state, so it runs on a blocking thread.
        let read = tokio::task::spawn_blocking(read).await.map_err(not_ready)?;
        read.map_err(|error: std::io::Error| not_ready(error))
    }
}

/// A page that carries only a failure.
pub(super) fn failed(failure: Failure) -> ScanPage {
    ScanPage { failure: Some(failure), items: Vec::new() }
}

/// Why a scan ends before its last page.
enum End {
    Stopped(Stopped),
    Failed(Failure),
}

/// Sends the pages, and keeps the last key sent in `last_sent`.
async fn send_pages(
    mut view: KvView,
    request: &ScanRequest,
    last_sent: &mut Option<String>,
    outgoing: &Outgoing<ScanPage>,
) -> Result<(), End> {
    let mut left = if request.limit == 0 { u64::MAX } else { request.limit };
    while 0 < left {
        let start = last_sent.clone().map_or(Bound::Included(request.start.clone()), Bound::Excluded);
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
        *last_sent = Some(last);
    }
    Ok(())
}
