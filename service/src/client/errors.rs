//! What a gRPC error says about its request.

use std::error::Error;

use openconsensus_network_grpc::{CONNECTION_LIMIT_KEY, Untrusted};
use tonic::{Code, Status};

/// Whether either side has rejected the other's certificate, or its lack of one.
pub(crate) fn is_untrusted(status: &Status) -> bool {
    status.code() == Code::Unauthenticated || Untrusted::is_cause_of(status)
}

/// Whether the connection has failed. If not, the node has sent the status.
pub(super) fn is_broken(status: &Status) -> bool {
    status.source().is_some()
}

/// Whether the node has rejected the call because it has no slot for the connection.
pub(super) fn is_over_limit(status: &Status) -> bool {
    status.metadata().contains_key(CONNECTION_LIMIT_KEY)
}

/// Whether the request cannot have reached a node.
pub(crate) fn is_not_sent(status: &Status) -> bool {
    causes(status).any(|error| {
        // Connecting failed.
        error.is::<tonic::ConnectError>()
            // The connection closed while the request was still queued.
            || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
    })
}

/// The message of `status`, followed by the causes that it omits.
pub(crate) fn describe(status: &Status) -> String {
    let mut text = if status.message().is_empty() {
        status.code().description().to_owned()
    } else {
        status.message().to_owned()
    };
    // tonic's wrapper says only "transport error".
    let telling = causes(status).filter(|cause| !cause.is::<tonic::transport::Error>());
    for cause in telling.map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    let mut next = status.source();
    std::iter::from_fn(move || {
        let error = next?;
        next = error.source();
        Some(error)
    })
}
