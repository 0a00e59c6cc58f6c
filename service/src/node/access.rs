//! Restricts administration to the holders of an admin certificate.

use openconsensus_network_grpc::cluster::FenceService;
use openconsensus_network_grpc::is_admin;
use tonic::Status;
use tonic::codegen::http::Request;
use tonic::server::NamedService;

use super::discovery;
use crate::Profile;
use crate::proto::ADMIN_SERVICE;
use crate::server::RESTRICTED;

/// Rejects a restricted call from a client without an admin certificate.
pub(super) fn check<B>(profile: &Profile, cluster: &str, request: &Request<B>) -> Result<(), Status> {
    if is_restricted(request.uri().path()) && !is_admin(request.extensions()) {
        return Err(Status::permission_denied(format!(
            "this call needs an admin certificate: use admin.pem, which `{} certs DIR` adds to the directory of its CA, or have your \
             CA issue the DNS name admin.{cluster}.openconsensus. To let every client administer the cluster, start the nodes with \
             --tls-clients-administer",
            profile.name
        )));
    }
    Ok(())
}

/// Whether `path` is that of a call with which an operator inspects or repairs the cluster.
pub(super) fn is_for_operators(path: &str) -> bool {
    split(path).0 == ADMIN_SERVICE || is_restricted(path)
}

/// Whether the call at `path` must work when clients hold all connection slots: probes, and the calls of
/// operators and other nodes.
pub(super) fn is_exempt_from_limit(path: &str) -> bool {
    let (service, method) = split(path);
    is_for_operators(path)
        || service == discovery::SERVICE
        || (service, method) == (tonic_health::pb::health_server::SERVICE_NAME, "Check")
}

/// Routers take the service from the first segment of the path, and the method from the last.
fn split(path: &str) -> (&str, &str) {
    (path.split('/').nth(1).unwrap_or_default(), path.rsplit('/').next().unwrap_or_default())
}

fn is_restricted(path: &str) -> bool {
    let (service, method) = split(path);
    service == FenceService::NAME
        || service == discovery::SERVICE && method != "Probe"
        || service == ADMIN_SERVICE && RESTRICTED.contains(&method)
}
