//! Turns a panic of a network or transport into the failure of one call, and logs it.

use std::any::Any;
use std::fmt::Display;
use std::future::ready;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::{Context, Poll};

use anyerror::AnyError;
use futures::FutureExt;

use crate::error::panic_text;
use crate::runtime::{BoxFuture, MaybeSend};

use super::NetworkError;

/// How the text of the error begins.
const PANICKED: &str = "the transport has panicked: ";

/// The text of the panic, if one has caused `error`.
pub(crate) fn panic_in(error: &NetworkError) -> Option<String> {
    let NetworkError::Unreachable(cause) = error else { return None };
    cause.to_string().strip_prefix(PANICKED).map(str::to_owned)
}

/// Makes a synchronous call that concerns `peer`.
#[inline]
pub(crate) fn contain<T>(peer: impl Display, call: impl FnOnce() -> T) -> Result<T, NetworkError> {
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| report(&peer, &*panic))
}

/// An asynchronous call to `peer`. It may panic when it begins, when it is polled, or when it is dropped.
pub(crate) struct Contained<'a, I: Display, T> {
    peer: I,
    /// Only `drop` takes it.
    call: Option<BoxFuture<'a, Result<T, NetworkError>>>,
}

impl<'a, I: Display, T: MaybeSend + 'a> Contained<'a, I, T> {
    pub(crate) fn begin(peer: I, begin: impl FnOnce() -> BoxFuture<'a, Result<T, NetworkError>>) -> Self {
        let call = contain(&peer, begin).unwrap_or_else(|error| Box::pin(ready(Err(error))));
        Self { peer, call: Some(call) }
    }
}

impl<I: Display, T> Unpin for Contained<'_, I, T> {}

impl<I: Display, T> Future for Contained<'_, I, T> {
    type Output = Result<T, NetworkError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { peer, call } = self.get_mut();
        let call = call.as_mut().expect("the call has not been dropped");
        contain(peer, || call.poll_unpin(cx))?
    }
}

impl<I: Display, T> Drop for Contained<'_, I, T> {
    fn drop(&mut self) {
        // The call has ended or is cancelled, so no caller waits for this error.
        let _ = contain(&self.peer, || drop(self.call.take()));
    }
}

#[cold]
fn report(peer: &dyn Display, panic: &dyn Any) -> NetworkError {
    let reason = panic_text(panic);
    tracing::error!(name: "raft.network.panicked", %peer, reason, "the network has panicked, which fails one call");
    NetworkError::Unreachable(AnyError::error(format!("{PANICKED}{reason}")))
}
