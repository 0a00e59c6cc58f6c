//! A model of a Multi-Raft host, which exchanges heartbeats with other hosts while its node is quiesced.

use std::time::{Duration, Instant};

use openconsensus::Message;
use openconsensus::engine::{Engine, HostHeartbeats, Input, Silent, Tick, ValidConfig};
use openconsensus::wire::{Body, HostIdentity, HostMessage};

use super::Test;

/// The only group.
const GROUP: u64 = 0;

/// A host with one node, which may quiesce.
#[derive(Clone, Debug)]
pub struct Host {
    beats: HostHeartbeats<Test>,
    process: u64,
    interval: Duration,
    /// When the next host heartbeats are due.
    pub ticks_at: Instant,
    /// Whether the node is registered as quiesced.
    is_watching: bool,
}

impl Host {
    /// A host that has just started.
    pub fn new(config: &ValidConfig, process: u64, now: Instant) -> Self {
        Self {
            beats: HostHeartbeats::new(Duration::from_millis(config.election_timeout_ms), now),
            process,
            interval: Duration::from_millis(config.heartbeat_interval_ms()),
            ticks_at: now,
            is_watching: false,
        }
    }

    /// For a quiesced node, the input that says when its leader's host was last heard. Step it before any
    /// other input.
    pub fn news(&self, engine: &Engine<Test>) -> Option<Input<Test>> {
        let leader = engine.leader().filter(|_| engine.is_resting())?;
        Some(Input::LeaderHostHeartbeat { at: self.beats.heard(leader)? })
    }

    /// Call after taking effects, to track whether the node is quiesced. Returns whether it has just
    /// quiesced.
    pub fn look(&mut self, now: Instant, engine: &Engine<Test>) -> bool {
        if self.is_watching == engine.is_resting() {
            return false;
        }
        self.is_watching = engine.is_resting();
        if !self.is_watching {
            self.beats.wakes(GROUP);
        }
        for peer in engine.relies_on() {
            self.beats.rests(now, GROUP, peer, &());
        }
        self.is_watching
    }

    /// Runs a heartbeat interval. Returns the hosts to send a heartbeat to, and the inputs for the node.
    pub fn tick(&mut self, now: Instant) -> (Vec<u64>, Vec<Input<Test>>) {
        self.ticks_at = now + self.interval;
        let Tick { beats, silent } = self.beats.tick(now);
        (beats.into_iter().map(|(host, ())| host).collect(), silence_inputs(silent))
    }

    /// This host's heartbeat.
    pub fn beat(&self) -> Message<Test> {
        let mut identity = HostIdentity::default();
        identity.incarnation = self.process;
        let heartbeat = HostMessage::Heartbeat { identity, digest: 0, wants_response: false, fault: None };
        Message::new(0, Body::Host(Box::new(heartbeat)))
    }

    /// Receives another host's heartbeat. Returns the inputs for the node.
    pub fn hear(&mut self, now: Instant, host: u64, message: &HostMessage) -> Vec<Input<Test>> {
        let HostMessage::Heartbeat { identity, .. } = message else { return Vec::new() };
        silence_inputs(self.beats.receive(now, host, identity.incarnation))
    }
}

fn silence_inputs(silent: Vec<Silent<Test>>) -> Vec<Input<Test>> {
    silent.into_iter().map(|Silent { host, heard_at, .. }| Input::HostSilent { host, heard_at }).collect()
}
