//! The records of a host and its groups, as the database stores them.

use std::io;

use openconsensus::{DeploymentId, GroupId, StoreId};
use openconsensus_store_state::record::{decode, take};
use openconsensus_store_state::unsupported;
use openconsensus_wal::lifecycle::{HostIds, Record};
use redb::{ReadTransaction, ReadableTable, WriteTransaction};

use crate::database::{self, META};
use crate::error::io_error;
use crate::scope::Scope;

const HOST: &str = "host";
const NODES: &str = "nodes";

/// The version of a group's record that has application data. Version 1 has no number.
const VERSION_WITH_DATA: u8 = 2;

pub(super) fn get_ids(transaction: &ReadTransaction) -> io::Result<HostIds> {
    let (store, deployment) = database::required(transaction, HOST, decode)?;
    Ok(HostIds { store: StoreId::new(store), deployment: DeploymentId::new(deployment) })
}

pub(super) fn put_ids(transaction: &WriteTransaction, ids: HostIds) -> io::Result<()> {
    database::put(transaction, HOST, &(ids.store.bits(), ids.deployment.bits()))
}

pub(super) fn get_records(transaction: &ReadTransaction) -> io::Result<Vec<(GroupId, Record)>> {
    let mut records = Vec::new();
    for row in transaction.open_table(META).map_err(io_error)?.iter().map_err(io_error)? {
        let (key, _) = row.map_err(io_error)?;
        if let Some((group, NODES)) = key.value().split_once('/') {
            let group = group.parse().map_err(|_| unsupported(format!("{group:?} is not a group id")))?;
            records.push((group, database::required(transaction, key.value(), decode_record)?));
        }
    }
    Ok(records)
}

/// Writes version 1 if there is no application data, so that the previous release still opens the database.
pub(super) fn put_record(transaction: &WriteTransaction, group: GroupId, record: &Record) -> io::Result<()> {
    let (key, Record { node, is_removing, removed, data }) = (Scope::Group(group).name(NODES), record);
    if *record == Record::default() {
        database::remove(transaction, &key)
    } else if data.is_empty() {
        database::put(transaction, &key, &(node, is_removing, removed))
    } else {
        database::put(transaction, &key, &(VERSION_WITH_DATA, data, node, is_removing, removed))
    }
}

fn decode_record(mut bytes: &[u8]) -> io::Result<Record> {
    // Version 1 begins with 0 or 1.
    let data = match bytes.first() {
        None | Some(0 | 1) => Vec::new(),
        Some(&VERSION_WITH_DATA) => take::<(u8, Vec<u8>)>(&mut bytes)?.1,
        Some(version) => return Err(unsupported(format!("it has version {version}"))),
    };
    let (node, is_removing, removed) = decode(bytes)?;
    Ok(Record { node, is_removing, removed, data })
}
