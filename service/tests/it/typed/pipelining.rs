//! A client that sends small requests much faster than they are served.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use openconsensus_network_grpc::{GrpcConfig, GrpcServer};
use openconsensus_service::server::RequestPermits;
use openconsensus_service::unstable::Intake;
use tonic::Code;
use tonic::codegen::Service as _;

use super::*;

/// A gRPC message of two bytes.
const REQUEST: &[u8] = &[0, 0, 0, 0, 2, 8, 1];
/// With a window of 256 KiB, HTTP/2 closes a connection on which 1,053 of them are unread.
const REQUESTS: usize = 6000;

/// Reads the first requests of the call `Slow`, and the others after a call of `Release`. Its status has the
/// number of requests.
#[derive(Clone)]
struct Slow(Arc<Semaphore>);

impl NamedService for Slow {
    const NAME: &str = "Test";
}

impl tonic::codegen::Service<http::Request<Body>> for Slow {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = BoxFuture<'static, Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let (released, permits) = (self.0.clone(), RequestPermits::of(request.extensions()));
        Box::pin(async move {
            if request.uri().path() == "/Test/Release" {
                released.add_permits(1);
            }
            let mut bytes = 0;
            let code = loop {
                match request.body_mut().frame().await {
                    Some(Ok(frame)) => bytes += frame.into_data().unwrap().len(),
                    Some(Err(status)) => break status.code(),
                    None => break Code::Ok,
                }
                drop(permits.take());
                if 3 * REQUEST.len() <= bytes {
                    drop(released.acquire().await);
                }
            };
            Ok(Status::new(code, (bytes / REQUEST.len()).to_string()).into_http())
        })
    }
}

/// The status of a stream whose requests all arrive before most are read, and the number that were served.
async fn pipeline(budget_bytes: usize) -> (Code, usize) {
    let config = GrpcConfig { stream_window_bytes: 256 << 10, ..GrpcConfig::new("test") };
    let slow = Intake::new(budget_bytes, 1000).before(Slow(Semaphore::new(0).into()));
    let serving =
        GrpcServer::bind("127.0.0.1:0").await.unwrap().serve_clients(&config, Services::default().with(slow));
    let channel =
        Endpoint::from_shared(format!("http://{}", serving.local_addr())).unwrap().connect().await.unwrap();
    let call = async |path: &str, body: Body| {
        let mut channel = channel.clone();
        std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
        let response = channel.call(http::Request::post(path).body(body).unwrap()).await.unwrap();
        Status::from_header_map(response.headers()).unwrap()
    };
    let (sent, is_sent) = tokio::sync::oneshot::channel::<()>();
    let frames = stream::iter(0..REQUESTS).then(move |_| {
        let _dropped_with_the_stream = &sent;
        async {
            // Lets the connection write each frame, so that the later call does not overtake them.
            tokio::task::yield_now().await;
            Ok::<_, Status>(Frame::data(Bytes::from_static(REQUEST)))
        }
    });
    let (status, _) = tokio::join!(call("/Test/Slow", Body::new(StreamBody::new(frames))), async {
        is_sent.await.unwrap_err();
        call("/Test/Release", Body::empty()).await
    });
    (status.code(), status.message().parse().unwrap())
}

#[tokio::test]
async fn backlog_of_small_requests_is_served() {
    assert_eq!(pipeline(1 << 20).await, (Code::Ok, REQUESTS));
}

#[tokio::test]
async fn backlog_beyond_the_budget_ends_only_its_stream_after_the_accepted_requests() {
    let (code, served) = pipeline(1000).await;
    assert!(code == Code::Aborted && (4000..REQUESTS).contains(&served), "{code:?} after {served}");
}
