//! Collects the messages of all groups into one batch for each peer host.

use crate::message::Message;
use crate::types::TypeConfig;

#[derive(Default)]
pub(crate) struct Outbox<C: TypeConfig> {
    routes: Vec<Route<C>>,
}

struct Route<C: TypeConfig> {
    host: C::NodeId,
    /// `None` for the peer's inbound route.
    node: Option<C::Node>,
    messages: Vec<Message<C>>,
    /// The size of the largest recent batch, as an estimate of the next.
    expected: usize,
    /// Flushes since the route was last used.
    unused: u8,
}

impl<C: TypeConfig> Outbox<C> {
    /// The batch for `host` at the address `node`.
    pub(crate) fn batch(&mut self, host: C::NodeId, node: Option<&C::Node>) -> &mut Vec<Message<C>> {
        let known = self.routes.iter().position(|route| route.host == host && route.node.as_ref() == node);
        let at = known.unwrap_or_else(|| {
            self.routes.push(Route {
                host,
                node: node.cloned(),
                messages: Vec::new(),
                expected: 1,
                unused: 0,
            });
            self.routes.len() - 1
        });
        let route = &mut self.routes[at];
        if route.messages.is_empty() {
            route.messages.reserve_exact(route.expected);
        }
        &mut route.messages
    }

    pub(crate) fn flush(&mut self, mut send: impl FnMut(C::NodeId, Option<&C::Node>, Vec<Message<C>>)) {
        self.routes.retain_mut(|route| {
            if route.messages.is_empty() {
                route.unused += 1;
            } else {
                (route.expected, route.unused) = (route.messages.len().max(route.expected * 3 / 4), 0);
                send(route.host, route.node.as_ref(), std::mem::take(&mut route.messages));
            }
            route.unused < u8::MAX
        });
    }
}
