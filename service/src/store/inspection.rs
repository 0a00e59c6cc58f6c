//! `Inspection`: what the data directory of a stopped node contains.

use std::path::{Path, PathBuf};

use openconsensus::{ClusterId, LogState};
use openconsensus_store_common::About;
use openconsensus_store_state::survivors::Candidate;

use super::{Identity, NodeTypes, OpenError};

/// What one data directory contains.
#[derive(Debug)]
#[non_exhaustive]
pub enum Inspection<C: NodeTypes> {
    /// An intact state.
    Usable(Survivor<C>),
    /// The log of a witness, which may continue that of a full replica.
    Witness(Survivor<C>),
    /// Nothing that can be recovered.
    Unusable {
        /// The data directory.
        dir: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
}

/// A stopped node with an intact state, or a stopped witness.
#[derive(Debug)]
#[non_exhaustive]
pub struct Survivor<C: NodeTypes> {
    /// Its data directory.
    pub dir: PathBuf,
    /// The name of its cluster.
    pub cluster: String,
    /// The id of its cluster; [`ClusterId::NONE`] if it was never a member.
    pub cluster_id: ClusterId,
    /// Its id. Generated, if only the lost log recorded it.
    pub id: u64,
    /// Its log. If that is lost or ends before the state: an empty log, purged up to the state's last entry.
    pub log: LogState<C>,
    /// Why its log is lost, if it is. A log that has only lost its newest segments is used as far as it goes,
    /// if that is beyond the state.
    pub log_lost: Option<String>,
    pub(crate) is_witness: bool,
    /// The directories and logs of the witnesses that continue its log, in the order of their replay.
    pub(crate) replays: Vec<(PathBuf, LogState<C>)>,
    /// The directory of the most up-to-date witness that has purged entries which this node still lacks then.
    pub(crate) beyond_gap: Option<PathBuf>,
}

impl<C: NodeTypes> Inspection<C> {
    pub(crate) fn replica(&self) -> Option<&Survivor<C>> {
        match self {
            Self::Usable(survivor) => Some(survivor),
            Self::Witness(_) | Self::Unusable { .. } => None,
        }
    }

    pub(crate) fn witness(&self) -> Option<&Survivor<C>> {
        match self {
            Self::Witness(witness) => Some(witness),
            Self::Usable(_) | Self::Unusable { .. } => None,
        }
    }
}

impl<C: NodeTypes> Survivor<C> {
    /// A survivor with these [fields](Self), for [`Store::inspect`](super::Store::inspect).
    ///
    /// # Errors
    ///
    /// The node id in `identity` is not a number.
    pub fn new(
        dir: &Path,
        identity: Identity,
        cluster_id: ClusterId,
        log: LogState<C>,
        log_lost: Option<String>,
    ) -> Result<Self, OpenError> {
        let foreign = |_| About(dir).foreign(format!("it belongs to {identity}, whose id is not a number"));
        let id = identity.node.parse().map_err(foreign)?;
        Ok(Self {
            dir: dir.into(),
            cluster: identity.cluster,
            cluster_id,
            id,
            is_witness: log.hard_state.store.is_witness(),
            log,
            log_lost,
            replays: Vec::new(),
            beyond_gap: None,
        })
    }

    pub(crate) fn candidate<'a>(&'a self, log: &'a LogState<C>) -> Candidate<'a, C> {
        Candidate::new(&self.dir, (&self.cluster, self.cluster_id), log, self.log_lost.is_some())
    }
}
