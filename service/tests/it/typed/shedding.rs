//! One client offers more writes than its stream carries.

use futures::{FutureExt, StreamExt};
use openconsensus_service::Admin;
use openconsensus_service::client::{Merger, Responses, Stub, WriteProtocol};
use openconsensus_service::proto::{Session, SnapshotResponse};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::*;

/// The stream takes this long for each command. The client offers four in that time.
const COMMAND_TIME: Duration = Duration::from_millis(20);
const CALL_TIMEOUT: Duration = Duration::from_millis(800);

/// The commands that the stream has received.
static SENT: Mutex<Vec<u64>> = Mutex::new(Vec::new());

/// A protocol whose requests have one command each, and never reach the node.
struct Slow;

impl WriteProtocol for Slow {
    type Command = u64;
    type Output = ();
    type Request = Vec<u64>;
    type Response = SnapshotResponse;

    fn size_bytes(_: &u64) -> usize {
        Self::REQUEST_BYTES_MAX
    }

    fn request(_: Session, _: Vec<u64>, commands: Vec<u64>) -> Vec<u64> {
        commands
    }

    fn outputs(_: SnapshotResponse) -> Vec<()> {
        vec![()]
    }

    fn unary(_: Stub, _: Vec<u64>) -> BoxFuture<'static, Result<Response<SnapshotResponse>, Status>> {
        std::future::pending().boxed()
    }

    fn stream(
        _: Stub,
        requests: ReceiverStream<Vec<u64>>,
    ) -> BoxFuture<'static, Result<Responses<SnapshotResponse>, Status>> {
        let responses = requests.then(async |commands| {
            SENT.lock().unwrap().extend(commands);
            sleep(COMMAND_TIME).await; // paces
            Ok(SnapshotResponse::default())
        });
        ready(Ok(responses.boxed())).boxed()
    }
}

#[tokio::test]
async fn writes_succeed_again_after_their_callers_began_to_time_out() {
    let (_dir, node) = single::<Counters>().await;
    let admin = Admin::new(vec![node.address().into()], options());
    admin.session().await.unwrap();
    let (merger, start) = (Merger::<Slow>::default(), Instant::now());
    let (mut calls, mut has_timed_out, mut successes) = (JoinSet::new(), false, 0);
    for command in 0.. {
        let (merger, admin) = (merger.clone(), admin.clone());
        calls.spawn(async move {
            (command, timeout(CALL_TIMEOUT, merger.write_on_stream(&admin, command)).await)
        });
        sleep(COMMAND_TIME / 4).await; // paces
        while let Some(call) = calls.try_join_next() {
            match call.unwrap() {
                (_, Err(_)) => (has_timed_out, successes) = (true, 0),
                (_, Ok(Ok(()))) => successes += 1,
                (command, Ok(Err(error))) => {
                    assert!(matches!(error, ClientError::Busy(_)), "{error}");
                    assert!(has_timed_out, "a burst that fits its timeouts is not rejected");
                    assert!(!SENT.lock().unwrap().contains(&command), "a rejected write has no effect");
                }
            }
        }
        if has_timed_out && 20 <= successes {
            break;
        }
        assert!(start.elapsed() < TIMEOUT, "only callers that are about to time out are served");
    }
    node.shutdown().await;
}
