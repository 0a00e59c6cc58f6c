//! The versions of the byte forms that contain a hard state. Each is the previous one, followed by the fields
//! that it adds.

use bytes::Bytes;

use crate::codec::EntryCodec;
use crate::codec::form::{Field, Kind, Undecodable};
use crate::storage::LogState;
use crate::types::{CodecError, HardState, TypeConfig};

/// A value that contains a hard state. As a [`Field`], it has the fields of version 1.
pub(super) trait WithHardState<C: TypeConfig>: Clone {
    fn hard_state(&mut self) -> &mut HardState<C>;
}

impl<C: TypeConfig> WithHardState<C> for HardState<C> {
    fn hard_state(&mut self) -> &mut Self {
        self
    }
}

impl<C: TypeConfig> WithHardState<C> for LogState<C> {
    fn hard_state(&mut self) -> &mut HardState<C> {
        &mut self.hard_state
    }
}

impl<C: TypeConfig, K: EntryCodec<C>> Field<C, K> for HardState<C> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Field::<C, K, _>::put(&((self.term, self.voted_for), (self.commit, self.store)), out)
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        Ok(Self {
            term: Field::<C, K, _>::take(bytes)?,
            voted_for: Field::<C, K, _>::take(bytes)?,
            commit: Field::<C, K, _>::take(bytes)?,
            store: Field::<C, K, _>::take(bytes)?,
            ..Self::default()
        })
    }
}

pub(super) fn encode<C, K, T>(kind: Kind, value: &T) -> Result<Vec<u8>, CodecError>
where
    C: TypeConfig,
    K: EntryCodec<C>,
    T: WithHardState<C> + Field<C, K>,
{
    let state = *value.clone().hard_state();
    let HardState {
        term: _,
        voted_for: _,
        commit: _,
        store: _,
        cluster,
        promise_ms,
        contradicted_at,
        diverged_at,
        clock_offset_ms,
        clock_epoch,
        superseded_by,
        disputed_at,
    } = state;
    kind.encode_as(state.version(), |out| {
        value.put(out)?;
        if 1 < state.version() {
            let offset = clock_offset_ms.cast_unsigned();
            Field::<C, K, _>::put(&((cluster, promise_ms), ((contradicted_at, diverged_at), offset)), out)?;
        }
        if 2 < state.version() {
            Field::<C, K, _>::put(&(clock_epoch, (superseded_by, disputed_at)), out)?;
        }
        Ok(())
    })
}

pub(super) fn decode<C, K, T>(kind: Kind, bytes: Bytes) -> Result<T, Undecodable>
where
    C: TypeConfig,
    K: EntryCodec<C>,
    T: WithHardState<C> + Field<C, K>,
{
    kind.decode_versions(bytes, &[T::take, take_second::<C, K, T>, take_third::<C, K, T>])
}

fn take_second<C, K, T>(bytes: &mut Bytes) -> Result<T, CodecError>
where
    C: TypeConfig,
    K: EntryCodec<C>,
    T: WithHardState<C> + Field<C, K>,
{
    let mut value = T::take(bytes)?;
    let state = value.hard_state();
    state.cluster = Field::<C, K, _>::take(bytes)?;
    state.promise_ms = Field::<C, K, _>::take(bytes)?;
    state.contradicted_at = Field::<C, K, _>::take(bytes)?;
    state.diverged_at = Field::<C, K, _>::take(bytes)?;
    state.clock_epoch = Field::<C, K, _>::take(bytes)?;
    state.clock_offset_ms = state.clock_epoch.cast_signed();
    Ok(value)
}

fn take_third<C, K, T>(bytes: &mut Bytes) -> Result<T, CodecError>
where
    C: TypeConfig,
    K: EntryCodec<C>,
    T: WithHardState<C> + Field<C, K>,
{
    let mut value = take_second::<C, K, T>(bytes)?;
    let state = value.hard_state();
    state.clock_epoch = Field::<C, K, _>::take(bytes)?;
    state.superseded_by = Field::<C, K, _>::take(bytes)?;
    state.disputed_at = Field::<C, K, _>::take(bytes)?;
    Ok(value)
}
