//! What a node relies on after its calls have returned, and the peers that verify a snapshot.

use openconsensus::{Index, TypeConfig};

use super::StateMachineFactory;
use super::image::Image;
use super::scenario::Scenario;
use super::subject::Subject;
use crate::conformance::fields::ensure_same;
use crate::conformance::verdict::{CheckError, ensure};

/// The bounds of the state and the snapshot, also after a crash. A snapshot of entry 0 means none.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Promises {
    /// The node may have purged its log up to this entry.
    pub(super) durable: Index,
    /// The last entry that the state machine was given.
    pub(super) given: Index,
    pub(super) snapshot_min: Index,
    pub(super) snapshot_max: Index,
    /// An entry that the state can have reached only by an install.
    pub(super) installing: Option<Index>,
}

impl Promises {
    /// Records a successful build or install.
    pub(super) fn add_snapshot(&mut self, at: Index) {
        self.durable = self.durable.max(at);
        self.snapshot_min = self.snapshot_min.max(at);
        self.installing = None;
    }

    pub(super) fn check_state(&self, what: &str, recovered: Index) -> Result<(), CheckError> {
        ensure_covers(what, recovered, self.durable)
    }
}

pub(super) fn ensure_covers(what: &str, recovered: Index, durable: Index) -> Result<(), CheckError> {
    ensure(
        durable <= recovered,
        format!("{what}: the state has only the first {recovered} entries"),
        format!("at least {durable}; the node has purged them from its log, so they are lost"),
    )
}

/// Other instances, which supply and receive snapshots of a scenario without gaps.
pub(super) struct Peers<'a, C: TypeConfig, F> {
    pub(super) factory: &'a F,
    pub(super) scenario: &'a Scenario<C>,
    /// The snapshots that a peer has built or installed. They need no further instance.
    known: Vec<Image<C>>,
}

impl<'a, C, F> Peers<'a, C, F>
where
    C: TypeConfig,
    F: StateMachineFactory<C>,
{
    pub(super) fn new(factory: &'a F, scenario: &'a Scenario<C>) -> Self {
        Self { factory, scenario, known: Vec::new() }
    }

    /// A snapshot of the entry `at`.
    pub(super) async fn snapshot(&mut self, at: Index) -> Result<Image<C>, CheckError> {
        if let Some(image) = self.known.iter().find(|image| image.meta.last.index == at) {
            return Ok(image.clone());
        }
        let image = Subject::at(self.factory, self.scenario, at).await?.build().await?;
        self.known.push(image.clone());
        Ok(image)
    }

    /// Fails unless `subject` keeps `promises`, and its snapshot gives a peer the right state. Returns that
    /// snapshot's entry.
    pub(super) async fn check(
        &mut self,
        subject: &mut Subject<'a, C, F>,
        promises: Promises,
        what: &str,
    ) -> Result<Index, CheckError> {
        promises.check_state(what, subject.at)?;
        let snapshot = subject.find_current(what).await?;
        let at = snapshot.as_ref().map_or(0, |snapshot| snapshot.meta.last.index);
        let seen = match at {
            0 => format!("{what}: the state is at entry {}, without a snapshot", subject.at),
            _ => format!("{what}: the state is at entry {}, and the snapshot at entry {at}", subject.at),
        };
        let allowed = promises.snapshot_min..=promises.snapshot_max;
        ensure(allowed.contains(&at), &seen, format!("a snapshot of an entry in {allowed:?}"))?;
        let is_atomic = promises.installing != Some(subject.at) || at == subject.at;
        ensure(
            is_atomic,
            &seen,
            "an install makes its snapshot current no later than it replaces the state",
        )?;
        let Some(snapshot) = snapshot else { return Ok(0) };
        let what = format!("{what}, the snapshot of entry {at}");
        let image = Image::of(&what, snapshot).await?;
        if !self.known.iter().any(|known| known.meta == image.meta && known.bytes == image.bytes) {
            ensure_same(&what, &image.meta.applied_state(), &self.scenario.applied[at as usize])?;
            let mut peer = Subject::new(self.factory, self.scenario).await?;
            peer.install(&image, 4096).await.map_err(|error| error.after(&what))?;
            peer.check(&format!("{what}, installed on a peer")).await?;
            self.known.push(image);
        }
        Ok(at)
    }
}
