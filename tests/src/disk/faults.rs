//! Which call on a disk fails, and which one waits.

#![cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux intercepts calls"))]

use std::fmt;
use std::sync::mpsc;
use std::thread::{self, ThreadId};
use std::time::Duration;

use futures::channel::oneshot;

/// The operations that fail. For the first three, consecutive writes to one file are one operation, so that a
/// short sweep reaches every fsync. The last three count every [`Call`] but reads.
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
    /// One call, with `EIO`.
    Call,
    /// One write is short.
    Short,
    /// One write is short, and then the disk is [`Full`](Self::Full).
    ShortThenFull,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full => "fails with ENOSPC, as do all later writes",
            Self::FullOnce => "fails with ENOSPC",
            Self::Write | Self::Read | Self::Call => "fails with EIO",
            Self::Short => "is short",
            Self::ShortThenFull => "is short, and fills the disk",
        })
    }
}

/// A system call that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Read,
    Write { file: (u64, u64), can_be_short: bool },
    Resize,
    SyncFile,
    SyncDirectory,
}

impl Call {
    /// Whether both are writes to one file.
    pub(crate) fn continues(self, previous: Self) -> bool {
        matches!((self, previous), (Self::Write { file, .. }, Self::Write { file: other, .. }) if file == other)
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "a read",
            Self::Write { .. } => "a write",
            Self::Resize => "an `ftruncate`",
            Self::SyncFile | Self::SyncDirectory => "an fsync",
        })
    }
}

#[derive(Default)]
pub(crate) struct Faults {
    /// With the number of operations that succeed first.
    failure: Option<(Failure, u64)>,
    has_failed: bool,
    /// The calls of the operations that have succeeded first.
    pub(crate) calls: Vec<Call>,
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

    /// Pauses the next read or write of another thread, once `after_bytes` have passed. That thread delivers
    /// a sender, and continues when that is used or dropped, or after `limit`.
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

    pub(super) fn on_call(&mut self, call: Call) -> Result<(), Failure> {
        let Some((failure, left)) = self.failure else { return Ok(()) };
        let is_operation = match failure {
            Failure::Read => call == Call::Read,
            _ if call == Call::Read => false,
            Failure::Full | Failure::FullOnce | Failure::Write => {
                let is_continued = self.calls.last().is_some_and(|last| call.continues(*last));
                call != Call::Resize && (self.has_failed || !is_continued)
            }
            Failure::Call => true,
            Failure::Short | Failure::ShortThenFull => {
                0 < left || matches!(call, Call::Write { can_be_short: true, .. })
            }
        };
        if !is_operation {
            return Ok(());
        }
        if 0 < left {
            self.failure = Some((failure, left - 1));
            self.calls.push(call);
            return Ok(());
        }
        self.has_failed = true;
        self.failure =
            matches!(failure, Failure::Full | Failure::ShortThenFull).then_some((Failure::Full, 0));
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
