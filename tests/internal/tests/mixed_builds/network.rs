//! Connects different builds, and exchanges their schemas as a handshake would.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openconsensus::wire::Body;
use openconsensus::{AnyError, BoxFuture, Message, NetworkError, Schema};
use openconsensus_tests::sim_runtime::{SimRuntime, fleet};

use super::builds::{Build, Wire};

/// The running builds, and the faults between them.
#[derive(Default)]
pub(super) struct Links {
    pub(super) builds: BTreeMap<u64, Build>,
    /// Directed links that drop every message.
    pub(super) cut: BTreeSet<(u64, u64)>,
    /// Nodes that get no entries, commit index or snapshot.
    pub(super) lagging: BTreeSet<u64>,
    /// Nodes whose network reports the `New` schema for every peer.
    pub(super) misinformed: BTreeSet<u64>,
    pub(super) handshake: Duration,
}

impl Links {
    /// Simulates a handshake from `id` to `peer`, and returns the peer's schema. `None` if the link is cut.
    fn connect(&self, id: u64, peer: u64) -> Option<Result<Schema, NetworkError>> {
        if self.cut.contains(&(id, peer)) {
            return None;
        }
        let (Some(local), Some(remote)) = (self.builds.get(&id), self.builds.get(&peer)) else {
            return Some(Err(NetworkError::Unreachable(AnyError::error("it is down"))));
        };
        let checked = local.schema().check_peer(&remote.schema());
        Some(checked.map(|()| remote.schema()).map_err(|error| NetworkError::Refused(AnyError::error(error))))
    }
}

/// The fleet's handle to the links, and the clock of their handshakes.
pub(super) struct SharedLinks(pub(super) Arc<Mutex<Links>>, pub(super) SimRuntime);

impl fleet::Links<Wire> for SharedLinks {
    fn delivers(&mut self, id: u64, peer: u64, message: &mut Message<Wire>) -> bool {
        let links = self.0.lock().unwrap();
        let is_lost = matches!(message.body, Body::Append { .. } | Body::Commit { .. })
            && links.lagging.contains(&peer);
        !is_lost && matches!(links.connect(id, peer), Some(Ok(_)))
    }

    fn delivers_snapshot(&self, id: u64, peer: u64) -> bool {
        let links = self.0.lock().unwrap();
        matches!(links.connect(id, peer), Some(Ok(_))) && !links.lagging.contains(&peer)
    }

    fn peer_schema(&self, id: u64, peer: u64) -> BoxFuture<'static, Result<Schema, NetworkError>> {
        let (links, world) = (self.0.clone(), self.1.clone());
        Box::pin(async move {
            let (handshake, is_misinformed) = {
                let links = links.lock().unwrap();
                (links.handshake, links.misinformed.contains(&id))
            };
            if is_misinformed {
                return Ok(Build::New.schema());
            }
            world.let_pass(handshake).await;
            let response = links.lock().unwrap().connect(id, peer);
            match response {
                Some(response) => response,
                None => std::future::pending().await,
            }
        })
    }
}
