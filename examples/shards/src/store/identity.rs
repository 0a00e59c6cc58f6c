//! The row that ties a database to its deployment.

use std::io;

use openconsensus::{AsyncRuntime, StoreId};
use serde::{Deserialize, Serialize};

use super::{SINGLE, Store, View};
use crate::control::DeploymentId;
use crate::versions::{decode, encode, io_error};

/// The key includes the row's version. Releases without deployment ids ignore the row.
const IDENTITY: &str = "identity 1";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) store: StoreId,
    /// `None` until the host has bootstrapped or joined a deployment.
    pub(crate) deployment: Option<DeploymentId>,
}

impl Identity {
    /// A random store id, without a deployment.
    pub(crate) fn new(runtime: &impl AsyncRuntime) -> Self {
        let bits = u128::from(runtime.seed()) << 64 | u128::from(runtime.seed());
        Self { store: StoreId::new(bits), deployment: None }
    }
}

impl View {
    pub(crate) fn identity(&self) -> io::Result<Option<Identity>> {
        let row = self.table(SINGLE)?.get_owned(IDENTITY).map_err(io_error)?;
        row.map(|row| decode(row.value())).transpose()
    }
}

impl Store {
    /// Durably sets the ids that are not set yet, and returns the stored ones.
    pub(crate) async fn identify(&self, new: Identity) -> io::Result<Identity> {
        use redb::ReadableTable as _;
        self.write(true, move |tables| {
            let row = tables.single.get(IDENTITY).map_err(io_error)?;
            let old = row.map_or(Ok(new), |row| decode(row.value()))?;
            let identity = Identity { deployment: old.deployment.or(new.deployment), ..old };
            tables.single.insert(IDENTITY, encode(&identity)?.as_slice()).map_err(io_error)?;
            Ok(identity)
        })
        .await
    }
}
