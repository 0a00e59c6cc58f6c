//! The functions that `StoresBuilder` replaces.

use std::path::Path;

use openconsensus::EntryCodec;
use openconsensus_store_common::{Identity, OpenError};
use openconsensus_store_state::{SendConfig, StoredConfig};
use openconsensus_wal::WalOptions;

use crate::{Application, Options, RedbLog, RedbStateMachine, Stores, StoresBuilder};

/// Calls [`StoresBuilder::open`] with postcard and the default options.
///
/// # Errors
///
/// See [`OpenError`].
#[deprecated(note = "use `StoresBuilder`")]
pub fn open<C: StoredConfig, A: Application<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
) -> Result<Stores<C, A>, OpenError> {
    StoresBuilder::new(dir, identity).open(application)
}

/// Calls [`StoresBuilder::open`] with postcard and the given options.
///
/// # Errors
///
/// See [`OpenError`].
#[deprecated(note = "use `StoresBuilder`")]
pub fn open_with<C: StoredConfig, A: Application<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
    wal: &WalOptions,
    options: &Options,
) -> Result<Stores<C, A>, OpenError> {
    StoresBuilder::new(dir, identity).wal(wal.clone()).options(options.clone()).open(application)
}

/// Calls [`StoresBuilder::open`] with `codec` and the default options.
///
/// # Errors
///
/// See [`OpenError`].
#[deprecated(note = "use `StoresBuilder`")]
pub fn open_with_codec<C: SendConfig, A: Application<C>, K: EntryCodec<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
    codec: K,
) -> Result<Stores<C, A, K>, OpenError> {
    StoresBuilder::new(dir, identity).codec(codec).open(application)
}

/// Calls [`StoresBuilder::open`] with `codec` and the given options.
///
/// # Errors
///
/// See [`OpenError`].
#[deprecated(note = "use `StoresBuilder`")]
pub fn open_with_codec_and_options<C: SendConfig, A: Application<C>, K: EntryCodec<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
    codec: K,
    wal: &WalOptions,
    options: &Options,
) -> Result<Stores<C, A, K>, OpenError> {
    StoresBuilder::new(dir, identity).codec(codec).wal(wal.clone()).options(options.clone()).open(application)
}

/// Calls [`StoresBuilder::open_in_redb`] with postcard and `options`.
///
/// # Errors
///
/// See [`OpenError`].
#[deprecated(note = "use `StoresBuilder`")]
pub fn open_in_redb<C: StoredConfig, A: Application<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
    options: &Options,
) -> Result<(RedbLog<C>, RedbStateMachine<C, A>), OpenError> {
    StoresBuilder::new(dir, identity).options(options.clone()).open_in_redb(application)
}

/// Calls [`StoresBuilder::open_in_redb`] with `codec` and `options`.
///
/// # Errors
///
/// See [`OpenError`].
#[deprecated(note = "use `StoresBuilder`")]
pub fn open_in_redb_with_codec<C: SendConfig, A: Application<C>, K: EntryCodec<C>>(
    dir: impl AsRef<Path>,
    identity: &Identity,
    application: A,
    codec: K,
    options: &Options,
) -> Result<(RedbLog<C>, RedbStateMachine<C, A>), OpenError> {
    StoresBuilder::new(dir, identity).codec(codec).options(options.clone()).open_in_redb(application)
}
