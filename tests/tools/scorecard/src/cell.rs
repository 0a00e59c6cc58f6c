//! The cells: their names, and which of them each tier runs.

use std::fmt;

use anyhow::{anyhow, ensure};
use clap::ValueEnum;

use crate::operation::Operation::{self, *};
use crate::surroundings::Cause::{self, *};
use crate::surroundings::Surroundings;

/// Each operation with each combination of causes.
type Block = (&'static [Operation], &'static [&'static [Cause]]);

#[rustfmt::skip]
const ROUTINE: &[Operation] = &[
    Nothing, RestartFollower, RestartLeader, RollingRestart, CrashLeader, AddVoter, ReplaceFollower, ReplaceLeader,
    NewMachines, Transfer, Partition, Backup,
];

#[rustfmt::skip]
const DEFAULT: &[Block] = &[
    (ROUTINE, &[
        &[Plain], &[Far], &[SlowFsync], &[SlowApply], &[BigCommands], &[LargeState], &[InMemory], &[NoGauge],
        &[CallErrors], &[ThinLink], &[LazyReader], &[PausedVoter], &[Preferred], &[Forwarded],
        &[PausingApply], &[LostResponses], &[Reads], &[Sessions],
    ]),
    (&[Nothing, RestartLeader, CrashLeader], &[&[Reads, Forwarded], &[Reads, Far], &[Sessions, Forwarded], &[Sessions, LostResponses]]),
    (&[Nothing, RestartFollower, RestartLeader, RollingRestart, CrashLeader, AddVoter, ReplaceLeader, Partition], &[&[Witness]]),
    (&[Nothing, RestartFollower, AddVoter, ReplaceFollower, Transfer], &[&[Backups]]),
    (&[Backup], &[&[LongOpen]]),
    (&[RestartOften], &[&[Plain], &[ClosingReader]]),
    (&[AutopilotReplaces, AutopilotGrows], &[&[Plain], &[PausingApply], &[SlowApply]]),
    (&[Nothing, RestartFollower, RestartLeader, CrashLeader, ReplaceLeader], &[&[ManyGroups], &[Saturating, Far]]),
    (&[Nothing], &[&[Saturating], &[Saturating, SlowApply], &[Excessive]]),
    (&[AddVoter], &[&[ThinLink, CallErrors], &[CallLimit], &[SlowOpen], &[SlowBuild], &[ItsBuildFails]]),
    (&[ReplaceLeader], &[&[LongLog]]),
    (&[RollingRestart], &[&[InMemory, LongLog]]),
    (&[MissEntries], &[&[Plain], &[NoGauge]]),
    (&[MissBytes], &[&[Plain], &[LazyReader], &[CallLimit]]),
    (&[FailingCalls], &[&[Saturating, Far]]),
    (&[FallSick], &[&[ItsDiskSlow], &[ItsApplySlow], &[ItsDiskHung], &[ItsApplyHung], &[ItsLinksLoseEntries]]),
    (&[FallSick], &[&[AllDisksSlow], &[AllAppliesSlow], &[Migration]]),
    (&[FallSick], &[&[ItsUplinkCongested, Sparse], &[AllLinksLoseEntries], &[CostlyCommands, SlowApply]]),
    (&[PreferredReturns], &[&[ItsApplySlow, Sparse], &[ItsApplyPauses]]),
    (&[TransferDuringProbation], &[&[Plain]]),
    (&[FallSickAfterSlowStart], &[&[ItsDiskHung]]),
    (&[PreferredReturns], &[&[Plain], &[ItsApplySlow], &[ItsDiskSlow], &[InMemory, LongLog]]),
    (&[PreferredReturnsIdle], &[&[ItsApplySlow]]),
    (&[TransferToLagging, StandIn, PreferredReachesLeader, PreferredCrashesEarly, PreferredCrashesLate, RanksReturn],
     &[&[Plain]]),
    (&[HotGroup, HostReturns, HandOver, DatabaseHangs, WrongAddress, FillDisk, NeededSnapshot], &[&[Plain]]),
    (&[HandOver], &[&[PeerDiskHung]]),
    (&[FillDisk], &[&[SmallDisk], &[GigabyteStates]]),
    (&[Drain, RemoveAfterCrash, LongBuilds, LongInstalls, SlowHost, SlowReceivers, HandOverToBusy], &[&[Plain]]),
];

#[rustfmt::skip]
const FURTHER: &[Block] = &[
    (&[RollingRestart, CrashLeader, AddVoter, ReplaceLeader], &[
        &[Far, BigCommands], &[Far, CallErrors], &[Far, Forwarded], &[SlowFsync, SlowApply], &[SlowApply, InMemory],
        &[SlowApply, Preferred], &[LargeState, InMemory], &[LargeState, CallErrors], &[BigCommands, LazyReader],
        &[Saturating, SlowFsync], &[ManyGroups, Far],
    ]),
    (&[NewMachines], &[&[LongLog], &[ManyGroups]]),
    (&[Transfer, RestartLeader, ReplaceFollower], &[&[Saturating, SlowApply]]),
    (&[FallSick], &[&[Migration, SlowApply], &[Migration, ManyGroups]]),
    (&[AddVoter], &[&[HugeState]]),
    (&[Maintenance], &[&[LargeState, NoGauge]]),
    (&[FailingCalls], &[&[Saturating, SlowFsync], &[BigCommands]]),
    (&[MissEntries], &[&[Far, NoGauge]]),
    (&[PreferredReturns], &[&[SlowApply], &[Far]]),
];

/// A set of cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    Default,
    Full,
}

/// An operation in its surroundings, named `operation/cause` or `operation/cause+cause`.
#[derive(Clone, Debug)]
pub(crate) struct Cell {
    pub operation: Operation,
    pub causes: Vec<Cause>,
}

impl Cell {
    pub(crate) fn all(tier: Tier) -> Vec<Self> {
        let further = if tier == Tier::Full { FURTHER } else { &[] };
        let mut cells = Vec::new();
        for (operations, combinations) in DEFAULT.iter().chain(further) {
            for &operation in *operations {
                cells.extend(combinations.iter().map(|causes| Self { operation, causes: causes.to_vec() }));
            }
        }
        cells.sort_by_key(|cell| cell.operation as usize);
        cells
    }

    /// The cell with this name, even if no tier has it. Without a slash, the tier's cells that
    /// [match](Self::matches).
    pub(crate) fn select(pattern: &str, tier: Tier) -> anyhow::Result<Vec<Self>> {
        if let Some((operation, causes)) = pattern.split_once('/') {
            let causes = causes.split('+').map(parse).collect::<Result<_, _>>()?;
            return Ok(vec![Self { operation: parse(operation)?, causes }]);
        }
        let cells = Vec::from_iter(Self::all(tier).into_iter().filter(|cell| cell.matches(pattern)));
        ensure!(!cells.is_empty(), "no cell of this tier matches {pattern}");
        Ok(cells)
    }

    /// Whether its name contains each part of `pattern`, as in `replace+slow_apply`.
    pub(crate) fn matches(&self, pattern: &str) -> bool {
        let name = self.to_string();
        pattern.split('+').all(|part| name.contains(part))
    }

    pub(crate) fn surroundings(&self) -> Surroundings {
        let mut surroundings = self.operation.surroundings();
        self.causes.iter().for_each(|cause| surroundings.add(*cause));
        surroundings
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let causes = Vec::from_iter(self.causes.iter().map(name));
        f.pad(&format!("{}/{}", name(&self.operation), causes.join("+")))
    }
}

pub(crate) fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().expect("no variant is skipped").get_name().to_owned()
}

pub(crate) fn parse<T: ValueEnum>(text: &str) -> anyhow::Result<T> {
    let allowed = || Vec::from_iter(T::value_variants().iter().map(name)).join(", ");
    T::from_str(text, false).map_err(|_| anyhow!("{text} is not one of {}", allowed()))
}
