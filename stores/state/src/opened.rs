//! The metadata of a recovered state, and the checks that a log and a snapshot belong to it.

use std::io;
use std::path::Path;

use openconsensus::{AppliedState, LogState};

use crate::codec::Codec;
use crate::config::SendConfig;
use crate::error::{About, OpenError};
use crate::snapshot::{Current, Folder};

/// The metadata that a state had when it was opened.
#[derive(Clone, Debug)]
pub struct Opened<C: SendConfig> {
    /// Its applied state.
    pub applied: AppliedState<C>,
    /// Its current snapshot.
    pub current: Option<Current<C>>,
}

impl<C: SendConfig> Opened<C> {
    /// Checks the current snapshot of a state that is stored apart from it.
    ///
    /// A corrupt or missing snapshot is only logged: the state contains all that it covers, so the node
    /// builds another.
    pub fn check_snapshot(
        &self,
        about: About<'_>,
        folder: &Folder,
        codec: &Codec<C>,
    ) -> Result<(), OpenError> {
        let Some(current) = &self.current else { return Ok(()) };
        let (last, applied) = (current.last(), self.applied.last_applied);
        if applied.index < last.index {
            return Err(about.damaged(format!(
                "its snapshot ends at entry {last}, but it has only applied entry {applied}"
            )));
        }
        let path = folder.path(&current.name);
        match current.open(folder, codec) {
            Ok(_) => Ok(()),
            Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound) => {
                tracing::error!(%error, file = %path.display(), "the current snapshot is corrupt or missing; the node builds a new one when it needs one");
                Ok(())
            }
            Err(error) => Err(About(&path).io(error)),
        }
    }

    /// Rejects a log that does not belong to the state. The paths name both in errors. `found` is `None` if
    /// there is no log.
    pub fn check_log(&self, state: &Path, log: &Path, found: Option<&LogState<C>>) -> Result<(), OpenError> {
        let log = About(log);
        let applied = self.applied.last_applied;
        let Some(found) = found else {
            return match applied.index {
                0 => Ok(()),
                _ => Err(log.damaged(format!("the file is missing, though the state is of {applied}"))),
            };
        };
        if applied.index < found.purged.index {
            let purged = found.purged;
            return Err(About(state)
                .damaged(format!("it is of entry {applied}, but the log is purged up to entry {purged}")));
        }
        // The state may be ahead of the log only after a crash between installing a snapshot and purging the
        // log.
        if found.last.index < applied.index && self.current.as_ref().map(Current::last) != Some(applied) {
            let last = found.last;
            return Err(
                log.damaged(format!("it ends at entry {last}, but the state has applied entry {applied}"))
            );
        }
        Ok(())
    }
}
