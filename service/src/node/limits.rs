//! What clients may take of a node, so that it goes on for all others and for its peers.

use openconsensus_network_grpc::GrpcConfig;

use super::plan::Plan;
use crate::process::open_files;
use crate::process::outcome::{Failure, Result};
use crate::server::Intake;

/// Limits that fit together, and to the configuration.
#[derive(Clone, Debug)]
pub(super) struct Limits {
    client_connections: u64,
    request_bytes: usize,
    /// The most bytes of one request.
    pub(super) request_bytes_max: usize,
}

impl Limits {
    pub(super) fn new(plan: &Plan) -> Result<Self> {
        let config = &plan.config;
        // Twice the limit of a command: one that is over it is refused with the numbers, not cut off by the transport.
        let one = config.command_bytes_max.saturating_mul(2).saturating_add(1 << 20);
        if plan.request_bytes < one.saturating_mul(2) {
            return Err(Failure::usage(format!(
                "--request-bytes is {}: with commands of {} bytes a request may have {one}, and two must fit; allowed: {} \
                 or more",
                plan.request_bytes,
                config.command_bytes_max,
                one.saturating_mul(2)
            )));
        }
        let bytes = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        Ok(Self {
            client_connections: plan.client_connections,
            request_bytes: bytes(plan.request_bytes),
            request_bytes_max: bytes(one),
        })
    }

    /// The room for requests.
    pub(super) fn intake(&self) -> Intake {
        Intake::new(self.request_bytes, self.request_bytes_max)
    }

    /// The transport, with as many connections for clients as there may be open files for them.
    pub(super) fn transport(&self, cluster: &str) -> GrpcConfig {
        let client_connections_max = open_files::client_connections_max(self.client_connections);
        let default = GrpcConfig::new(cluster);
        // Peers must be able to replicate every command that a client may send. The transport allows 1 GiB.
        let message_bytes_max = (self.request_bytes_max as u64).clamp(default.message_bytes_max, 1 << 30);
        GrpcConfig { client_connections_max, message_bytes_max, ..default }
    }
}
