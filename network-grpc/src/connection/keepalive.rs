//! Distinguishes a dead connection from a slow one.
//!
//! An HTTP/2 ping queues after the data in socket buffers and tunnels, so a late response does not imply a
//! dead connection. Pings here only create traffic on idle connections, and any received byte proves
//! liveness.
//!
//! A node that only sends asks its peer for periodic empty responses. Application calls have no such
//! responses, so their sender extends the timeout by the time that its data may need to arrive.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{FutureExt, Stream, stream};
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint};

use crate::config::GrpcConfig;
use crate::connection::connector::{ByteStream, open_channel};
use crate::connection::guarded::{ByteCounts, Guarded, Traffic};

/// Disables the ping timeout of the HTTP/2 library.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_hours(365 * 24);

/// The allowance for sent data assumes a link of 250 kbit/s.
const ALLOWANCE_PER_BYTE: Duration = Duration::from_micros(32);
/// Enough for 4 MiB of socket buffer at 560 kbit/s.
const ALLOWANCE_MAX: Duration = Duration::from_mins(1);

const INTERVAL_KEY: &str = "openconsensus-keepalive-ms";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Keepalive {
    interval: Duration,
    silence_max: Duration,
    allowance_max: Duration,
}

impl Keepalive {
    /// For a connection whose remote end may send nothing while it receives.
    pub(crate) fn new(interval: Duration, timeout: Duration) -> Self {
        let [interval, timeout] =
            [interval, timeout].map(|time| time.clamp(Duration::from_millis(10), PING_TIMEOUT));
        Self { interval, silence_max: interval + timeout, allowance_max: ALLOWANCE_MAX }
    }

    /// For a connection with a call that [`request`]s empty responses.
    pub(crate) fn to_peer(config: &GrpcConfig) -> Self {
        Self {
            allowance_max: Duration::ZERO,
            ..Self::new(config.keepalive_interval(), config.keepalive_timeout())
        }
    }

    /// Opens a channel whose connections come from `dial` and are closed when they are dead.
    pub(crate) async fn connect<F>(
        self,
        endpoint: Endpoint,
        counts: Option<ByteCounts>,
        dial: impl Fn() -> F + Send + Sync + 'static,
    ) -> Result<Channel, tonic::transport::Error>
    where
        F: Future<Output = std::io::Result<Box<dyn ByteStream>>> + Send + 'static,
    {
        let guarded = move || {
            let (dialled, counts) = (dial(), counts.clone());
            async move {
                let stream = Guarded::new(dialled.await?, (), |traffic| self.dead(traffic)).counted(counts);
                Ok(Box::new(stream) as Box<dyn ByteStream>)
            }
            .boxed()
        };
        let endpoint = endpoint
            .http2_keep_alive_interval(self.interval)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true);
        open_channel(endpoint, Box::new(guarded)).await
    }

    /// Resolves when the connection is dead. It counts steps instead of reading the clock, so a pause of this
    /// process is one step.
    pub(crate) async fn dead(self, traffic: Arc<Traffic>) -> String {
        let mut remaining = self.silence_max;
        while !remaining.is_zero() {
            tokio::time::sleep(self.step()).await;
            let has_read = traffic.has_read.swap(false, Ordering::Relaxed);
            remaining = self.after_step(remaining, has_read, traffic.written.swap(0, Ordering::Relaxed));
        }
        format!("keepalive timed out: nothing was received for {} ms", self.silence_max.as_millis())
    }

    fn step(self) -> Duration {
        self.silence_max / 8
    }

    fn after_step(self, remaining: Duration, has_read: bool, written: usize) -> Duration {
        let allowance = ALLOWANCE_PER_BYTE * u32::try_from(written).unwrap_or(u32::MAX);
        let remaining = (remaining + allowance.min(self.allowance_max)).saturating_sub(self.step());
        remaining.clamp(
            if has_read { self.silence_max } else { Duration::ZERO },
            self.silence_max + self.allowance_max,
        )
    }
}

/// Asks the peer for empty responses.
pub(crate) fn request(config: &GrpcConfig, metadata: &mut MetadataMap) {
    metadata.insert(INTERVAL_KEY, config.keepalive_interval_ms.into());
}

/// Yields whenever the caller has asked for an empty response.
pub(crate) fn requested(metadata: &MetadataMap) -> impl Stream<Item = ()> + Send + use<> {
    let interval_ms = metadata.get(INTERVAL_KEY).and_then(|value| value.to_str().ok()?.parse::<u64>().ok());
    stream::unfold((), move |()| async move {
        tokio::time::sleep(Duration::from_millis(interval_ms?.max(10))).await;
        Some(((), ()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds that a connection survives without reading, if it writes `first` bytes and then `later`
    /// bytes a second.
    fn survives(keepalive: Keepalive, first: usize, later: usize) -> usize {
        let remaining = keepalive.after_step(keepalive.silence_max, true, first);
        let steps = std::iter::successors(Some(remaining), |remaining| {
            Some(keepalive.after_step(*remaining, false, later))
        });
        steps.take(1000).take_while(|remaining| !remaining.is_zero()).count()
    }

    #[test]
    fn sent_data_extends_timeout_only_for_clients() {
        let config = GrpcConfig { keepalive_interval_ms: 3000, ..GrpcConfig::new("c") };
        let client = Keepalive::new(config.keepalive_interval(), config.keepalive_timeout());
        assert_eq!(survives(client, 0, 0), 8);
        assert_eq!(survives(client, 0, 100), 9);
        assert_eq!(survives(client, 1_000_000, 0), 39);
        assert_eq!(survives(client, usize::MAX, 0), 67);
        assert_eq!(survives(client, 0, 250_000), 1000);
        assert_eq!(survives(Keepalive::to_peer(&config), usize::MAX, 250_000), 8);
    }
}
