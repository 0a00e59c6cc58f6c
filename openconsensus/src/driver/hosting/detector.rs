//! A host's failure detection without the host, so that a simulator of engines can run it.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::engine::{Engine, Input, Silent};
use crate::message::Message;
use crate::message::host::{BUCKETS_PER_MESSAGE, HostMessage, bucket};
use crate::sync::lock;
use crate::types::{DeploymentId, GroupId, HostIdentity, StoreId, TypeConfig};

use super::host_context::{HostContext, HostState};
use super::monitor::{Actions, Monitor, Outgoing};
use super::presence::Presence;

const GROUP: GroupId = 0;

/// The monitor of a host with one replica. It exists for the engine simulator, and is not a stable API.
pub struct Detector<C: TypeConfig> {
    state: Arc<HostState<C>>,
    presence: Presence<C>,
}

impl<C: TypeConfig> Detector<C> {
    /// The detector of node `id`, whose minimum election timeout is `timeout`. `incarnation` must change at
    /// every start.
    pub fn new(id: C::NodeId, incarnation: u64, timeout: Duration, now: Instant) -> Self {
        let identity = HostIdentity { deployment: DeploymentId::NONE, store: StoreId::NONE, incarnation };
        let state = HostState::new(Monitor::new(C::host(id), identity, timeout, now));
        let context = HostContext { id, group: GROUP, data: Box::default(), host_state: state.clone() };
        let presence = Presence::new(&context);
        Self { state, presence }
    }

    /// Call before each step of the engine.
    pub fn before_step(&mut self, now: Instant, engine: &mut Engine<C>) {
        self.presence.before_visit(now, engine);
    }

    /// Call after taking the engine's effects.
    pub fn after_effects(&mut self, now: Instant, engine: &Engine<C>) {
        self.presence.after_visit(now, engine);
    }

    /// Call once per heartbeat interval. Passes each message and its host to `send`, and returns the inputs
    /// for the engine.
    pub fn tick(&mut self, now: Instant, mut send: impl FnMut(C::NodeId, Message<C>)) -> Vec<Input<C>> {
        let Actions { send: outgoing, silent, wake, down, up } = lock(&self.state.monitor).tick(now);
        for Outgoing { host, messages, .. } in outgoing {
            messages.into_iter().filter(concerns_group).for_each(|message| send(host, message));
        }
        let mut inputs = silence_inputs(silent);
        inputs.extend(wake.into_iter().map(|_| Input::Wake));
        inputs.extend(down.into_iter().map(|(_, host)| Input::HostDown { host }));
        inputs.extend(up.into_iter().map(|(_, host)| Input::HostUp { host }));
        inputs
    }

    /// Receives a message from the detector of host `from`, and returns the inputs for the engine.
    pub fn receive(&mut self, now: Instant, from: C::NodeId, message: &Message<C>) -> Vec<Input<C>> {
        let Some(message) = HostMessage::of(message) else { return Vec::new() };
        silence_inputs(lock(&self.state.monitor).receive(now, from, message))
    }
}

impl<C: TypeConfig> fmt::Debug for Detector<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Detector").finish_non_exhaustive()
    }
}

/// The digests of other buckets are always zero, and would cost a simulator 31 more messages per tick.
fn concerns_group<C: TypeConfig>(message: &Message<C>) -> bool {
    let Some(HostMessage::Buckets { first, .. }) = HostMessage::of(message) else { return true };
    (first as usize..first as usize + BUCKETS_PER_MESSAGE).contains(&bucket(GROUP))
}

fn silence_inputs<C: TypeConfig>(silent: Vec<Silent<C>>) -> Vec<Input<C>> {
    silent.into_iter().map(|Silent { host, heard_at, .. }| Input::HostSilent { host, heard_at }).collect()
}
