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
    if is_restricted(profile, request.uri().path()) && !is_admin(request.extensions()) {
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
pub(super) fn is_for_operators(profile: &Profile, path: &str) -> bool {
    let (service, method) = split(path);
    service == ADMIN_SERVICE
        || service == profile.admin_service && matches!(method, "Status" | "BeginSession")
        || is_restricted(profile, path)
}

/// Whether the call at `path` must work when clients hold all connection slots: probes, and the calls of operators and other nodes.
pub(super) fn is_exempt_from_limit(profile: &Profile, path: &str) -> bool {
    let (service, method) = split(path);
    is_for_operators(profile, path)
        || service == discovery::SERVICE
        || service == profile.admin_service && matches!(method, "Diagnose" | "Zones")
        || (service, method) == (tonic_health::pb::health_server::SERVICE_NAME, "Check")
}

/// Routers take the service from the first segment of the path, and the method from the last.
fn split(path: &str) -> (&str, &str) {
    (path.split('/').nth(1).unwrap_or_default(), path.rsplit('/').next().unwrap_or_default())
}

fn is_restricted(profile: &Profile, path: &str) -> bool {
    let (service, method) = split(path);
    let is_admin_service = [ADMIN_SERVICE, profile.admin_service].contains(&service);
    service == FenceService::NAME
        || service == discovery::SERVICE && method != "Probe"
        || is_admin_service && RESTRICTED.contains(&method)
}
