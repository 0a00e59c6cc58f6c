//! The cluster suite passes correct parts, however slow and lossy, and names the part that has a planted bug.

mod parts;

use std::time::Duration;

use openconsensus::unstable::MembershipFields;
use openconsensus::{ClusterId, Membership, Payload, PostcardCodec};
use openconsensus_memstore::MemStateMachine;
use openconsensus_memstore::kv::Kv;
use openconsensus_tests::conformance::{Report, Verdict, by_codec, check_cluster, excluding};
use openconsensus_tests::sim_runtime::Sim;
use openconsensus_tests::{LinkFaults, MemNetwork, StoreFaults};

use parts::Parts;

#[derive(Clone, Copy, Debug)]
enum Bug {
    None,
    NoneWithoutSessions,
    LogLoses(Loss),
    LogLosesSession,
    LogLosesVote,
    LogLosesPurge,
    LogIgnoresTruncation,
    LogKeepsFirstStoreId,
    LogHasSixDigitKeys,
    AppliedStateLoses(Loss),
    SnapshotLoses(Loss),
    StateLosesSessions,
    StateReversesResponses,
    InstallKeepsOldRow,
    /// What `InstallKeepsOldRow` turns into.
    HasOldRow,
    AppendLoses(Loss),
    TransferLoses(Loss),
    ForwardingLosesSession,
    ForwardingLosesCommand,
    NetworkLosesReadIndex,
    NetworkNeedsAddress,
    NetworkDropsChanges,
    NetworkDropsLargeAppends,
}

/// A part of a membership that an encoding loses, and a word that the report must have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Loss(&'static str, fn(&mut MembershipFields<Kv>));

/// The encoding has only what `Membership::new` takes.
const REBUILT: Loss = Loss("membership", |fields| {
    *fields = (&Membership::new(fields.incoming.clone(), fields.nodes.clone()).unwrap()).into();
});
const OUTGOING: Loss = Loss("outgoing", |fields| fields.outgoing.clear());
const ZONES: Loss = Loss("zone", |fields| fields.zones = None);

pub(crate) const LOSSES: [Loss; 7] = [
    REBUILT,
    OUTGOING,
    ZONES,
    Loss("retiring", |fields| fields.retiring.clear()),
    Loss("goal", |fields| fields.goal.clear()),
    Loss("cluster", |fields| fields.cluster = ClusterId::NONE),
    Loss("store", |fields| fields.stores.retain(|id, _| fields.nodes.contains_key(id))),
];

impl Loss {
    pub(crate) fn apply(self, membership: &mut Membership<Kv>) {
        let mut fields = MembershipFields::from(&*membership);
        self.1(&mut fields);
        *membership = fields.into();
    }

    fn apply_to_payload(self, payload: &mut Payload<Kv>) {
        if let Payload::Membership(membership) = payload {
            self.apply(membership);
        }
    }
}

fn run(seed: u64, bug: Bug, prepare: fn(&mut Parts)) -> Report {
    let (sim, mut parts) = parts(seed, bug);
    prepare(&mut parts);
    sim.run(check_cluster(&parts, &parts, &parts))
}

fn parts(seed: u64, bug: Bug) -> (Sim, Parts) {
    openconsensus_tests::conformance::hide_check_names();
    let sim = Sim::new(seed);
    let runtime = sim.world();
    let (network, disk) = (MemNetwork::on(runtime.any(), seed), StoreFaults::on(runtime.any(), "log", seed));
    (sim, Parts { bug, runtime, network, disk, machine: MemStateMachine::persistent })
}

/// Delays of the order of the election timeout, as on a busy machine.
fn slow_and_lossy(parts: &mut Parts) {
    parts.disk.set_latency(Duration::ZERO..Duration::from_millis(300));
    parts.network.set_faults(LinkFaults {
        drop: 0.02,
        hold: Duration::from_millis(300),
        ..LinkFaults::rough()
    });
}

#[test]
fn volatile_state_without_sessions_conforms() {
    let report = run(1, Bug::NoneWithoutSessions, |parts| parts.machine = MemStateMachine::volatile);
    report.assert_passed_except(&["a_session_write_is_applied_once"]);
}

#[test]
fn slow_disks_and_a_lossy_network_conform() {
    run(0, Bug::None, slow_and_lossy).assert_passed_except(&[]);
}

#[test]
#[ignore = "needs a long run"]
fn slow_disks_and_a_lossy_network_conform_with_many_seeds() {
    for seed in 1..20 {
        let report = run(seed, Bug::None, slow_and_lossy);
        assert!(report.failed().is_empty(), "seed {seed}: {report}");
    }
}

#[test]
fn the_codec_can_compare_commands_and_responses() {
    for bug in [Bug::None, Bug::ForwardingLosesCommand, Bug::StateReversesResponses] {
        let (sim, parts) = parts(1, bug);
        let report = sim.run(by_codec::check_cluster::<Kv, PostcardCodec>(&parts, &parts, &parts));
        assert_eq!(report.outcomes(), run(1, bug, |_| {}).outcomes());
    }
}

#[test]
fn an_excluded_stage_skips_those_that_build_on_it() {
    let (sim, parts) = parts(1, Bug::None);
    let report =
        sim.run(excluding(&["a_lagging_node_serves_no_stale_read"], check_cluster(&parts, &parts, &parts)));
    assert_eq!((report.passed(), report.failed()), (vec!["a_cluster_forms_and_serves_clients"], vec![]));
}

fn assert_caught(bug: Bug, words: &[&str]) {
    let report = run(1, bug, |_| {});
    let has_words = report.outcomes().iter().any(|outcome| match &outcome.verdict {
        Verdict::Failed { seen, .. } => words.iter().all(|word| seen.to_lowercase().contains(word)),
        Verdict::Passed | Verdict::Skipped { .. } => false,
    });
    assert!(has_words, "{bug:?} must fail with {words:?}: {report}");
}

#[test]
fn cluster_suite_catches_bugs_of_the_log() {
    for loss in LOSSES {
        assert_caught(Bug::LogLoses(loss), &["the log storage", loss.0]);
    }
    assert_caught(Bug::LogLosesSession, &["the log storage", "session"]);
    assert_caught(Bug::LogLosesVote, &["the log storage", "vote"]);
    assert_caught(Bug::LogLosesPurge, &["the log storage", "purged"]);
    assert_caught(Bug::LogIgnoresTruncation, &["has stopped", "log storage"]);
    assert_caught(Bug::LogKeepsFirstStoreId, &["the log storage", "hard state", "store"]);
    assert_caught(Bug::LogHasSixDigitKeys, &["the log storage", "last entry", "999999"]);
}

#[test]
fn cluster_suite_catches_bugs_of_the_state_machine() {
    for loss in [REBUILT, OUTGOING, ZONES] {
        assert_caught(Bug::AppliedStateLoses(loss), &["the state machine", "applied state", loss.0]);
        assert_caught(Bug::SnapshotLoses(loss), &["the state machine", "snapshot", loss.0]);
    }
    assert_caught(Bug::StateLosesSessions, &["applied twice"]);
    assert_caught(Bug::StateReversesResponses, &["the state machine", "respon"]);
    assert_caught(Bug::InstallKeepsOldRow, &["the state machine", "diverged"]);
}

#[test]
fn cluster_suite_catches_bugs_of_the_network() {
    for loss in LOSSES {
        assert_caught(Bug::AppendLoses(loss), &["the network", loss.0]);
    }
    assert_caught(Bug::TransferLoses(REBUILT), &["the network", "snapshot", REBUILT.0]);
    assert_caught(Bug::ForwardingLosesSession, &["the network", "session", "applied twice"]);
    assert_caught(Bug::ForwardingLosesCommand, &["no client wrote"]);
    assert_caught(Bug::NetworkLosesReadIndex, &["stale read"]);
    assert_caught(Bug::NetworkNeedsAddress, &["without an address"]);
    assert_caught(Bug::NetworkDropsChanges, &["the membership change"]);
}

#[test]
#[ignore = "needs a long run"]
fn cluster_suite_catches_a_size_limit_of_the_network() {
    assert_caught(Bug::NetworkDropsLargeAppends, &["catching up"]);
}
