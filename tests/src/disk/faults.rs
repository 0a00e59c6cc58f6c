//! Which call on a disk fails, and which one waits.

#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux intercepts calls"))]

use std::sync::mpsc;
use std::thread::{self, ThreadId};
use std::time::Duration;

use futures::channel::oneshot;

/// The operations that fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// All further writes and fsyncs, with `ENOSPC`.
    Full,
    /// One write or fsync, with `ENOSPC`.
    FullOnce,
    /// One write or fsync, with `EIO`.
    Write,
    /// One read, with `EIO`.
    Read,
}

#[derive(Default)]
pub(crate) struct Faults {
    /// With the number of operations that succeed first.
    failure: Option<(Failure, u64)>,
    has_failed: bool,
    /// The file of the last operation, if that was a write.
    writing: Option<(u64, u64)>,
    pause: Option<Pause>,
}

impl Faults {
    pub(crate) fn fail(&mut self, failure: Failure, after: u64) {
        *self = Self { failure: Some((failure, after)), ..Self::default() };
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Cancels the failure and the pause. Returns whether an operation has failed.
    pub(crate) fn repair(&mut self) -> bool {
        std::mem::take(self).has_failed
    }

    /// Pauses the next read or write of another thread, once `after_bytes` have passed. That thread delivers a
    /// sender, and continues when that is used or dropped, or after `limit`.
    pub(crate) fn pause(&mut self, after_bytes: u64, limit: Duration) -> oneshot::Receiver<mpsc::Sender<()>> {
        let (announce, paused) = oneshot::channel();
        self.pause = Some(Pause { after_bytes, limit, caller: thread::current().id(), announce });
        paused
    }

    pub(super) fn needs_reads(&self) -> bool {
        self.pause.is_some() || matches!(self.failure, Some((Failure::Read, _)))
    }

    pub(super) fn take_pause(&mut self) -> Option<Pause> {
        self.pause.take_if(|pause| pause.after_bytes == 0 && pause.caller != thread::current().id())
    }

    pub(super) fn count_bytes(&mut self, bytes: u64) {
        if let Some(pause) = &mut self.pause {
            pause.after_bytes = pause.after_bytes.saturating_sub(bytes);
        }
    }

    pub(super) fn on_read(&mut self) -> Result<(), Failure> {
        self.count(|failure| failure == Failure::Read)
    }

    /// Consecutive writes to one file are one operation, so that a short sweep reaches every fsync of a call.
    pub(super) fn on_write(&mut self, file: (u64, u64)) -> Result<(), Failure> {
        if self.writing.take() != Some(file) {
            self.count(|failure| failure != Failure::Read)?;
        }
        self.writing = Some(file);
        Ok(())
    }

    pub(super) fn on_fsync(&mut self) -> Result<(), Failure> {
        self.writing = None;
        self.count(|failure| failure != Failure::Read)
    }

    fn count(&mut self, applies: fn(Failure) -> bool) -> Result<(), Failure> {
        let Some((failure, left)) = self.failure.filter(|(failure, _)| applies(*failure)) else {
            return Ok(());
        };
        if 0 < left {
            self.failure = Some((failure, left - 1));
            return Ok(());
        }
        self.has_failed = true;
        self.failure.take_if(|_| failure != Failure::Full);
        Err(failure)
    }
}

pub(super) struct Pause {
    after_bytes: u64,
    /// The paused thread may hold a lock that the caller needs.
    limit: Duration,
    caller: ThreadId,
    announce: oneshot::Sender<mpsc::Sender<()>>,
}

impl Pause {
    pub(super) fn wait(self) {
        let (resume, resumed) = mpsc::channel();
        drop(self.announce.send(resume));
        let _ = resumed.recv_timeout(self.limit);
    }
}
