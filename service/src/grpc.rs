//! The standard gRPC health and reflection services.

mod limited;
pub(crate) mod raw;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt as _};
use openconsensus_network_grpc::Services;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};
use tonic_reflection::server::Builder;

pub use limited::{Limit, LimitedCodec, embedded_messages};

const WATCH_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_BYTES_MAX: usize = 4096;

/// Adds `grpc.health.v1`, which reports `is_ready` for `service_name` and the empty name, and both versions
/// of server reflection.
///
/// # Panics
///
/// If `descriptors` is not an encoded `FileDescriptorSet`.
pub fn with_health_and_reflection(
    services: Services,
    service_name: &'static str,
    descriptors: &'static [u8],
    is_ready: impl Fn() -> BoxFuture<'static, bool> + Send + Sync + 'static,
) -> Services {
    add_standard_services(services, vec![service_name], &[descriptors], Arc::new(is_ready))
}

/// As [`with_health_and_reflection`], for several services and schemas.
pub(crate) fn add_standard_services(
    services: Services,
    names: Vec<&'static str>,
    descriptors: &[&'static [u8]],
    is_ready: Arc<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>,
) -> Services {
    let reflection = || {
        let all = descriptors.iter().copied().chain([tonic_health::pb::FILE_DESCRIPTOR_SET]);
        all.fold(Builder::configure(), Builder::register_encoded_file_descriptor_set)
    };
    let health = HealthServer::new(Probe { names, is_ready });
    let v1 = reflection().build_v1().expect("valid descriptors");
    let v1alpha = reflection().build_v1alpha().expect("valid descriptors");
    services
        .with(health.max_decoding_message_size(REQUEST_BYTES_MAX))
        .with(v1.max_decoding_message_size(REQUEST_BYTES_MAX))
        .with(v1alpha.max_decoding_message_size(REQUEST_BYTES_MAX))
}

/// Checks on demand, so the status is never stale and costs nothing without a caller.
#[derive(Clone)]
struct Probe {
    names: Vec<&'static str>,
    is_ready: Arc<dyn Fn() -> BoxFuture<'static, bool> + Send + Sync>,
}

impl Probe {
    async fn status(&self, service: &str) -> ServingStatus {
        if !service.is_empty() && !self.names.contains(&service) {
            return ServingStatus::ServiceUnknown;
        }
        if (self.is_ready)().await { ServingStatus::Serving } else { ServingStatus::NotServing }
    }
}

#[async_trait::async_trait]
impl Health for Probe {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match self.status(&request.get_ref().service).await {
            ServingStatus::ServiceUnknown => {
                Err(Status::not_found(format!("the service is {}", self.names.join(" or "))))
            }
            status => Ok(Response::new(HealthCheckResponse { status: status.into() })),
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let start = (self.clone(), request.into_inner().service, None);
        let changes = stream::unfold(start, |(probe, service, sent)| async move {
            loop {
                let status = probe.status(&service).await;
                if sent != Some(status) {
                    return Some((
                        Ok(HealthCheckResponse { status: status.into() }),
                        (probe, service, Some(status)),
                    ));
                }
                tokio::time::sleep(WATCH_INTERVAL).await;
            }
        });
        Ok(Response::new(changes.boxed()))
    }
}
