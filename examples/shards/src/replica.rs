//! A region's state machine, which applies its log to the host's database.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::{Buf, Bytes, BytesMut};
use futures::channel::mpsc::UnboundedSender;
use futures::{TryStreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, Entry, GroupId, Membership, Payload, RaftStateMachine, Sessions,
    Snapshot, SnapshotMeta, Term, snapshot_stream,
};

use crate::Shard;
use crate::command::{Answer, Command, Refused};
use crate::directory::{self, DIRECTORY, Directory};
use crate::store::{Contents, Replica, Row, Store, Tables};
use crate::transaction::Refusal;
use crate::versions::{Garbage, Timestamp, decode, encode};

mod gc;

use gc::{Swept, split_at_next_gc};

/// The approximate size of a snapshot frame.
const FRAME_BYTES: usize = 256 << 10;

/// A replica that a split has created on this host, and that the host must open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Born {
    /// Its group.
    pub group: GroupId,
    /// Its replica id.
    pub id: u64,
    /// The group that was split.
    pub parent: GroupId,
    /// The term of the split entry.
    pub term: Term,
}

/// The result of applying a region's command.
pub type Response = Result<Answer, Refused>;

/// A region's state machine. The data is in the host's database; this holds only the applied state and the GC
/// position.
pub struct RegionMachine {
    group: GroupId,
    store: Store,
    applied: AppliedState<Shard>,
    /// Only the directory's group writes to it.
    directory: Arc<RwLock<Directory>>,
    split_offs: UnboundedSender<Born>,
    swept: Swept,
}

impl RegionMachine {
    pub(crate) fn new(
        group: GroupId,
        store: Store,
        directory: Arc<RwLock<Directory>>,
        split_offs: UnboundedSender<Born>,
    ) -> io::Result<Self> {
        let view = store.read()?;
        let applied = store.applied(group)?;
        if group == DIRECTORY {
            *directory.write().unwrap_or_else(PoisonError::into_inner) = view.directory()?;
        }
        Ok(Self { group, store, applied, directory, split_offs, swept: Swept::default() })
    }

    /// Applies a batch in one transaction. Only its first entry may be a GC command.
    async fn apply_atomically(&mut self, batch: ApplyBatch<Shard>) -> io::Result<Vec<Response>> {
        let (group, directory) = (self.group, self.directory.clone());
        let garbage = match batch.entries().iter().next() {
            Some(first) => self.swept.find_garbage(&self.store, group, first).await?,
            None => None,
        };
        let is_new_membership = self.applied.membership.log_id != batch.applied_state().membership.log_id;
        let swept = std::mem::take(&mut self.swept);
        let membership =
            std::mem::replace(&mut self.applied, batch.applied_state().clone()).membership.membership;
        let work = move |tables: &mut Tables<'_>| {
            let replica = tables.replica(group)?.ok_or_else(removed)?;
            let before = replica.clone();
            let mut applying = Applying {
                group,
                tables,
                replica,
                membership,
                directory: &directory,
                split_offs: Vec::new(),
                swept,
                garbage,
            };
            let mut responses = Vec::with_capacity(batch.commands_len());
            for entry in batch.entries().iter() {
                responses.extend(applying.apply(entry)?);
            }
            let Applying { tables, mut replica, split_offs, swept, .. } = applying;
            replica.is_new = false;
            if replica != before {
                tables.put_replica(group, &replica)?;
            }
            tables.advance_applied(group, batch.applied_state(), is_new_membership)?;
            Ok((responses, split_offs, swept))
        };
        let (responses, split_offs, swept) = self.store.apply(work).await?;
        self.swept = swept;
        for replica in split_offs {
            // The receiver is gone if the host is stopping. The next start loads the replica from the
            // database.
            let _ = self.split_offs.unbounded_send(replica);
        }
        Ok(responses)
    }
}

fn removed() -> io::Error {
    io::Error::other("the replica was removed")
}

/// The state of one batch while it is applied.
struct Applying<'a, 't> {
    group: GroupId,
    tables: &'a mut Tables<'t>,
    replica: Replica,
    /// As of the entry that is being applied.
    membership: Membership<Shard>,
    directory: &'a RwLock<Directory>,
    split_offs: Vec<Born>,
    swept: Swept,
    /// What the first entry removes, if it is a GC command. No other entry is one.
    garbage: Option<Garbage>,
}

impl Applying<'_, '_> {
    fn apply(&mut self, entry: &Entry<Shard>) -> io::Result<Option<Response>> {
        match &entry.payload {
            Payload::Command(command) => self.apply_command(entry, command).map(Some),
            Payload::Membership(membership) => {
                self.membership = membership.clone();
                Ok(None)
            }
            Payload::Blank | Payload::InSession(_) => Ok(None),
        }
    }

    fn apply_command(&mut self, entry: &Entry<Shard>, command: &Command) -> io::Result<Response> {
        let region = &self.replica.region;
        if !command.keys().all(|key| region.contains(key)) {
            return Ok(Err(Refused::OtherRegion(region.clone())));
        }
        let Replica { space, collected, since, .. } = self.replica;
        // GC may have removed the transaction's commit or rollback record.
        if command.prewrite_start().is_some_and(|start| start < collected) {
            return Ok(Err(Refusal::GivenUp.into()));
        }
        self.swept.prepare_for(command);
        let mut rows = self.tables.rows(space);
        let response = match command {
            Command::Write { term, .. } if *term != entry.log_id.term => return Ok(Err(Refused::OldTerm)),
            Command::Write { writer, after, is_transaction, commit, writes, .. } => {
                // Regions choose only odd timestamps.
                let commit = (*commit).max((since + 1) | 1);
                rows.write((*writer, *is_transaction), *after, commit, writes)?.map(Answer::Written)
            }
            Command::Lock { start, primary, writes } => {
                rows.prewrite(entry.time, *start, primary, writes)?.map(|()| Answer::Done)
            }
            Command::Commit { start, commit, keys } => {
                rows.commit(*start, *commit, keys)?.map(|()| Answer::Done)
            }
            Command::GiveUp { start, keys } => rows.roll_back(*start, keys)?.map(|()| Answer::Done),
            Command::LookAt { start, primary } => {
                Ok(Answer::Became(rows.check_status(entry.time, *start, primary)?))
            }
            Command::Collect { before } => {
                let garbage = self.garbage.take().expect("a GC command starts its batch");
                rows.remove_garbage((&region.start, &region.end), &garbage, *before)?;
                self.replica.collected = collected.max(*before);
                Ok(Answer::Collected(garbage.len() as u64))
            }
            Command::Begin(region) => {
                if self.replica.region.version == 0 {
                    self.replica.region = region.clone();
                }
                Ok(Answer::Done)
            }
            Command::Restoring { is_restoring, .. } => {
                self.tables.set_restoring(&self.replica, *is_restoring)?;
                return Ok(Ok(Answer::Region(region.clone())));
            }
            Command::Close { bytes_max } => return self.close(*bytes_max),
            Command::Join { now, right } => return self.join(*now, right),
            Command::Split { version, key, bytes, group, replicas, leader } => {
                return self.split(entry, (*version, key, *bytes), *group, (replicas, *leader));
            }
            Command::Directory(command) if self.group == DIRECTORY => {
                let mut directory = self.directory.write().unwrap_or_else(PoisonError::into_inner);
                let response = directory.apply(entry.time, command);
                match response {
                    directory::Answer::Times(_) => self.tables.put_time(directory.time)?,
                    _ => self.tables.put_directory(&directory)?,
                }
                return Ok(Ok(Answer::Directory(response)));
            }
            Command::Directory(_) => return Ok(Err(Refused::OtherGroup)),
        };
        self.replica.bytes = self.replica.bytes.saturating_add_signed(rows.bytes_delta);
        Ok(response.map_err(Refused::from))
    }

    /// Closes the region for a merge.
    fn close(&mut self, bytes_max: u64) -> io::Result<Response> {
        if self.replica.region.is_closed {
            return Ok(Ok(Answer::Done));
        }
        let is_small = self.tables.is_smaller_than(&self.replica, bytes_max)?;
        let Some(closed) = self.replica.region.closed().filter(|_| is_small) else {
            return Ok(Err(Refused::CannotClose));
        };
        self.replica.region = closed;
        Ok(Ok(Answer::Done))
    }

    /// Merges the contents of the next region into this one.
    fn join(&mut self, now: Timestamp, right: &Contents) -> io::Result<Response> {
        let Contents { replica: Replica { region, collected, .. }, rows, .. } = right;
        let Some(joined) = self.replica.region.joined(region) else {
            return Ok(Err(Refused::OtherRegion(self.replica.region.clone())));
        };
        self.tables.claim_range(self.group, self.replica.space, region)?;
        rows.iter().try_for_each(|row| self.tables.put_row(self.replica.space, row))?;
        self.replica.region = joined;
        self.replica.bytes += right.bytes();
        self.replica.collected = self.replica.collected.max(*collected);
        self.replica.since = self.replica.since.max(now);
        Ok(Ok(Answer::Done))
    }

    /// Splits the region locally. The new region's replica takes over its rows in place, without a copy.
    fn split(
        &mut self,
        entry: &Entry<Shard>,
        (version, key, bytes): (u64, &[u8], u64),
        group: GroupId,
        (replicas, leader): (&BTreeMap<u64, u64>, u64),
    ) -> io::Result<Response> {
        let halves = self.replica.region.split(key, group).filter(|_| self.replica.region.version == version);
        let Some((left, right)) = halves else {
            return Ok(Err(Refused::OtherRegion(self.replica.region.clone())));
        };
        let Some(applied) = AppliedState::split_off(&self.membership, entry.stamp(), replicas, leader) else {
            return Ok(Err(Refused::MembersChange));
        };
        let bytes = self.replica.bytes.saturating_sub(bytes);
        let new = |id| Replica { id, region: right.clone(), bytes, is_new: true, ..self.replica.clone() };
        match replicas.get(&self.replica.id).copied() {
            // If this host lags, it may already have another replica of the new region, with newer data.
            Some(id) if !self.tables.was_removed(group, id)? && self.tables.replica(group)?.is_none() => {
                self.tables.put_replica(group, &new(id))?;
                let is_restoring = self.tables.is_restoring(&self.replica)?;
                self.tables.set_restoring(&new(id), is_restoring)?;
                self.tables.put_applied(group, &applied)?;
                self.split_offs.push(Born { group, id, parent: self.group, term: entry.log_id.term });
            }
            // In that case, or if the new replica is not a member or was removed, the rows are not needed.
            Some(_) | None => self.tables.clear(&new(0))?,
        }
        self.replica.bytes -= bytes;
        self.replica.region = left.clone();
        Ok(Ok(Answer::Split(left, right)))
    }
}

impl RaftStateMachine<Shard> for RegionMachine {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Shard>> {
        Ok(self.applied.clone())
    }

    fn apply_may_block(&self) -> bool {
        false
    }

    async fn apply(&mut self, mut batch: ApplyBatch<Shard>) -> io::Result<Vec<Response>> {
        let mut responses = Vec::new();
        while let Some((head, tail)) = split_at_next_gc(batch.entries()) {
            responses.extend(self.apply_atomically(ApplyBatch::new(&self.applied, head)).await?);
            batch = ApplyBatch::new(&self.applied, tail);
        }
        responses.extend(self.apply_atomically(batch).await?);
        Ok(responses)
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Shard>>> {
        // The database is the snapshot, once it is durable.
        let (store, meta) = (self.store.clone(), SnapshotMeta::of(&self.applied, None));
        Box::pin(async move { store.write(true, |_| Ok(())).await.map(|()| meta) })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Shard>>> {
        // The node may purge its log up to this snapshot, so it must be durable.
        self.store.write(true, |_| Ok(())).await?;
        let view = self.store.read()?;
        let (applied, replica) = (self.store.applied(self.group)?, view.replica(self.group)?);
        let Some(replica) = replica.filter(|_| applied != AppliedState::default()) else { return Ok(None) };
        let directory = if self.group == DIRECTORY { Some(Box::new(view.directory()?)) } else { None };
        let head = Contents { replica: replica.clone(), directory, rows: Vec::new() };
        let frames = stream::try_unfold(Some((None, head)), move |next: Option<(Option<Row>, Contents)>| {
            let frame = next.map(|(after, contents)| -> io::Result<_> {
                let rows = view.rows(&replica, after.as_ref(), FRAME_BYTES)?;
                let last = rows.last().cloned();
                let next = last
                    .map(|last| (Some(last), Contents { replica: replica.clone(), directory: None, rows }));
                Ok((contents.frame()?, next))
            });
            std::future::ready(frame.transpose())
        });
        Ok(Some(Snapshot { meta: SnapshotMeta::of(&applied, None), data: snapshot_stream(frames) }))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Shard>) -> io::Result<()> {
        let (group, applied) = (self.group, snapshot.meta.applied_state());
        self.swept = Swept::default();
        let space = self.store.write(false, |tables| tables.new_space()).await?;
        let received = self.receive(space, snapshot).await;
        // The directory has no rows, so its only frame is also the last one.
        let Contents { replica: received, directory, .. } = match received {
            Ok(last) => last,
            Err(error) => {
                self.store.write(false, move |tables| tables.rows(space).clear(&[], &[])).await?;
                return Err(error);
            }
        };
        let state = applied.clone();
        let replace = move |tables: &mut Tables<'_>| {
            let old = tables.replica(group)?.ok_or_else(removed)?;
            tables.clear(&old)?;
            tables.put_replica(group, &Replica { id: old.id, space, is_new: false, ..received })?;
            directory.iter().try_for_each(|directory| tables.put_directory(directory))?;
            tables.put_applied(group, &state)?;
            Ok(directory)
        };
        if let Some(directory) = self.store.write(true, replace).await? {
            *self.directory.write().unwrap_or_else(PoisonError::into_inner) = *directory;
        }
        self.applied = applied;
        Ok(())
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Shard>>> {
        Ok(None)
    }
}

impl RegionMachine {
    /// Writes the rows of a snapshot into `space`. Returns the last frame.
    async fn receive(&self, space: u64, mut snapshot: Snapshot<Shard>) -> io::Result<Contents> {
        let (mut buffer, mut last) = (BytesMut::new(), None);
        while let Some(chunk) = snapshot.data.try_next().await? {
            buffer.extend_from_slice(&chunk);
            while let Some(frame) = Contents::take(&mut buffer)? {
                let put = move |tables: &mut Tables<'_>| {
                    frame.rows.iter().try_for_each(|row| tables.put_row(space, row)).map(|()| frame)
                };
                last = Some(self.store.write(false, put).await?);
            }
        }
        last.filter(|_| buffer.is_empty())
            .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the snapshot is truncated"))
    }
}

impl Contents {
    /// Encodes a snapshot frame: a four-byte length, then the contents.
    fn frame(&self) -> io::Result<Bytes> {
        let contents = encode(self)?;
        let length = u32::try_from(contents.len()).map_err(io::Error::other)?;
        Ok([&length.to_le_bytes(), contents.as_slice()].concat().into())
    }

    /// Removes and decodes the first frame of `buffer`, if it is complete.
    fn take(buffer: &mut BytesMut) -> io::Result<Option<Self>> {
        let Some((length, rest)) = buffer.split_first_chunk() else { return Ok(None) };
        let length = u32::from_le_bytes(*length) as usize;
        if rest.len() < length {
            return Ok(None);
        }
        let contents: Self = decode(&rest[..length])?;
        contents.rows.iter().try_for_each(Row::check)?;
        buffer.advance(4 + length);
        Ok(Some(contents))
    }
}

#[cfg(test)]
mod restart_tests;
#[cfg(test)]
mod tests;
