//! The throughput of a snapshot over a `ByteNetwork`, and its effect on the heartbeats beside it.

use std::time::Duration;

use bytes::Bytes;
use futures::{TryStreamExt, stream};
use openconsensus::{
    AppliedState, BoxFuture, Fatal, InstallSnapshot, InstallSnapshotResponse, Receiver, SnapshotMeta,
    SnapshotStream, snapshot_stream,
};

use super::wire::Link;
use super::*;

const BLOCK_BYTES: usize = 64 << 10;

#[test]
fn a_snapshot_fills_much_of_a_distant_link() {
    for (bytes_max, blocks, rate_min) in [(1 << 20, 2000, 40e6), (64 << 10, 200, 10e6)] {
        let rate = send(blocks, Duration::ZERO, |link| {
            link.delay = ms(25);
            link.jitter = ms(1);
            link.bytes_per_second = Some(125_000_000);
            link.bytes_max = Some(bytes_max);
            link.is_declared = true;
        });
        assert!(rate_min < rate, "{rate:.0} B/s in calls of {bytes_max}");
    }
}

#[test]
fn a_snapshot_keeps_its_rate_while_one_call_in_twenty_fails() {
    let [clean, failing] = [0, 5].map(|percent| {
        send(200, Duration::ZERO, |link| {
            (link.bytes_max, link.is_declared) = (Some(64 << 10), true);
            (link.bytes_per_second, link.errors_percent) = (Some(5_000_000), percent);
        })
    });
    assert!(0.7 * clean < failing, "{failing:.0} of {clean:.0} B/s");
}

#[test]
fn chunks_leave_a_connection_for_heartbeats() {
    for (rate, pause, blocks) in [(None, ms(0), 400), (None, ms(400), 250), (Some(2_000_000), ms(0), 100)] {
        send(blocks, pause, |link| {
            link.delay = ms(7);
            link.bytes_per_second = rate;
            link.connections_max = Some(2);
        });
    }
}

#[test]
fn a_server_that_handles_one_call_at_a_time_takes_chunks_in_any_order() {
    let rate = send(400, Duration::ZERO, |link| {
        link.delay = ms(5);
        link.jitter = ms(4);
        link.is_serial = true;
    });
    assert!(40e6 < rate, "{rate:.0} B/s");
}

/// Sends `blocks` from the leader to the other voter, whose install pauses after each chunk. Returns the
/// bytes per second. With two voters, late heartbeats cost the quorum.
fn send(blocks: usize, pause: Duration, configure: impl FnOnce(&mut Link)) -> f64 {
    let sim = Sim::new(1);
    let wire = Wire::new(&sim, Api::Bytes);
    wire.set(configure);
    sim.run(async {
        let cluster = Cluster::of(&wire, 2).await;
        // The pools and servers go by node ids, so these networks share them with the voters.
        let sender = wire.network(1, "sender");
        let install = Arc::new(Install { wire: wire.clone(), pause });
        let _endpoint = wire.listen(2, "install".into(), wire.network(2, "install"), install);
        let meta = SnapshotMeta::of(&AppliedState::default(), None);
        let request = InstallSnapshot {
            recipient: Default::default(),
            term: 1,
            leader: 1,
            meta,
            part: Default::default(),
        };
        let data = stream::iter((0..blocks).map(|block| Ok(Bytes::from(vec![block as u8; BLOCK_BYTES]))));
        let began = wire.world.elapsed();
        let response =
            sender.send_snapshot(2, &"install".into(), request, snapshot_stream(data)).await.unwrap();
        assert_eq!(response.installed, Some((blocks * BLOCK_BYTES) as u64));
        let rate = (blocks * BLOCK_BYTES) as f64 / (wire.world.elapsed() - began).as_secs_f64();
        println!("{:.1} MB/s", rate / 1e6);
        assert!(cluster.try_write(10, ms(200)).await);
        assert_eq!(cluster.term(), cluster.first_term);
        rate
    })
}

/// Checks the order of the chunks, and responds with their total size.
struct Install {
    wire: Wire,
    pause: Duration,
}

impl Receiver<Kv> for Install {
    fn receive(&self, _: u64, _: Vec<Message<Kv>>) -> BoxFuture<'_, Result<(), Fatal>> {
        unreachable!("only a snapshot is sent")
    }

    fn receive_snapshot(
        &self,
        _: InstallSnapshot<Kv>,
        mut data: SnapshotStream,
    ) -> BoxFuture<'_, Result<InstallSnapshotResponse, Fatal>> {
        Box::pin(async move {
            let mut offset = 0;
            while let Some(chunk) = data.try_next().await.unwrap() {
                assert_eq!(chunk[0], (offset / BLOCK_BYTES) as u8);
                offset += chunk.len();
                self.wire.world.let_pass(self.pause).await;
            }
            Ok(InstallSnapshotResponse { term: 1, installed: Some(offset as u64), received: None })
        })
    }

    fn report_unreachable(&self, _: u64) {}
}
