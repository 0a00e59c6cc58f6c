//! The limits on clients, which keep one from starving other clients or the node's peers.

use openconsensus_network_grpc::GrpcConfig;

use super::plan::Plan;
use crate::process::open_files;
use crate::process::outcome::{Failure, Result};
use crate::server::Intake;

/// Client limits, validated against each other and the Raft configuration.
#[derive(Clone, Debug)]
pub(super) struct Limits {
    client_connections: u64,
    request_bytes: usize,
    /// The size limit of one request.
    pub(super) request_bytes_max: usize,
}

impl Limits {
    pub(super) fn new(plan: &Plan) -> Result<Self> {
        let config = &plan.config;
        // Twice the command limit, so that an oversized command gets an error with both sizes instead of a
        // transport error.
        let request_max = config.command_bytes_max.saturating_mul(2).saturating_add(1 << 20);
        if plan.request_bytes < request_max.saturating_mul(2) {
            return Err(Failure::usage(format!(
                "--request-bytes is {}: with commands of {} bytes a request may have {request_max}, and two must fit; allowed: {} \
                 or more",
                plan.request_bytes,
                config.command_bytes_max,
                request_max.saturating_mul(2)
            )));
        }
        let bytes = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        Ok(Self {
            client_connections: plan.client_connections,
            request_bytes: bytes(plan.request_bytes),
            request_bytes_max: bytes(request_max),
        })
    }

    /// The byte budget for pending requests.
    pub(super) fn intake(&self) -> Intake {
        Intake::new(self.request_bytes, self.request_bytes_max)
    }

    /// The transport settings, with client connections capped to fit the open-file limit.
    pub(super) fn transport(&self, plan: &Plan) -> GrpcConfig {
        let client_connections_max = open_files::client_connections_max(self.client_connections);
        let default = super::ports::config(plan);
        // Peers must also replicate a command that a higher limit has admitted, earlier or on the leader. So
        // only the memory budget bounds their messages. The transport allows 1 GiB.
        let message_bytes_max = (self.request_bytes as u64).clamp(default.message_bytes_max, 1 << 30);
        GrpcConfig { client_connections_max, message_bytes_max, ..default }
    }
}
