//! `Coverage`: counts of what a simulation has exercised.

/// Counts of what a cluster has exercised. A count that stays zero over many seeds shows a gap in the test.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Node starts.
    pub starts: u64,
    /// Terms that had a leader.
    pub leaders: u64,
    /// Entries applied on at least one node.
    pub entries_applied: u64,
    /// Elections, pre-votes not counted.
    pub elections: u64,
    /// Truncations of conflicting entries.
    pub truncations: u64,
    /// Snapshots built.
    pub snapshots_built: u64,
    /// Snapshots received and installed.
    pub snapshots_installed: u64,
    /// Log reads for lagging peers.
    pub catch_up_reads: u64,
    /// Joint memberships that were applied somewhere.
    pub joint_memberships: u64,
    /// Reads that a leader has confirmed by its lease.
    pub reads_by_lease: u64,
    /// Suspensions that a node detected.
    pub clock_jumps: u64,
    /// Write attempts rejected by backpressure or during a leadership transfer.
    pub writes_busy: u64,
    /// Write attempts rejected by a non-leader.
    pub writes_not_leader: u64,
    /// Write attempts whose entry was superseded.
    pub writes_dropped: u64,
    /// Write attempts with an unknown outcome.
    pub writes_unknown: u64,
    /// Session writes that were retried after an unknown outcome.
    pub writes_repeated: u64,
    /// Leaderships whose `Stopped` event was observed.
    pub leaderships_told: u64,
    /// Disks that were wiped, or replaced by a copy of another node's.
    pub disks_lost: u64,
    /// Members that were replaced after losing their disks.
    pub members_replaced: u64,
}

impl Coverage {
    /// Adds all counts of `other`.
    pub fn add(&mut self, other: &Self) {
        for ((_, sum), (_, count)) in self.counts_mut().into_iter().zip(other.clone().counts_mut()) {
            *sum += *count;
        }
    }

    /// Each count with its name.
    pub fn counts(mut self) -> Vec<(&'static str, u64)> {
        self.counts_mut().into_iter().map(|(name, count)| (name, *count)).collect()
    }

    fn counts_mut(&mut self) -> [(&'static str, &mut u64); 19] {
        let Self {
            starts,
            leaders,
            entries_applied,
            elections,
            truncations,
            snapshots_built,
            snapshots_installed,
            catch_up_reads,
            joint_memberships,
            reads_by_lease,
            clock_jumps,
            writes_busy,
            writes_not_leader,
            writes_dropped,
            writes_unknown,
            writes_repeated,
            leaderships_told,
            disks_lost,
            members_replaced,
        } = self;
        [
            ("starts", starts),
            ("leaders", leaders),
            ("entries applied", entries_applied),
            ("elections", elections),
            ("truncations", truncations),
            ("snapshots built", snapshots_built),
            ("snapshots installed", snapshots_installed),
            ("catch-up reads", catch_up_reads),
            ("joint memberships", joint_memberships),
            ("writes refused at once", writes_busy),
            ("writes refused by who does not lead", writes_not_leader),
            ("writes dropped", writes_dropped),
            ("writes of unknown outcome", writes_unknown),
            ("writes repeated in sessions", writes_repeated),
            ("leaderships told to their end", leaderships_told),
            ("reads by lease", reads_by_lease),
            ("clock jumps", clock_jumps),
            ("disks lost", disks_lost),
            ("members replaced", members_replaced),
        ]
    }
}
