//! The demo's final report, as tables or JSON.

use std::fmt::Write as _;
use std::path::PathBuf;

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{CellAlignment, Table};
use serde::Serialize;

use super::check::{Checksum, Fault, Findings};

/// The results of a run.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Report {
    /// Whether all checks passed.
    pub(super) ok: bool,
    pub(super) import: ImportFigures,
    pub(super) load: LoadFigures,
    pub(super) kills: Vec<KillFigures>,
    /// The failover time over all kills.
    pub(super) without_leader: Option<WithoutLeader>,
    /// The cluster operations, with their durations.
    pub(super) changes: Vec<ChangeFigures>,
    /// The verification results of each node.
    pub(super) nodes: Vec<NodeFigures>,
    /// The checksum of all state machines, or `None` if they differ.
    pub(super) checksum: Option<Checksum>,
    /// Why `checksum` is `None`.
    pub(super) checksum_error: Option<String>,
    /// The number of consistency violations under load.
    pub(super) stale_reads: u64,
    /// The first few of those violations.
    pub(super) load_faults: Vec<Fault>,
    /// Keys that lack an acknowledged write; the maximum over all nodes.
    pub(super) lost: u64,
    /// Keys that are wrong in another way; the maximum over all nodes.
    pub(super) differing: u64,
    /// The duration of the run.
    pub(super) seconds: f64,
    /// The directory with data and logs, if it was kept.
    pub(super) folder: Option<PathBuf>,
}

/// The results of the import.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct ImportFigures {
    /// Acknowledged lines.
    pub(super) lines: u64,
    /// Malformed lines.
    pub(super) malformed: u64,
    /// Batches that were retried because their outcome was unknown.
    pub(super) batches_resent: u64,
    /// Throughput before the first kill, with the clients running.
    pub(super) lines_per_second: f64,
    /// The time spent sending batches, including failovers.
    pub(super) seconds: f64,
    /// Throughput over `seconds`.
    pub(super) lines_per_second_overall: f64,
}

/// The results of the clients.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct LoadFigures {
    pub(super) clients: usize,
    #[serde(flatten)]
    pub(super) tally: Tally,
    /// The number of distinct keys written.
    pub(super) keys: usize,
    pub(super) seconds: f64,
    /// Acknowledged writes and successful reads per second.
    pub(super) operations_per_second: f64,
}

/// Operation counts by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Tally {
    /// Acknowledged writes.
    pub(super) acknowledged: u64,
    /// Writes with an unknown outcome.
    pub(super) unknown: u64,
    /// Writes that were definitely not applied.
    pub(super) refused: u64,
    /// Successful reads.
    pub(super) reads: u64,
    /// Failed reads.
    pub(super) reads_failed: u64,
}

/// One kill of a leader.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct KillFigures {
    /// The leader that was killed.
    pub(super) node: u64,
    /// Its term.
    pub(super) term: u64,
    /// The new leader.
    pub(super) next_leader: u64,
    /// The new leader's term.
    pub(super) next_term: u64,
    /// From the kill until a node reported itself as leader.
    pub(super) leader_ms: f64,
    /// From the kill until the first write that began after it was acknowledged.
    pub(super) write_ms: f64,
    /// From the restart until the killed node had caught up.
    pub(super) caught_up_ms: f64,
}

/// Failover time: from a kill until the first acknowledged write.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct WithoutLeader {
    pub(super) median_ms: f64,
    pub(super) worst_ms: f64,
}

impl WithoutLeader {
    /// Returns `None` if there were no kills.
    pub(super) fn of(kills: &[KillFigures]) -> Option<Self> {
        let mut times: Vec<f64> = kills.iter().map(|kill| kill.write_ms).collect();
        times.sort_by(f64::total_cmp);
        let worst_ms = *times.last()?;
        let middle = times.len() / 2;
        let median_ms = if times.len() % 2 == 1 {
            times[middle]
        } else {
            f64::midpoint(times[middle - 1], times[middle])
        };
        Some(Self { median_ms, worst_ms })
    }
}

/// A membership change or another cluster operation.
#[derive(Clone, Debug, Serialize)]
pub(super) struct ChangeFigures {
    /// The name of the operation.
    pub(super) what: String,
    /// Its duration.
    pub(super) ms: f64,
    /// More than 1 if it was retried, for example after an election.
    pub(super) attempts: u32,
}

/// The final state of one node.
#[derive(Clone, Debug, Serialize)]
pub(super) struct NodeFigures {
    pub(super) node: u64,
    /// The result of checking a full scan.
    pub(super) contents: Findings,
    /// The result of checking point reads.
    pub(super) sample: Findings,
    /// The size of the log on disk.
    pub(super) log_bytes: u64,
    /// The size of the state machine on disk.
    pub(super) state_bytes: u64,
    /// The size of the snapshots on disk.
    pub(super) snapshot_bytes: u64,
    pub(super) checksum: Checksum,
}

impl Report {
    /// Derives the verdict from the figures.
    pub(super) fn conclude(&mut self) {
        self.without_leader = WithoutLeader::of(&self.kills);
        let findings = || self.nodes.iter().flat_map(|node| [&node.contents, &node.sample]);
        self.lost = findings().map(|findings| findings.lost).max().unwrap_or(0);
        self.differing = findings().map(|findings| findings.differing).max().unwrap_or(0);
        let is_clean = findings().all(Findings::is_clean);
        let is_certain = self.stale_reads == 0 && self.load.tally.unknown == 0;
        self.ok = is_clean && is_certain && !self.nodes.is_empty() && self.checksum.is_some();
    }

    /// Renders the report as text.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        let out = &mut text;
        // Writing to a string cannot fail.
        let _ = writeln!(out, "{}\n", self.figures());
        if !self.kills.is_empty() {
            let _ = writeln!(out, "{}\n", self.kill_table());
        }
        let _ = writeln!(out, "{}\n", self.node_table());
        self.write_faults(out);
        let verdict = if self.ok {
            "Nothing is lost: every acknowledged write was read back through every node."
        } else {
            "FAILED: a consistency check did not pass; see above."
        };
        let _ = writeln!(out, "{verdict}");
        if let Some(folder) = &self.folder {
            let _ = writeln!(out, "Data and logs are kept in {}", folder.display());
        }
        text
    }

    fn figures(&self) -> Table {
        let mut table = table(&[]);
        let mut row = |name: &str, value: String| {
            table.add_row([name.to_owned(), value]);
        };
        let tally = self.load.tally;
        let import = &self.import;
        let (rate, overall) = (import.lines_per_second, import.lines_per_second_overall);
        row("imported", format!("{} lines, {rate:.0} a second ({overall:.0} with the kills)", import.lines));
        if self.import.malformed > 0 {
            row("malformed", format!("{} lines, left out", self.import.malformed));
        }
        row("acknowledged", format!("{} lines and {} writes", self.import.lines, tally.acknowledged));
        row("in doubt", format!("{} writes", tally.unknown));
        row("lost", format!("{}", self.lost));
        row("differing", format!("{}", self.differing));
        row("stale reads", format!("{} of {}", self.stale_reads, tally.reads));
        if tally.refused + tally.reads_failed > 0 {
            row("failed", format!("{} writes and {} reads", tally.refused, tally.reads_failed));
        }
        let rate = self.load.operations_per_second;
        row("load", format!("{} clients, {rate:.0} operations a second", self.load.clients));
        if let Some(WithoutLeader { median_ms, worst_ms }) = self.without_leader {
            row("without a leader", format!("median {median_ms:.0} ms, worst {worst_ms:.0} ms"));
        }
        for change in &self.changes {
            let again = match change.attempts {
                0 | 1 => String::new(),
                attempts => format!(", {attempts} attempts"),
            };
            row(&change.what, format!("{:.0} ms{again}", change.ms));
        }
        let checksum = match (&self.checksum, &self.checksum_error) {
            (Some(c), _) => {
                format!("{:08x} on all {} nodes at entry {}", c.checksum, self.nodes.len(), c.applied)
            }
            (None, Some(error)) => error.clone(),
            (None, None) => "not taken".into(),
        };
        row("checksum", checksum);
        row("time", format!("{:.1} s", self.seconds));
        table
    }

    fn kill_table(&self) -> Table {
        let mut table =
            table(&["killed", "term", "next", "term", "leader known", "first write", "caught up"]);
        for kill in &self.kills {
            table.add_row([
                format!("node {}", kill.node),
                kill.term.to_string(),
                format!("node {}", kill.next_leader),
                kill.next_term.to_string(),
                format!("{:.0} ms", kill.leader_ms),
                format!("{:.0} ms", kill.write_ms),
                format!("{:.0} ms", kill.caught_up_ms),
            ]);
        }
        table
    }

    fn node_table(&self) -> Table {
        let mut table =
            table(&["node", "keys", "lost", "differing", "log", "state", "snapshots", "checksum"]);
        for node in &self.nodes {
            table.add_row([
                node.node.to_string(),
                node.contents.keys.to_string(),
                node.contents.lost.to_string(),
                node.contents.differing.to_string(),
                mebibytes(node.log_bytes),
                mebibytes(node.state_bytes),
                mebibytes(node.snapshot_bytes),
                format!("{:08x}", node.checksum.checksum),
            ]);
        }
        table
    }

    fn write_faults(&self, out: &mut String) {
        for fault in &self.load_faults {
            let _ = writeln!(out, "under load: {fault}");
        }
        for node in &self.nodes {
            for fault in node.contents.faults.iter().chain(&node.sample.faults) {
                let _ = writeln!(out, "node {}: {fault}", node.node);
            }
        }
    }
}

fn table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    if !header.is_empty() {
        table.set_header(header);
        for column in table.column_iter_mut().skip(1) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table
}

fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::super::check::FaultKind;
    use super::*;

    fn kill(write_ms: f64) -> KillFigures {
        KillFigures {
            node: 1,
            term: 1,
            next_leader: 2,
            next_term: 2,
            leader_ms: 1.0,
            write_ms,
            caught_up_ms: 1.0,
        }
    }

    fn passing_report() -> Report {
        let checksum = Checksum { node: 1, applied: 9, checksum: 0xfeed };
        let node = NodeFigures {
            node: 1,
            contents: Findings { keys: 7, ..Findings::default() },
            sample: Findings::default(),
            log_bytes: 3 << 20,
            state_bytes: 2 << 20,
            snapshot_bytes: 1 << 19,
            checksum,
        };
        let mut report = Report {
            nodes: vec![node.clone(), NodeFigures { node: 2, ..node }],
            kills: vec![kill(300.0), kill(100.0), kill(200.0)],
            checksum: Some(checksum),
            ..Report::default()
        };
        report.conclude();
        report
    }

    #[test]
    fn clean_report_passes_and_shows_figures() {
        let report = passing_report();
        assert!(report.ok);
        let text = report.text();
        for expected in [
            "median 200 ms, worst 300 ms",
            "0000feed on all 2 nodes at entry 9",
            "3.0 MiB",
            "Nothing is lost",
        ] {
            assert!(text.contains(expected), "{expected:?} is not in:\n{text}");
        }
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["ok"], true);
        assert_eq!(json["without_leader"]["median_ms"], 200.0);
        assert_eq!(json["lost"], 0);
        assert_eq!(json["load"]["acknowledged"], 0);
    }

    #[test]
    fn each_fault_fails_the_report_and_is_listed() {
        let fault = Fault {
            kind: FaultKind::Outdated,
            key: "the key".into(),
            detail: "what was wrong with it".into(),
        };
        let mutations: [fn(&mut Report, Fault); 5] = [
            |report, fault| {
                report.nodes[1].contents.lost = 1;
                report.nodes[1].contents.faults.push(fault);
            },
            |report, fault| {
                report.nodes[0].sample.differing = 1;
                report.nodes[0].sample.faults.push(fault);
            },
            |report, fault| {
                report.stale_reads = 1;
                report.load_faults.push(fault);
            },
            |report, fault| {
                report.checksum = None;
                report.checksum_error = Some(format!("the state machines differ: {fault}"));
            },
            |report, fault| {
                report.nodes.clear();
                report.load_faults.push(fault);
            },
        ];
        for mutate in mutations {
            let mut report = passing_report();
            mutate(&mut report, fault.clone());
            report.conclude();
            assert!(!report.ok);
            let text = report.text();
            assert!(text.contains("the key: what was wrong with it"), "{text}");
            assert!(text.contains("FAILED"), "{text}");
            assert_eq!(serde_json::to_value(&report).unwrap()["ok"], false);
        }
    }

    #[test]
    fn write_in_doubt_fails_the_report() {
        let mut report = passing_report();
        report.load.tally.unknown = 1;
        report.conclude();
        assert!(!report.ok);
    }

    #[test]
    fn median_of_even_count_is_the_midpoint() {
        let kills = [kill(1.0), kill(9.0), kill(3.0), kill(5.0)];
        assert_eq!(WithoutLeader::of(&kills), Some(WithoutLeader { median_ms: 4.0, worst_ms: 9.0 }));
        assert_eq!(WithoutLeader::of(&[]), None);
    }
}
