//! A transport with latency, bandwidth, partitions and failing calls.

use std::io;

use openconsensus::ByteTransport;

use super::command::wire_bytes;
use super::machines::Network;
use super::stores::App;
use super::world::{US_PER_MS, costs, machine, now, sleep, world};
use crate::surroundings::{CONGESTED_BYTES_PER_MS, KIB, Sickness, THIN_DOWNLINK_BYTES_PER_MS};

/// Another address of any machine with priority 0. Calls to it hang once it has gone silent.
pub(super) const SECOND_ADDRESS: &str = "00";

/// The transport of the machine with this id.
pub(super) struct Transport(pub u64);

impl ByteTransport<App> for Transport {
    async fn call(&self, to: u64, address: &String, request: Vec<u8>) -> io::Result<Vec<u8>> {
        let (from, bytes) = (self.0, wire_bytes(&request));
        // A stopped process sends nothing more.
        server(from)?;
        if address == SECOND_ADDRESS && world(|world| world.is_second_address_silent) {
            return std::future::pending().await;
        }
        carry(from, to, if server(to).is_ok() { bytes } else { 0 }).await;
        let loses_entries = machine(from, |machine| machine.sickness) == Some(Sickness::LosesEntries);
        let is_rejected = loses_entries && KIB <= bytes
            || costs().call_bytes_max.is_some_and(|limit| limit < bytes)
            || fastrand::u64(..100) < costs().failing_calls_percent;
        world(|world| world.has_failed_calls |= is_rejected);
        let response = match server(to) {
            Ok(_) if is_rejected => Err(io::Error::other("a proxy has rejected the call")),
            Ok(server) => server.handle(request).await,
            Err(error) => Err(error),
        };
        carry(to, from, response.as_ref().map_or(0, |response| wire_bytes(response))).await;
        if fastrand::u64(..100) < costs().lost_responses_percent {
            world(|world| world.has_failed_calls = true);
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        response
    }
}

/// Takes the links between `id` and `peers` down for `time`.
pub(super) fn partition(id: u64, peers: impl IntoIterator<Item = u64>, time: u64) {
    let end = now() + time;
    machine(id, |machine| machine.back_at = end);
    for peer in peers {
        world(|world| world.partitions.extend([((id, peer), end), ((peer, id), end)]));
    }
}

fn server(id: u64) -> io::Result<Network> {
    let network = machine(id, |machine| Some(machine.process.as_ref()?.network.clone()));
    network.ok_or(io::ErrorKind::ConnectionRefused.into())
}

/// Carries `bytes` one way. A partition delays them until it ends, as TCP does.
async fn carry(from: u64, to: u64, bytes: u64) {
    let is_congested = machine(from, |machine| machine.sickness) == Some(Sickness::CongestedUplink);
    let rate = if is_congested { CONGESTED_BYTES_PER_MS } else { costs().uplink_bytes_per_ms };
    let turn_bytes = costs().turn * rate;
    for sent in (0..bytes).step_by(turn_bytes as usize) {
        let time_us = US_PER_MS * (bytes - sent).min(turn_bytes) / rate;
        let end_us = machine(from, |machine| {
            machine.uplink_free_at_us = machine.uplink_free_at_us.max(US_PER_MS * now()) + time_us;
            machine.uplink_free_at_us
        });
        sleep((end_us / US_PER_MS).saturating_sub(now())).await;
    }
    if machine(to, |machine| machine.sickness) == Some(Sickness::ThinDownlink) {
        receive_slowly(to, bytes).await;
    }
    let partition_end = world(|world| world.partitions.get(&(from, to)).copied());
    sleep(partition_end.map_or(0, |end| end.saturating_sub(now())) + costs().round_trip / 2).await;
}

/// The calls to a machine share its thin downlink fairly.
async fn receive_slowly(id: u64, bytes: u64) {
    const TURN_BYTES: u64 = 4 * KIB;
    for received in (0..bytes).step_by(TURN_BYTES as usize) {
        let time = (bytes - received).min(TURN_BYTES) / THIN_DOWNLINK_BYTES_PER_MS;
        let end = machine(id, |machine| {
            machine.downlink_free_at = machine.downlink_free_at.max(now()) + time;
            machine.downlink_free_at
        });
        sleep(end - now()).await;
    }
}
