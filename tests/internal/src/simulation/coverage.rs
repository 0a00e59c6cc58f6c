//! Counts what happens in runs, to detect when the simulator stops exercising something.

use std::collections::BTreeMap;
use std::fmt;

use openconsensus_tests::FeaturePairs;
use openconsensus_tests::verdict::Delay;

use super::features;

macro_rules! counts {
    ($($name:ident $text:literal,)*) => {
        /// A kind of occurrence that runs count.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Count {
            $(
                #[doc = $text]
                $name,
            )*
        }

        /// Every count with its label, in declaration order.
        const COUNTS: &[(Count, &str)] = &[$((Count::$name, $text),)*];
    };
}

counts! {
    GroupsSplitOff "groups created by a split",
    ElectionsStarted "elections started",
    ElectionsWon "elections won",
    LeaderChanges "leader changes",
    LeadersReady "leaders that became ready",
    SplitVotes "terms with several candidates",
    Truncations "log truncations",
    EntriesCommitted "entries committed",
    CommandsCommitted "commands committed",
    Purges "log purges",
    CatchUpReads "catch-up reads from the log",
    SnapshotsBuilt "snapshots built",
    SnapshotsByBytes "snapshots triggered by log size",
    SnapshotsByAge "snapshots triggered by age",
    BuildsFailed "snapshot builds failed",
    SnapshotsSpoilt "snapshots corrupted on disk",
    SnapshotsDamaged "corrupt snapshots detected on send",
    LogsPurged "manual purges done",
    PurgesRefused "manual purges rejected",
    SnapshotsSent "snapshots sent completely",
    SnapshotsInstalled "snapshots installed",
    SnapshotsRefused "snapshots rejected or failed",
    SnapshotsDiscarded "snapshots discarded",
    SnapshotsBroken "snapshot streams interrupted",
    MembershipsCommitted "memberships committed",
    JointEntered "joint memberships entered",
    JointLeft "joint memberships left",
    LearnersAdded "learners added",
    Promotions "learners promoted",
    Demotions "voters demoted",
    Removals "members removed",
    SevenVoters "memberships of seven voters",
    SingleVoter "memberships of one voter",
    ChangesDone "membership changes completed",
    ChangesRefused "membership changes rejected",
    ChangesOfFollowers "membership changes completed through a non-leader",
    ChangesDropped "membership changes dropped",
    ChangesUnknown "membership changes with unknown outcome",
    TransfersDone "transfers done",
    TransfersFailed "transfers failed",
    LeaversLead "steps of non-voting leaders that are transferring leadership",
    RemovedByWord "steps of nodes that were notified of their removal",
    CampaignsAsked "forced campaigns",
    ElectionPauses "elections paused",
    HeartbeatPauses "heartbeats paused",
    LeadersForgotten "leaders forgotten",
    LeadersKept "requests to forget the leader rejected",
    WritesApplied "commands reported as applied",
    WritesDropped "commands reported as dropped",
    WritesUnknown "commands with unknown outcome",
    WritesRefused "commands rejected by a non-leader",
    WritesBusy "commands rejected by the limit on uncommitted bytes",
    ReadsServed "reads served",
    ReadsOfFollowers "reads confirmed for followers",
    ReadsFailed "reads failed",
    ReadsByLease "reads confirmed by a lease",
    ReadsByRound "reads confirmed by a round of heartbeats",
    CampaignsRefused "campaigns rejected because of a lease promise",
    Crashes "crashes",
    CrashesMidWrite "crashes in the middle of a write",
    CrashesWithWrites "crashes that lost writes",
    StatesForgotten "state machines wiped",
    Restarts "restarts",
    DiskFailures "disk failures",
    DiskStalls "disk stalls",
    HandOvers "leadership transfers after a disk failure",
    StoresLost "restarts with an empty disk",
    StoresCopied "restarts with a copy of another node's disk",
    IdsRefused "membership changes rejected for reusing an id",
    Strangers "messages for another store rejected",
    LettersOfLostStores "messages delivered that predate the store of their sender or receiver",
    Coalesced "write completions coalesced",
    InputsGathered "inputs batched before effects were taken",
    Pauses "node pauses",
    ClockSkews "clocks skewed",
    Suspensions "machines suspended",
    SuspensionsUnnoticed "suspensions too short to be detected",
    ClockJumps "suspensions detected by an engine",
    OneWayCuts "links cut one way",
    TwoWayCuts "links cut both ways",
    BulkCuts "nodes that lose appends but not heartbeats",
    Partitions "partitions",
    Strikes "leaders crashed or partitioned right after their election",
    Ambushes "elections hidden from a leader with a lease",
    LettersLost "messages lost",
    LettersRepeated "messages duplicated",
    LettersReordered "messages reordered",
    Unreachables "peers reported unreachable",
    Bursts "bursts of writes",
    QuietSpells "idle periods",
    PreVotes "pre-vote requests delivered",
    PreVoteAnswers "pre-vote responses delivered",
    Votes "vote requests delivered",
    TransferVotes "vote requests in a transfer delivered",
    VoteAnswers "vote responses delivered",
    Appends "appends delivered",
    Acknowledgements "acknowledgements delivered",
    Conflicts "conflicts delivered",
    StaleTerms "stale terms delivered",
    Heartbeats "heartbeats delivered",
    HeartbeatAnswers "heartbeat responses delivered",
    CommitMessages "commits delivered",
    ReadRequests "forwarded reads delivered",
    ReadAnswers "responses to forwarded reads delivered",
    WriteRequests "forwarded writes delivered",
    WriteAnswers "responses to forwarded writes delivered",
    ChangeRequests "forwarded membership changes delivered",
    ChangeAnswers "responses to forwarded membership changes delivered",
    TimeoutNows "TimeoutNow requests and rejections delivered",
    TransferRequests "forwarded transfers delivered",
    TransferAnswers "responses to forwarded transfers delivered",
    RemovedTold "removal notices delivered",
    IdentityRequests "identity requests delivered",
    IdentityAnswers "identity responses delivered",
    Rests "quiescence messages delivered",
    HostHeartbeats "host heartbeats delivered",
    NodesAtRest "nodes quiesced",
    SnapshotStreams "snapshots delivered",
    SnapshotAnswers "snapshot responses delivered",
}

/// The value of each [`Count`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    counts: Vec<u64>,
    /// Transfers started because of an election priority.
    pub priority_transfers: u64,
    /// Runs with lasting faults in which the oracle required writes to resume and leadership to settle.
    pub promises_checked: u64,
    /// Those of them in which a leader that was sick or cut off was replaced.
    pub sick_leaders_replaced: u64,
    /// Entries whose timestamps were checked against a lease from an earlier term.
    pub leases_checked: u64,
    /// Runs with lasting faults in which the oracle required reads to continue with too few zones.
    pub zone_outages_checked: u64,
    /// Transfers to a peer that had, or was installing, a snapshot which the sender's log continued.
    pub needless_snapshots: u64,
    /// Those of them for which that snapshot came from an earlier leader.
    pub snapshots_repeated_by_new_leaders: u64,
    /// The features that runs have exercised together.
    pub(super) pairs: FeaturePairs,
    /// The runs that recovered after a delay, by seed.
    pub(super) delays: BTreeMap<u64, Delay>,
}

impl Default for Coverage {
    fn default() -> Self {
        Self {
            counts: vec![0; COUNTS.len()],
            priority_transfers: 0,
            promises_checked: 0,
            sick_leaders_replaced: 0,
            leases_checked: 0,
            zone_outages_checked: 0,
            needless_snapshots: 0,
            snapshots_repeated_by_new_leaders: 0,
            pairs: FeaturePairs::default(),
            delays: BTreeMap::new(),
        }
    }
}

impl Coverage {
    /// Increments `count`.
    pub fn add(&mut self, count: Count) {
        self.add_many(count, 1);
    }

    /// Adds `times` to `count`.
    pub fn add_many(&mut self, count: Count, times: u64) {
        self.counts[count as usize] += times;
    }

    /// The value of `count`.
    pub fn of(&self, count: Count) -> u64 {
        self.counts[count as usize]
    }

    /// Adds all counts of `other`.
    pub fn join(&mut self, other: &Self) {
        for (sum, more) in self.counts.iter_mut().zip(&other.counts) {
            *sum += more;
        }
        self.priority_transfers += other.priority_transfers;
        self.promises_checked += other.promises_checked;
        self.sick_leaders_replaced += other.sick_leaders_replaced;
        self.leases_checked += other.leases_checked;
        self.zone_outages_checked += other.zone_outages_checked;
        self.needless_snapshots += other.needless_snapshots;
        self.snapshots_repeated_by_new_leaders += other.snapshots_repeated_by_new_leaders;
        self.pairs.add(&other.pairs);
        self.delays.extend(other.delays.clone());
    }

    /// The pairs of features that can meet, but that no run has exercised together.
    pub fn never_met(&self) -> Vec<(&'static str, &'static str)> {
        features::never_met(&self.pairs)
    }

    /// The labels of the counts that are zero.
    pub fn missing(&self) -> Vec<&'static str> {
        COUNTS.iter().filter(|(count, _)| self.of(*count) == 0).map(|(_, name)| *name).collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (count, name) in COUNTS {
            writeln!(f, "{:>14}  {name}", self.of(*count))?;
        }
        writeln!(f, "{:>14}  transfers by election priority", self.priority_transfers)?;
        writeln!(f, "{:>14}  healthy quorums checked under lasting faults", self.promises_checked)?;
        writeln!(f, "{:>14}  timestamps checked against a lease of an earlier term", self.leases_checked)?;
        writeln!(f, "{:>14}  zone outages checked for reads", self.zone_outages_checked)?;
        writeln!(f, "{:>14}  needless snapshots", self.needless_snapshots)?;
        writeln!(f, "{:>14}  of them after a change of leader", self.snapshots_repeated_by_new_leaders)?;
        writeln!(f, "{:>14}  sick leaders replaced", self.sick_leaders_replaced)
    }
}
