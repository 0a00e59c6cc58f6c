//! A request for the digest of the state at one index, and the task that computes it.

use std::io;
use std::panic::AssertUnwindSafe;

use futures::channel::oneshot;
use futures::{FutureExt, select_biased};

use crate::error::panic_text;
use crate::message::DigestStatus;
use crate::runtime::BoxFuture;
use crate::types::Index;
use crate::types::compare::StateDigest;

/// Bounds the size of a message that carries an error.
const ERROR_CHARS_MAX: usize = 300;

pub(crate) struct Capture {
    pub(crate) index: Index,
    /// Dropping the receiver cancels the request.
    pub(crate) reply: oneshot::Sender<DigestStatus>,
}

impl Capture {
    /// Reports the result of `digest`. Computing it cannot change the state, so even a panic does not stop
    /// the node.
    pub(super) async fn complete(mut self, digest: BoxFuture<'static, io::Result<StateDigest>>) {
        let result = select_biased! {
            () = self.reply.cancellation().fuse() => return,
            result = AssertUnwindSafe(digest).catch_unwind().fuse() => result,
        };
        let failed = |text: String| DigestStatus::Failed(text.chars().take(ERROR_CHARS_MAX).collect());
        drop(self.reply.send(match result {
            Ok(Ok(digest)) => DigestStatus::Done(digest),
            Ok(Err(error)) if error.kind() == io::ErrorKind::Unsupported => DigestStatus::Unsupported,
            Ok(Err(error)) => failed(error.to_string()),
            Err(panic) => failed(format!("panicked: {}", panic_text(&*panic))),
        }));
    }
}
