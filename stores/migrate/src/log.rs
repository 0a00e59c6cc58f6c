//! Copies a log of format 1 into a current log store.

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::executor::block_on;
use openconsensus::{
    ClusterId, CodecError, Entry, EntryCodec, HardState, LogState, Membership, Payload, PostcardCodec,
    RaftLogStorage, StoreId, TypeConfig,
};
use openconsensus_redb::{RedbLog, StoredConfig};
use openconsensus_store_common::{About, Identity, OpenError};
use openconsensus_wal::{WalLog, WalOptions};

use crate::error::{At, ensure};
use crate::v1::database::Database;
use crate::v1::wal::Wal;
use crate::v1::{BLANK, COMMAND, MEMBERSHIP, MembershipV1, Visit, redb_log};

/// Entries are appended and fsynced in batches of about this size.
const BATCH_BYTES: usize = 4 << 20;

/// A locked log of format 1.
pub(crate) struct OldLog<C: TypeConfig> {
    pub(crate) path: PathBuf,
    pub(crate) identity: Identity,
    pub(crate) state: LogState<C>,
    store: Store,
}

enum Store {
    Wal(Box<Wal>),
    Redb(Database),
}

impl<C: StoredConfig> OldLog<C> {
    /// Opens a write-ahead log if `path` is a directory, and a redb log otherwise.
    pub(crate) fn open(path: &Path) -> Result<Self, OpenError> {
        if path.is_dir() {
            return Self::open_wal::<PostcardCodec>(path, "postcard/1");
        }
        let database = Database::open(path)?;
        database.require_v1(redb_log::FORMAT, path)?;
        let (identity, state) =
            (database.required("identity").at(path)?, redb_log::state(&database).at(path)?);
        Ok(Self { path: path.into(), identity, state, store: Store::Redb(database) })
    }

    /// Writes a current log of the same kind at `to`.
    pub(crate) fn convert(&self, to: &Path, cluster: ClusterId, store: StoreId) -> Result<(), OpenError> {
        let membership = |bytes: Bytes| PostcardCodec::decode::<MembershipV1<C>>(&bytes)?.upgrade(cluster);
        match self.store {
            Store::Wal(_) => self.convert_wal::<PostcardCodec>(to, store, membership),
            Store::Redb(_) => self
                .copy::<PostcardCodec>(
                    RedbLog::open_with_codec(
                        to,
                        &self.identity,
                        PostcardCodec,
                        &openconsensus_redb::Options::default(),
                    )?,
                    store,
                    membership,
                )
                .at(&self.path),
        }
    }
}

impl<C: TypeConfig> OldLog<C> {
    pub(crate) fn open_wal<K: EntryCodec<C>>(path: &Path, codec: &str) -> Result<Self, OpenError> {
        let wal = Wal::open(path)?;
        if wal.owner.codec != codec {
            return Err(About(path).other_codec(&wal.owner.codec, codec));
        }
        let replay = &wal.replay;
        let voted_for = replay.vote.clone().map(|vote| K::decode_node_id(vote.into())).transpose();
        let voted_for = voted_for.map_err(CodecError::into_unsupported).at(path)?;
        let hard_state = HardState {
            term: replay.term,
            voted_for,
            commit: replay.commit(),
            store: StoreId::NONE,
            ..HardState::default()
        };
        let state = LogState { hard_state, purged: replay.purged, last: wal.last().at(path)? };
        Ok(Self {
            path: path.into(),
            identity: wal.owner.identity.clone(),
            state,
            store: Store::Wal(Box::new(wal)),
        })
    }

    pub(crate) fn visit(&self, visit: Visit<'_>) -> io::Result<()> {
        match &self.store {
            Store::Wal(wal) => wal.visit(visit),
            Store::Redb(database) => redb_log::visit(database, self.state.purged.index, visit),
        }
    }

    pub(crate) fn convert_wal<K: EntryCodec<C>>(
        &self,
        to: &Path,
        store: StoreId,
        membership: impl Fn(Bytes) -> Result<Membership<C>, CodecError>,
    ) -> Result<(), OpenError> {
        let mut options = WalOptions::default();
        if let Store::Wal(wal) = &self.store {
            options.segment_bytes = wal.segment_bytes;
        }
        self.copy::<K>(WalLog::<C, K>::open(to, &self.identity, &options)?, store, membership).at(&self.path)
    }

    fn copy<K: EntryCodec<C>>(
        &self,
        mut new: impl RaftLogStorage<C>,
        store: StoreId,
        membership: impl Fn(Bytes) -> Result<Membership<C>, CodecError>,
    ) -> io::Result<()> {
        let LogState { hard_state, purged, last } = self.state;
        if purged.index != 0 {
            block_on(new.purge(purged))?;
        }
        let (mut batch, mut batch_bytes, mut previous) = (Vec::new(), 0, purged);
        self.visit(&mut |record| {
            let log_id = record.log_id;
            ensure(
                log_id.index == previous.index + 1 && previous.term <= log_id.term,
                "its entries have a gap",
            )?;
            previous = log_id;
            let bytes = Bytes::copy_from_slice(record.payload);
            let payload = match record.kind {
                BLANK => Ok(Payload::Blank),
                COMMAND => K::decode_command(bytes).map(Payload::Command),
                MEMBERSHIP => membership(bytes).map(Payload::Membership),
                kind => Err(CodecError::new(format!("unknown entry kind {kind}"))),
            };
            batch.push(Entry::new(log_id, payload.map_err(CodecError::into_unsupported)?));
            batch_bytes += size_of::<Entry<C>>() + record.payload.len();
            if BATCH_BYTES <= batch_bytes || log_id == last {
                batch_bytes = 0;
                block_on(new.append(std::mem::take(&mut batch).into(), 0))?;
            }
            Ok(())
        })?;
        ensure(previous == last, "its last entries are missing")?;
        block_on(new.save_hard_state(HardState { store, ..hard_state }))
    }
}
