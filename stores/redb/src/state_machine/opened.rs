//! What a state says of itself when it is opened, and whether a log belongs to it.

use std::io;
use std::path::Path;

use openconsensus::{AppliedState, LogState};
use redb::{ReadTransaction, ReadableDatabase};

use crate::codec::Codec;
use crate::config::SendConfig;
use crate::database::check_format;
use crate::error::{About, AboutRedb, OpenError};
use crate::verified::VerifiedDatabase;
use openconsensus_store_common::{Identity, files};

use super::records::{Current, KIND, get_applied};

/// How much of a state that is only looked at is kept in memory.
const CACHE_BYTES: usize = 32 << 20;

/// What was found when a state was opened.
#[derive(Clone, Debug)]
pub(crate) struct Opened<C: SendConfig> {
    pub(crate) applied: AppliedState<C>,
    pub(super) current: Option<Current<C>>,
}

impl<C: SendConfig> Opened<C> {
    pub(super) fn read(transaction: &ReadTransaction, codec: &Codec<C>) -> io::Result<Self> {
        Ok(Self { applied: get_applied(transaction, codec)?, current: Current::get(transaction, codec)? })
    }

    /// Verifies the state in the file `path` without changing it. Also returns its owner.
    pub(crate) fn inspect(path: &Path, codec: &Codec<C>) -> Result<(Identity, Self), OpenError> {
        let about = About(path);
        if files::len(path)?.is_none() {
            return Err(about.foreign("there is no such file, but each node has one"));
        }
        let verified = VerifiedDatabase::open(path, CACHE_BYTES)?;
        let identity = check_format(verified.database(), KIND, codec.name, about)?;
        let transaction = verified.database().begin_read().map_err(|error| about.redb(error))?;
        Ok((identity, Self::read(&transaction, codec).map_err(|error| about.io(error))?))
    }

    /// Refuses a log that does not belong to the state: see [`RedbStateMachine::check_log`](super::RedbStateMachine::check_log).
    pub(crate) fn check_log(
        &self,
        state: &Path,
        log: &Path,
        found: Option<&LogState<C>>,
    ) -> Result<(), OpenError> {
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
        // A crash right after a snapshot was installed finds the state ahead of the log, and only that.
        if found.last.index < applied.index && self.current.as_ref().map(Current::last) != Some(applied) {
            let last = found.last;
            return Err(
                log.damaged(format!("it ends at entry {last}, but the state has applied entry {applied}"))
            );
        }
        Ok(())
    }
}
