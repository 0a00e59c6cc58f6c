//! `Impatient`: shortens the timeouts of a suite that has already failed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openconsensus::{Receiver, TypeConfig};

use super::{NetworkFactory, NetworkLimits, Started};
use crate::conformance::samples::Samples;

/// The timeout after a failure. One bug can make most checks time out, and the report appears only after the
/// last.
const PATIENCE: Duration = Duration::from_secs(2);

/// The user's factory, with a short timeout once `has_failed` is set.
pub(super) struct Impatient<'a, F> {
    pub(super) factory: &'a F,
    pub(super) has_failed: Arc<AtomicBool>,
}

impl<C: TypeConfig, F: Samples<C>> Samples<C> for Impatient<'_, F> {
    fn command(&self, number: u64, bytes: usize) -> C::Command {
        self.factory.command(number, bytes)
    }

    fn node_id(&self, number: u64) -> C::NodeId {
        self.factory.node_id(number)
    }

    fn node(&self, number: u64) -> C::Node {
        self.factory.node(number)
    }
}

impl<C: TypeConfig, F: NetworkFactory<C>> NetworkFactory<C> for Impatient<'_, F> {
    type Runtime = F::Runtime;
    type Network = F::Network;
    type Endpoint = F::Endpoint;

    fn runtime(&self) -> F::Runtime {
        self.factory.runtime()
    }

    fn start(
        &self,
        id: C::NodeId,
        place: Option<&C::Node>,
        receiver: Arc<dyn Receiver<C>>,
    ) -> impl Future<Output = Started<C, F::Network, F::Endpoint>> {
        self.factory.start(id, place, receiver)
    }

    fn stop(&self, endpoint: F::Endpoint) -> impl Future<Output = ()> {
        self.factory.stop(endpoint)
    }

    fn abandons_calls(&self) -> bool {
        self.factory.abandons_calls()
    }

    fn limits(&self) -> NetworkLimits {
        let mut limits = self.factory.limits();
        if self.has_failed.load(Ordering::Relaxed) {
            limits.patience = limits.patience.min(PATIENCE);
        }
        limits
    }
}
