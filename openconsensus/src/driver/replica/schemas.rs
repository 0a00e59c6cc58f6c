//! Asks the network for the schemas of other nodes.

use std::pin::pin;
use std::time::Duration;

use anyerror::AnyError;
use futures::future::join_all;
use futures::{FutureExt, select_biased};

use crate::clock::reached;
use crate::driver::round::Round;
use crate::driver::state::item::SchemaQuery;
use crate::driver::state::task::supervised;
use crate::network::NetworkError;
use crate::type_config::TypeConfig;

use super::Replica;

impl<C: TypeConfig> Replica<C> {
    pub(super) fn query_schemas(&self, round: &Round<C>, SchemaQuery { candidates, reply }: SchemaQuery<C>) {
        let membership = self.engine.membership();
        let nodes = match candidates {
            // A mistaken address for a member must not redirect the connection to it.
            Some(nodes) => nodes.into_iter().filter(|(id, _)| !membership.is_member(*id)).collect(),
            None => membership.nodes().clone(),
        };
        let timeout_ms = 2 * self.shared.config().election_timeout_ms_max();
        let deadline = round.now + Duration::from_millis(timeout_ms);
        let queries = join_all(nodes.into_iter().map(|(id, node)| {
            let query = (id != self.shared.id).then(|| round.environment.peer_schema(C::host(id), &node));
            let clock = self.shared.clock.clone();
            async move {
                let Some(query) = query else { return (id, Ok(C::SCHEMA)) };
                select_biased! {
                    schema = query.fuse() => (id, schema),
                    () = pin!(reached(&*clock, deadline).fuse()) => {
                        let reason = AnyError::error(format!("no response within {timeout_ms} ms"));
                        (id, Err(NetworkError::Unreachable(reason)))
                    }
                }
            }
        }));
        round.environment.spawn(Box::pin(supervised(self.shared.clone(), async move {
            // The caller may have given up.
            let _ = reply.send(queries.await.into_iter().collect());
            Ok(())
        })));
    }
}
