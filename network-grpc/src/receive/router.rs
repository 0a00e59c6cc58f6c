//! `Services`: what an application serves beside its node, and how calls find it.

use std::convert::Infallible;
use std::fmt;
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;

use crate::receive::admission::Caller;

type Request = http::Request<Body>;
type Answer = BoxFuture<http::Response<Body>, Infallible>;
type Call = Arc<dyn Fn(Request) -> Answer + Send + Sync>;

/// gRPC services of an application, for [`GrpcServer`](crate::GrpcServer) to serve to clients:
/// `Services::default().with(ShopServer::new(shop))`. Cheap to clone.
#[derive(Clone, Default)]
pub struct Services {
    by_name: Vec<(&'static str, Call)>,
}

impl Services {
    /// Adds a service. If two have the same name, the first is served.
    #[must_use]
    pub fn with<S>(mut self, service: S) -> Self
    where
        S: Service<Request, Response = http::Response<Body>, Error = Infallible, Future: Send>,
        S: NamedService + Clone + Send + Sync + 'static,
    {
        let call = move |request| -> Answer {
            let mut service = service.clone();
            Box::pin(async move {
                poll_fn(|context| service.poll_ready(context)).await?;
                service.call(request).await
            })
        };
        self.by_name.push((S::NAME, Arc::new(call)));
        self
    }

    /// That which a request is for. `/shop.v1.Shop/Buy` is a call of `shop.v1.Shop`.
    fn of(&self, request: &Request) -> Option<&Call> {
        let name = request.uri().path().split('/').nth(1)?;
        self.by_name.iter().find(|(known, _)| *known == name).map(|(_, call)| call)
    }
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.by_name.iter().map(|(name, _)| name)).finish()
    }
}

/// All that is served on one port.
#[derive(Clone)]
pub(crate) struct Port {
    /// For peers, who introduce themselves.
    pub(crate) peers: Services,
    /// Only for callers who have a place as clients. `None` where there are no such places.
    pub(crate) clients: Option<Services>,
}

impl Port {
    fn answer(&self, mut request: Request) -> Answer {
        if let Some(call) = self.peers.of(&request) {
            return call(request);
        }
        let Some(clients) = &self.clients else {
            return refuse(Status::unimplemented("only peers are served on this port"));
        };
        if let Err(status) = Caller::admit_client(request.extensions_mut()) {
            return refuse(status);
        }
        match clients.of(&request) {
            Some(call) => call(request),
            None => refuse(Status::unimplemented("there is no such service on this port")),
        }
    }
}

impl Service<Request> for Port {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Answer;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Answer {
        self.answer(request)
    }
}

fn refuse(status: Status) -> Answer {
    Box::pin(ready(Ok(status.into_http())))
}
