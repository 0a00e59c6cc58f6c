//! The metadata records of a state: its applied state and its current snapshot.

use std::io;

use openconsensus::AppliedState;
use openconsensus_store_state::snapshot::Current;
use openconsensus_store_state::{Codec, SendConfig};
use redb::{ReadTransaction, WriteTransaction};

use crate::database;

pub(super) const KIND: &str = "openconsensus state";
const APPLIED: &str = "applied_state";
const SNAPSHOT: &str = "snapshot";

pub(super) fn put_applied<C: SendConfig>(
    transaction: &WriteTransaction,
    codec: &Codec<C>,
    applied: &AppliedState<C>,
) -> io::Result<()> {
    database::put_with(transaction, APPLIED, |out| codec.encode_applied(out, applied))
}

pub(crate) fn get_applied<C: SendConfig>(
    transaction: &ReadTransaction,
    codec: &Codec<C>,
) -> io::Result<AppliedState<C>> {
    database::required(transaction, APPLIED, |bytes| codec.decode_applied(bytes))
}

pub(super) fn put_current<C: SendConfig>(
    transaction: &WriteTransaction,
    codec: &Codec<C>,
    current: &Current<C>,
) -> io::Result<()> {
    database::put_with(transaction, SNAPSHOT, |out| current.encode(out, codec))
}

pub(super) fn get_current<C: SendConfig>(
    transaction: &ReadTransaction,
    codec: &Codec<C>,
) -> io::Result<Option<Current<C>>> {
    database::get(transaction, SNAPSHOT, |bytes| Current::decode(bytes, codec))
}
