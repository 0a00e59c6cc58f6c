//! Which requests a client's certificate allows: those that use the data, or only read the deployment's
//! condition.

use crate::command::Command;
use crate::control::Query;
use crate::limits::invalid;
use crate::protocol::{Failure, Request};

pub(crate) fn clients_may_send(request: &Request) -> bool {
    match request {
        Request::Get { .. }
        | Request::Scan { .. }
        | Request::Locate(_)
        | Request::Time
        | Request::Map
        | Request::Why(_) => true,
        Request::Change { command, .. } | Request::Restore { command, .. } => clients_may_propose(command),
        Request::Close(_) | Request::Report(_) | Request::Wish(_) => false,
    }
}

fn clients_may_propose(command: &Command) -> bool {
    match command {
        Command::Write { .. }
        | Command::Lock { .. }
        | Command::Commit { .. }
        | Command::GiveUp { .. }
        | Command::LookAt { .. }
        | Command::Restoring { .. } => true,
        Command::Collect { .. }
        | Command::Begin(_)
        | Command::Split { .. }
        | Command::Close { .. }
        | Command::Join { .. }
        | Command::Directory(_) => false,
    }
}

pub(crate) fn clients_may_query(query: &Query) -> bool {
    match query {
        Query::Hello(None) | Query::Overview | Query::Diagnosis | Query::Incarnation | Query::Confirm(_) => {
            true
        }
        Query::Hello(Some(_)) | Query::Join(_) | Query::Report(..) | Query::Heartbeat(..) | Query::Growth => {
            false
        }
    }
}

/// The response to any other request.
pub(crate) fn denial() -> Failure {
    invalid(
        "it needs an admin certificate: use admin.pem, which `kv certs --cluster shards DIR` adds to the directory of its CA, or have \
         your CA issue the DNS name admin.shards.openconsensus. To let every client administer the deployment, start the hosts with \
         --tls-clients-administer",
    )
}
