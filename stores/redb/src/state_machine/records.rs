//! The metadata records of a state: its applied state and its current snapshot.

use std::io;

use openconsensus::AppliedState;
use openconsensus_store_state::snapshot::Current;
use openconsensus_store_state::{Codec, SendConfig};
use redb::{ReadTransaction, WriteTransaction};

use crate::database;
use crate::scope::Scope;

pub(crate) const KIND: &str = "openconsensus state";
const APPLIED: &str = "applied_state";
const SNAPSHOT: &str = "snapshot";

pub(crate) fn put_applied<C: SendConfig>(
    transaction: &WriteTransaction,
    scope: Scope,
    codec: &Codec<C>,
    applied: &AppliedState<C>,
) -> io::Result<()> {
    database::put_with(transaction, &scope.name(APPLIED), |out| codec.encode_applied(out, applied))
}

pub(crate) fn get_applied<C: SendConfig>(
    transaction: &ReadTransaction,
    scope: Scope,
    codec: &Codec<C>,
) -> io::Result<AppliedState<C>> {
    database::required(transaction, &scope.name(APPLIED), |bytes| codec.decode_applied(bytes))
}

pub(crate) fn put_current<C: SendConfig>(
    transaction: &WriteTransaction,
    scope: Scope,
    codec: &Codec<C>,
    current: &Current<C>,
) -> io::Result<()> {
    database::put_with(transaction, &scope.name(SNAPSHOT), |out| current.encode(out, codec))
}

pub(crate) fn get_current<C: SendConfig>(
    transaction: &ReadTransaction,
    scope: Scope,
    codec: &Codec<C>,
) -> io::Result<Option<Current<C>>> {
    database::get(transaction, &scope.name(SNAPSHOT), |bytes| Current::decode(bytes, codec))
}

pub(super) fn remove_current(transaction: &WriteTransaction) -> io::Result<()> {
    database::remove(transaction, &Scope::Whole.name(SNAPSHOT))
}

pub(crate) fn remove_records(transaction: &WriteTransaction, scope: Scope) -> io::Result<()> {
    [APPLIED, SNAPSHOT].iter().try_for_each(|key| database::remove(transaction, &scope.name(key)))
}
