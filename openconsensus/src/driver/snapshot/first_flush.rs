//! The flush that a starting node causes when it asks whether its state machine has `make_durable`.
//!
//! That call may have begun an fsync, whose error no later one would repeat, so the node must see its result.
//! But the start cannot wait for it: it may take long, or complete only with the next `apply`.

use std::future::pending;
use std::io;
use std::sync::Arc;

use futures::channel::oneshot;
use futures::{FutureExt, select_biased};

use crate::driver::shared::Shared;
use crate::driver::shared::task::spawn;
use crate::error::{Fatal, StartError};
use crate::runtime::{AsyncRuntime, BoxFuture};
use crate::storage::AppliedState;
use crate::types::TypeConfig;

use super::build::check_flush_error;

type Flushing = BoxFuture<'static, io::Result<()>>;

/// A first flush that runs in the background. Dropping this cancels it.
pub(crate) struct FirstFlush<C: TypeConfig> {
    covers: AppliedState<C>,
    /// Cancelled if the flush fails, which stops the node.
    result: oneshot::Receiver<io::Result<()>>,
}

impl<C: TypeConfig> FirstFlush<C> {
    /// Polls the flush, and leaves it to a task unless it has ended.
    pub(crate) fn begin(
        flushing: Option<Flushing>,
        covers: &AppliedState<C>,
        runtime: &impl AsyncRuntime,
        shared: &Arc<Shared<C>>,
    ) -> Result<Option<Box<Self>>, StartError> {
        let Some(mut flushing) = flushing else { return Ok(None) };
        if let Some(result) = (&mut flushing).now_or_never() {
            result.or_else(|error| check_flush_error(&error)).map_err(StartError::StateMachine)?;
            return Ok(None);
        }
        let (sender, result) = oneshot::channel();
        spawn(runtime, shared, watch(flushing, sender));
        Ok(Some(Box::new(Self { covers: covers.clone(), result })))
    }

    /// The flush and the state that it covers, unless it has succeeded or was declined. It then takes the
    /// place of the next flush, which must neither overlap it nor follow its failure.
    pub(crate) fn unfinished(mut self) -> Option<(Flushing, AppliedState<C>)> {
        if let Ok(Some(_)) = self.result.try_recv() {
            return None;
        }
        let Self { covers, result } = self;
        let flushing = async move {
            let Ok(result) = result.await else { return pending().await };
            result
        };
        Some((Box::pin(flushing), covers))
    }
}

async fn watch(flushing: Flushing, mut sender: oneshot::Sender<io::Result<()>>) -> Result<(), Fatal> {
    let result = select_biased! {
        () = sender.cancellation().fuse() => return Ok(()),
        result = flushing.fuse() => result,
    };
    if let Err(error) = &result {
        check_flush_error(error).map_err(Fatal::StateMachine)?;
    }
    // The node may be stopping.
    drop(sender.send(result));
    Ok(())
}
