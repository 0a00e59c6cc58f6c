//! `Services`, the application's gRPC services, and the router that dispatches calls by service name.

use std::collections::BTreeSet;
use std::fmt;
use std::future::{poll_fn, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use http_body_util::BodyExt as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;

use crate::receive::admission::{Caller, ExemptCall, ON_BEHALF_OF_CLIENT_KEY, OnBehalfOfClient};

type Request = http::Request<Body>;
type ResponseFuture = BoxFuture<http::Response<Body>, !>;
type Handler = Arc<dyn Fn(Request) -> ResponseFuture + Send + Sync>;

/// The application's gRPC services, which [`GrpcServer`](crate::GrpcServer) serves to clients:
/// `Services::default().with(ShopServer::new(shop))`. Cheap to clone.
#[derive(Clone, Default)]
pub struct Services {
    by_name: Vec<(&'static str, Handler)>,
}

impl Services {
    /// Adds a service. If two have the same name, the first is served.
    #[must_use]
    pub fn with<S>(mut self, service: S) -> Self
    where
        S: Service<Request, Response = http::Response<Body>, Error = !, Future: Send>,
        S: NamedService + Clone + Send + Sync + 'static,
    {
        let call = move |request| -> ResponseFuture {
            let mut service = service.clone();
            Box::pin(async move {
                poll_fn(|context| service.poll_ready(context)).await?;
                service.call(request).await
            })
        };
        self.by_name.push((S::NAME, Arc::new(call)));
        self
    }

    /// Adds the services of `other`, with their middleware. If both have a service of one name, that of
    /// `self` is served.
    #[must_use]
    pub fn merge(mut self, other: Self) -> Self {
        self.by_name.extend(other.by_name);
        self
    }

    /// The names of the services, such as `shop.v1.Shop`: each once, in the order in which they were added.
    pub fn names(&self) -> impl Iterator<Item = &'static str> {
        let mut seen = BTreeSet::new();
        self.by_name.iter().map(|(name, _)| *name).filter(move |name| seen.insert(*name))
    }

    /// Wraps the services added so far in middleware, which responds to each request itself or passes it to
    /// [`Next`]. Services that are added or merged later are not wrapped. The middleware added last runs
    /// first.
    ///
    /// ```
    /// use openconsensus_network_grpc::{Services, is_admin};
    /// use tonic::Status;
    ///
    /// fn restrict_to_admins(services: Services) -> Services {
    ///     services.intercept(|request, next| {
    ///         if is_admin(request.extensions()) {
    ///             return next.call(request);
    ///         }
    ///         Box::pin(async { Ok(Status::permission_denied("this call needs an admin certificate").into_http()) })
    ///     })
    /// }
    /// ```
    #[must_use]
    pub fn intercept(
        mut self,
        middleware: impl Fn(http::Request<Body>, Next) -> BoxFuture<http::Response<Body>, !>
        + Send
        + Sync
        + 'static,
    ) -> Self {
        let middleware = Arc::new(middleware);
        for (_, handler) in &mut self.by_name {
            let (middleware, next) = (middleware.clone(), Next(handler.clone()));
            *handler = Arc::new(move |request| middleware(request, next.clone()));
        }
        self
    }

    /// The service that a request's path names. `/shop.v1.Shop/Buy` belongs to `shop.v1.Shop`.
    fn find_handler(&self, request: &Request) -> Option<&Handler> {
        let name = request.uri().path().split('/').nth(1)?;
        self.by_name.iter().find(|(known, _)| *known == name).map(|(_, call)| call)
    }
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.by_name.iter().map(|(name, _)| name)).finish()
    }
}

/// The service that the middleware of [`Services::intercept`] wraps. It is a tower [`Service`] that is always
/// ready. Cheap to clone.
#[derive(Clone)]
pub struct Next(Handler);

impl Next {
    /// Passes a request to the service.
    pub fn call(&self, request: http::Request<Body>) -> BoxFuture<http::Response<Body>, !> {
        (self.0)(request)
    }
}

impl Service<Request> for Next {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = ResponseFuture;

    /// The handler waits until the service is ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> ResponseFuture {
        (self.0)(request)
    }
}

impl fmt::Debug for Next {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Next").finish_non_exhaustive()
    }
}

/// Dispatches the calls on one port.
#[derive(Clone)]
pub(crate) struct Router {
    /// The Raft service, which checks its callers itself.
    pub(crate) peers: Services,
    /// The services for connections that are admitted as clients. `None` on a port for peers only.
    pub(crate) clients: Option<Services>,
    /// Whether the call at a path takes no client slot.
    pub(crate) is_exempt: fn(&str) -> bool,
}

impl Router {
    fn dispatch(&self, mut request: Request) -> ResponseFuture {
        if let Some(call) = self.peers.find_handler(&request) {
            return call(request);
        }
        let Some(clients) = &self.clients else {
            return reject(Status::unimplemented("only peers are served on this port"));
        };
        let is_exempt = (self.is_exempt)(request.uri().path());
        let exempt = match Caller::admit_client(request.extensions_mut(), is_exempt) {
            Ok(exempt) => exempt,
            Err(status) => return reject(status),
        };
        if request.headers().contains_key(ON_BEHALF_OF_CLIENT_KEY) {
            request.extensions_mut().insert(OnBehalfOfClient);
        }
        let Some(call) = clients.find_handler(&request) else {
            return reject(Status::unimplemented("there is no such service on this port"));
        };
        match exempt {
            Some(exempt) => hold_until_sent(exempt, call(request)),
            None => call(request),
        }
    }
}

impl Service<Request> for Router {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = ResponseFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> ResponseFuture {
        self.dispatch(request)
    }
}

fn hold_until_sent(call: ExemptCall, response: ResponseFuture) -> ResponseFuture {
    Box::pin(async move {
        let hold = move |error| {
            let _held = &call;
            error
        };
        Ok(response.await?.map(|body| Body::new(body.map_err(hold))))
    })
}

fn reject(status: Status) -> ResponseFuture {
    Box::pin(ready(Ok(status.into_http())))
}
