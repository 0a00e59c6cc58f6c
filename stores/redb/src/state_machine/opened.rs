//! Reads the metadata of a stored state.

use std::io;
use std::path::Path;

use openconsensus_store_common::{Identity, files};
use openconsensus_store_state::{Codec, Opened, SendConfig};
use redb::{ReadTransaction, ReadableDatabase};

use crate::database::check_format;
use crate::error::{About, AboutRedb, OpenError};
use crate::scope::Scope;
use crate::verified::VerifiedDatabase;

use super::records::{KIND, get_applied, get_current};

/// The page cache of a state that is only inspected.
const CACHE_BYTES: usize = 32 << 20;

pub(crate) fn read_opened<C: SendConfig>(
    transaction: &ReadTransaction,
    scope: Scope,
    codec: &Codec<C>,
) -> io::Result<Opened<C>> {
    Ok(Opened {
        applied: get_applied(transaction, scope, codec)?,
        current: get_current(transaction, scope, codec)?,
    })
}

/// Verifies the state in the file `path` without changing it. Also returns its owner.
pub(crate) fn inspect_state<C: SendConfig>(
    path: &Path,
    codec: &Codec<C>,
) -> Result<(Identity, Opened<C>), OpenError> {
    let about = About(path);
    if files::len(path)?.is_none() {
        return Err(about.foreign("the file is missing, so this is not the data directory of a node"));
    }
    let verified = VerifiedDatabase::open(path, CACHE_BYTES)?;
    let identity = check_format(verified.database(), KIND, codec.name, about)?;
    let transaction = verified.database().begin_read().map_err(|error| about.redb(error))?;
    Ok((identity, read_opened(&transaction, Scope::Whole, codec).map_err(|error| about.io(error))?))
}
