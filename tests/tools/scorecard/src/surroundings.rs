//! The machines, network and load in which an operation runs. All times in this crate are virtual
//! milliseconds.

use clap::ValueEnum;
use openconsensus::Config;

pub(crate) const KIB: u64 = 1 << 10;
pub(crate) const MIB: u64 = 1 << 20;
pub(crate) const GIB: u64 = 1 << 30;
pub(crate) const SECOND: u64 = 1000;
pub(crate) const MINUTE: u64 = 60 * SECOND;
/// How long a client waits for a write.
pub(crate) const PATIENCE: u64 = 30 * SECOND;
/// The clients of a saturating load.
pub(crate) const CLIENTS: u64 = 16;
/// What a call takes on a store that has become slow.
pub(crate) const SLOW_CALL: u64 = 700;
/// What one command takes on node 1 in a migration. The others are a little faster.
pub(crate) const MIGRATION: u64 = 8 * SECOND;
pub(crate) const CONGESTED_BYTES_PER_MS: u64 = 4;
pub(crate) const THIN_DOWNLINK_BYTES_PER_MS: u64 = 128;
pub(crate) const THIN_DISK_BYTES_PER_MS: u64 = 5000;
/// What each command of a neighbour takes in a busy database.
pub(crate) const BUSY_APPLY: u64 = 4;
pub(crate) const COSTLY_PERIOD: u64 = 200;
/// A snapshot's stream has a chunk of this size in each period.
pub(crate) const CHUNK_BYTES: usize = 64 << 10;
pub(crate) const CHUNK_PERIOD: u64 = 250;
/// The pauses of a state machine on a healthy machine, as for a checkpoint, and on a sick one.
pub(crate) const CHECKPOINTS: Pauses = Pauses { length: 500, period: 5 * SECOND };
pub(crate) const SICK_PAUSES: Pauses = Pauses { length: SECOND, period: 3 * SECOND };
/// The time between the end of one regular backup and the start of the next.
pub(crate) const BACKUP_PERIOD: u64 = 2 * SECOND;

/// One way in which the surroundings differ from the plain ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Cause {
    Plain,
    Far,
    SlowFsync,
    SlowApply,
    BigCommands,
    LargeState,
    InMemory,
    NoGauge,
    CallErrors,
    ThinLink,
    LazyReader,
    PausedVoter,
    Preferred,
    Forwarded,
    Saturating,
    Excessive,
    ManyGroups,
    CallLimit,
    LongLog,
    SlowOpen,
    SlowBuild,
    HugeState,
    ItsDiskSlow,
    ItsApplySlow,
    ItsDiskHung,
    ItsApplyHung,
    ItsBuildFails,
    ItsLinksLoseEntries,
    AllDisksSlow,
    AllAppliesSlow,
    Migration,
    ItsUplinkCongested,
    AllLinksLoseEntries,
    CostlyCommands,
    Sparse,
    PausingApply,
    ItsApplyPauses,
    LostResponses,
    Backups,
    LongOpen,
    Witness,
    ClosingReader,
    Reads,
    Sessions,
    PeerDiskHung,
    SmallDisk,
    GigabyteStates,
}

/// The call that the clients time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Write,
    SessionWrite,
    /// A linearizable read. Other clients write meanwhile.
    Read,
}

/// A state machine applies nothing for `length` in each `period`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pauses {
    pub length: u64,
    pub period: u64,
}

/// How the clients write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// A write begins once per period, whatever became of the earlier ones.
    Paced { period: u64 },
    /// Each of [`CLIENTS`] begins a write when its last one ends.
    Saturating,
    /// Writes begin twice as fast as `apply` completes them.
    Excessive,
}

/// Groups that share hosts with the measured ones, and are not measured.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Neighbours {
    pub groups: u64,
    /// Their voters. The first leads.
    pub hosts: &'static [u64],
    pub command_bytes: u64,
    pub writers: Writers,
}

/// Who writes to each neighbour while the clients run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Writers {
    #[default]
    None,
    Steady,
    /// So many that they fill the link.
    Hot,
}

/// What is wrong with a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sickness {
    SlowDisk,
    SlowApply,
    HungDisk,
    HungApply,
    /// Every call of its state machines hangs.
    HungDatabase,
    FailingBuild,
    /// Its calls fail unless they are as small as a heartbeat.
    LosesEntries,
    /// Its next call of `apply` is long.
    Migrating,
    /// Its uplink carries [`CONGESTED_BYTES_PER_MS`], which is less than the load needs.
    CongestedUplink,
    /// One entry in [`COSTLY_PERIOD`] takes between a half and one and a half times as long as a migration.
    CostlyCommands,
    /// Its state machine has [`SICK_PAUSES`].
    PausingApply,
    /// Its disk writes [`THIN_DISK_BYTES_PER_MS`].
    ThinDisk,
    /// It receives [`THIN_DOWNLINK_BYTES_PER_MS`].
    ThinDownlink,
    /// The calls of `apply` of all its groups queue, and those of the neighbours take [`BUSY_APPLY`] for each
    /// command.
    BusyDatabase,
}

/// What the calls into the stores and the transport cost.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Costs {
    pub round_trip: u64,
    pub fsync: u64,
    /// With it, the logs of a machine queue for one disk and its fsyncs.
    pub disk_bytes_per_ms: Option<u64>,
    /// For each command.
    pub apply: u64,
    /// The calls of a machine share its uplink fairly.
    pub uplink_bytes_per_ms: u64,
    /// The time for which one call has the uplink, before the others get their turn.
    pub turn: u64,
    pub build: u64,
    /// What a neighbour's build or install takes alone. Those of a machine share its database fairly.
    pub neighbour_state: u64,
    /// A call of `current_snapshot`.
    pub open: u64,
    /// Streaming a snapshot. Installing it then takes as long again.
    pub stream: u64,
    /// The first read of each clone of a log reader.
    pub connect: u64,
    pub failing_calls_percent: u64,
    /// The calls that fail after the peer has handled them.
    pub lost_responses_percent: u64,
    /// Each state machine has them, at its own times.
    pub pauses: Option<Pauses>,
    /// The log's database closes a reader's connection after this time without a read.
    pub reader_idle_max: Option<u64>,
    /// The transport rejects larger requests, without saying why.
    pub call_bytes_max: Option<u64>,
}

impl Costs {
    /// The costs while a cell is being set up.
    pub(crate) fn negligible() -> Self {
        Self { round_trip: 2, uplink_bytes_per_ms: 1 << 30, turn: 4, ..Self::default() }
    }

    pub(crate) fn stream_bytes(&self) -> u64 {
        self.stream / CHUNK_PERIOD * CHUNK_BYTES as u64
    }
}

/// Everything about a cell but its operation's steps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Surroundings {
    pub costs: Costs,
    pub load: Load,
    pub call: Call,
    pub command_bytes: u64,
    /// The commands that each group has committed before.
    pub history: u64,
    /// Those commands are in no log, so a new node needs a snapshot.
    pub is_purged: bool,
    /// The state has no `make_durable`, so a restart replays the log.
    pub is_in_memory: bool,
    /// The size that the snapshots of the measured groups claim. Such a snapshot cannot be sent.
    pub state_bytes: Option<u64>,
    pub has_gauge: bool,
    /// The size of the disk for the logs of a machine, if it can fill.
    pub disk_bytes: Option<u64>,
    /// The clients write through a follower.
    pub is_forwarded: bool,
    pub voters: u64,
    /// The measured groups. With more than one, each machine runs a `Host`.
    pub groups: u64,
    pub neighbours: Neighbours,
    /// The minimum.
    pub election_timeout: u64,
    pub witness: Option<u64>,
    /// A job keeps taking backups from node 1.
    pub has_backups: bool,
    /// The voter that has paused its elections.
    pub paused: Option<u64>,
    /// The election priorities of the first nodes. The others have 0.
    pub priorities: &'static [u32],
    /// What befalls which nodes when the operation begins.
    pub sickness: Option<(Sickness, &'static [u64])>,
    /// How long the load runs before the measurement.
    pub warm_up: u64,
    /// The shortest measurement. It is long if a pause is, or a quicker operation would raise the percentile
    /// of the waits.
    pub watch: u64,
    pub wait_percentile: usize,
}

impl Default for Surroundings {
    fn default() -> Self {
        Self {
            costs: Costs {
                round_trip: 2,
                fsync: 1,
                uplink_bytes_per_ms: 125_000,
                turn: 4,
                ..Costs::default()
            },
            load: Load::Paced { period: 50 },
            call: Call::Write,
            command_bytes: KIB,
            history: 2000,
            is_purged: false,
            is_in_memory: false,
            state_bytes: None,
            has_gauge: true,
            disk_bytes: None,
            is_forwarded: false,
            voters: 3,
            groups: 1,
            neighbours: Neighbours::default(),
            election_timeout: Config::default().election_timeout_ms,
            witness: None,
            has_backups: false,
            paused: None,
            priorities: &[],
            sickness: None,
            warm_up: SECOND,
            watch: 3 * SECOND,
            wait_percentile: 90,
        }
    }
}

impl Surroundings {
    pub(crate) fn add(&mut self, cause: Cause) {
        match cause {
            Cause::Plain => {}
            Cause::Far => self.costs.round_trip = 20,
            Cause::SlowFsync => self.costs.fsync = 10,
            Cause::SlowApply => (self.costs.apply, self.history) = (25, 400),
            Cause::BigCommands => (self.command_bytes, self.history) = (256 * KIB, 200),
            Cause::LargeState => self.need_snapshots(10 * SECOND, 5 * SECOND),
            Cause::InMemory => (self.is_in_memory, self.costs.apply) = (true, self.costs.apply.max(2)),
            Cause::NoGauge => self.has_gauge = false,
            Cause::CallErrors => self.costs.failing_calls_percent = 2,
            Cause::ThinLink => self.costs.uplink_bytes_per_ms = 500,
            Cause::LazyReader => self.costs.connect = 50,
            Cause::PausedVoter => self.paused = Some(2),
            Cause::Preferred => self.priorities = &[1],
            Cause::Forwarded => self.is_forwarded = true,
            Cause::Saturating => (self.load, self.command_bytes) = (Load::Saturating, 4 * KIB),
            Cause::Excessive => {
                (self.load, self.costs.apply) = (Load::Excessive, 40);
                // A node learns of an overload from its callers' timeouts.
                (self.warm_up, self.watch) = (3 * PATIENCE, 3 * MINUTE);
            }
            Cause::ManyGroups => (self.groups, self.history) = (40, 50),
            Cause::CallLimit => self.costs.call_bytes_max = Some(100 * KIB),
            Cause::LongLog => (self.history, self.command_bytes, self.costs.apply) = (15_000, 100, 1),
            Cause::SlowOpen => (self.is_purged, self.costs.open, self.watch) = (true, 8 * SECOND, MINUTE),
            Cause::SlowBuild => self.need_snapshots(7 * MINUTE, SECOND),
            Cause::HugeState => self.need_snapshots(20 * MINUTE, 2 * MINUTE),
            Cause::ItsDiskSlow => self.sickness = Some((Sickness::SlowDisk, &[1])),
            Cause::ItsApplySlow => self.sickness = Some((Sickness::SlowApply, &[1])),
            Cause::ItsDiskHung => self.sickness = Some((Sickness::HungDisk, &[1])),
            Cause::ItsApplyHung => self.sickness = Some((Sickness::HungApply, &[1])),
            Cause::ItsBuildFails => {
                self.sickness = Some((Sickness::FailingBuild, &[1]));
                self.is_purged = true;
            }
            Cause::ItsLinksLoseEntries => self.sickness = Some((Sickness::LosesEntries, &[1])),
            Cause::AllDisksSlow => self.sickness = Some((Sickness::SlowDisk, &[1, 2, 3])),
            Cause::AllAppliesSlow => self.sickness = Some((Sickness::SlowApply, &[1, 2, 3])),
            Cause::Migration => self.sickness = Some((Sickness::Migrating, &[1, 2, 3])),
            Cause::ItsUplinkCongested => self.sickness = Some((Sickness::CongestedUplink, &[1])),
            Cause::AllLinksLoseEntries => self.sickness = Some((Sickness::LosesEntries, &[1, 2, 3])),
            Cause::CostlyCommands => self.sickness = Some((Sickness::CostlyCommands, &[1, 2, 3])),
            Cause::Sparse => self.load = Load::Paced { period: 5 * SECOND },
            Cause::PausingApply => {
                (self.costs.pauses, self.watch) = (Some(CHECKPOINTS), self.watch.max(2 * CHECKPOINTS.period));
            }
            Cause::ItsApplyPauses => self.sickness = Some((Sickness::PausingApply, &[1])),
            Cause::LostResponses => self.costs.lost_responses_percent = 2,
            Cause::Backups => {
                (self.has_backups, self.costs.build, self.costs.stream) = (true, SECOND, SECOND)
            }
            Cause::LongOpen => (self.costs.open, self.watch) = (25 * SECOND, 35 * SECOND),
            Cause::Witness => self.witness = Some(3),
            Cause::ClosingReader => self.costs.reader_idle_max = Some(2 * SECOND),
            // No multiple of the heartbeat interval, so that the reads meet each phase of it.
            Cause::Reads => (self.call, self.load) = (Call::Read, Load::Paced { period: 37 }),
            Cause::Sessions => self.call = Call::SessionWrite,
            Cause::PeerDiskHung => self.sickness = Some((Sickness::HungDisk, &[3])),
            Cause::SmallDisk => self.disk_bytes = Some(256 * MIB),
            Cause::GigabyteStates => {
                (self.state_bytes, self.is_in_memory, self.groups) = (Some(4 * GIB), true, 2);
                // Their logs then rival those of the neighbours.
                (self.command_bytes, self.load) = (MIB / 2, Load::Paced { period: 500 });
            }
        }
    }

    pub(crate) fn priority(&self, id: u64) -> u32 {
        self.priorities.get(id as usize - 1).copied().unwrap_or(0)
    }

    /// Whether [`Figure::Log`](crate::figures::Figure::Log) is the memory of host 1.
    pub(crate) fn measures_memory(&self) -> bool {
        matches!(self.sickness, Some((Sickness::ThinDisk, _)))
    }

    pub(crate) fn is_sick(&self, id: u64) -> bool {
        self.sickness.is_some_and(|(_, nodes)| nodes.contains(&id))
    }

    fn need_snapshots(&mut self, build: u64, stream: u64) {
        (self.is_purged, self.costs.build, self.costs.stream) = (true, build, stream);
        if MINUTE < build {
            // Fewer writes save CPU time.
            self.load = Load::Paced { period: SECOND };
        }
    }
}
