//! `Call`: a call in flight.

use std::pin::Pin;
use std::task::Context;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{MaybeDone, maybe_done};

use crate::network::NetworkError;
use crate::network::panics::Contained;
use crate::sync::clock::Clock;
use crate::types::TypeConfig;

pub(super) struct Call<C: TypeConfig> {
    response: MaybeDone<Contained<'static, C::NodeId, ()>>,
    pub(super) node: C::Node,
    pub(super) began: Instant,
    /// How long it took, once it has returned.
    pub(super) elapsed: Duration,
    pub(super) bytes: u64,
    /// The most bytes that were in flight during this call. They share the link.
    pub(super) load_bytes: u64,
    /// Whether it began before the end of an outage, and so is probably lost.
    pub(super) is_suspect: bool,
    /// For a late call, how long the lane has waited for it.
    pub(super) waited: Option<Duration>,
}

impl<C: TypeConfig> Call<C> {
    pub(super) fn new(
        began: Instant,
        node: C::Node,
        bytes: u64,
        carried: Contained<'static, C::NodeId, ()>,
    ) -> Self {
        Self {
            response: maybe_done(carried),
            node,
            began,
            elapsed: Duration::ZERO,
            bytes,
            load_bytes: 0,
            is_suspect: false,
            waited: None,
        }
    }

    /// Advances the call. It keeps its result until that is taken.
    pub(super) fn poll(&mut self, clock: &dyn Clock, cx: &mut Context<'_>) {
        if matches!(self.response, MaybeDone::Future(_)) && self.response.poll_unpin(cx).is_ready() {
            self.elapsed = clock.now() - self.began;
        }
    }

    pub(super) fn take_result(&mut self) -> Option<Result<(), NetworkError>> {
        Pin::new(&mut self.response).take_output()
    }
}
