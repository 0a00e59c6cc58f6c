//! One client offers more writes than its stream carries.

use std::assert_matches;

use futures::{FutureExt, StreamExt};
use openconsensus_service::Admin;
use openconsensus_service::proto::{Failure, Fallible, Session};
use openconsensus_service::unstable::{Merger, Responses, Stub, WriteProtocol};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;

use super::*;

/// The stream takes this long for each command. The client offers four in that time.
const COMMAND_TIME: Duration = Duration::from_millis(20);
const CALL_TIMEOUT: Duration = Duration::from_millis(800);

/// The commands that the streams have received, with their sizes.
static SENT: Mutex<Vec<(u64, usize)>> = Mutex::new(Vec::new());

/// A protocol whose commands have this size, and never reach the node.
struct Slow<const BYTES: usize>;

/// The response to so many commands.
struct Applied(usize);

impl Fallible for Applied {
    fn take_failure(&mut self) -> Option<Failure> {
        None
    }

    fn failure(&self) -> Option<&Failure> {
        None
    }
}

impl<const BYTES: usize> WriteProtocol for Slow<BYTES> {
    type Command = u64;
    type Output = ();
    type Request = Vec<u64>;
    type Response = Applied;

    fn size_bytes(_: &u64) -> usize {
        BYTES
    }

    fn request(_: Session, _: Vec<u64>, commands: Vec<u64>) -> Vec<u64> {
        commands
    }

    fn outputs(Applied(count): Applied) -> Vec<()> {
        vec![(); count]
    }

    fn unary(_: Stub, _: Vec<u64>) -> BoxFuture<'static, Result<Response<Applied>, Status>> {
        std::future::pending().boxed()
    }

    fn stream(
        _: Stub,
        requests: ReceiverStream<Vec<u64>>,
    ) -> BoxFuture<'static, Result<Responses<Applied>, Status>> {
        let responses = requests.then(async |commands: Vec<u64>| {
            SENT.lock().unwrap().extend(commands.iter().map(|command| (*command, BYTES)));
            sleep(COMMAND_TIME * commands.len() as u32).await; // paces
            Ok(Applied(commands.len()))
        });
        ready(Ok(responses.boxed())).boxed()
    }
}

#[tokio::test]
async fn writes_succeed_again_after_their_callers_began_to_time_out() {
    check_recovery::<{ 1 << 20 }>(20).await;
}

/// A full request would take five seconds.
#[tokio::test]
async fn requests_shrink_to_what_their_callers_wait_for() {
    check_recovery::<4096>(60).await;
}

/// Offers writes until one has timed out, and then `successes_min` in a row succeed.
async fn check_recovery<const BYTES: usize>(successes_min: u32) {
    let (_dir, node) = single::<Counters>().await;
    let admin = Admin::new(vec![node.address().into()], options());
    admin.session().await.unwrap();
    let (merger, start) = (Merger::<Slow<BYTES>>::default(), Instant::now());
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
                    assert_matches!(error, ClientError::Busy(_), "{error}");
                    assert!(has_timed_out, "a burst that fits its timeouts is not rejected");
                    assert!(
                        !SENT.lock().unwrap().contains(&(command, BYTES)),
                        "a rejected write has no effect"
                    );
                }
            }
        }
        if has_timed_out && successes_min <= successes {
            break;
        }
        assert!(start.elapsed() < TIMEOUT, "only callers that are about to time out are served");
    }
    node.shutdown().await;
}
