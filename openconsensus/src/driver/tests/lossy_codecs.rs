//! Codecs that drop fields of a membership.

use std::cell::{Cell, RefCell};

use futures::executor::block_on;

use super::*;
use crate::testing::Plain;
use crate::unstable::MembershipFields;
use crate::{
    CodecError, CommandGuard, EntryCodec, MembershipAt, MembershipChange, Snapshot, recover_cluster,
    restore_cluster,
};

type Loss = fn(&mut MembershipFields<U64>);

const CLUSTER: Loss = |fields| fields.cluster = ClusterId::NONE;
const STORES: Loss = |fields| fields.stores.clear();

thread_local! {
    static LOSS: Cell<Loss> = Cell::new(|_| {});
    static ENCODED: RefCell<Membership<U64>> = RefCell::default();
}

/// Decodes the membership that it encoded last, after [`LOSS`].
struct Lossy;

impl EntryCodec<U64> for Lossy {
    const NAME: &'static str = "lossy/1";

    fn encode_command(command: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Plain::encode_command(command, out)
    }

    fn decode_command(bytes: Bytes) -> Result<u64, CodecError> {
        Plain::decode_command(bytes)
    }

    fn encode_membership(membership: &Membership<U64>, _: &mut Vec<u8>) -> Result<(), CodecError> {
        ENCODED.set(after(LOSS.get(), membership));
        Ok(())
    }

    fn decode_membership(_: Bytes) -> Result<Membership<U64>, CodecError> {
        Ok(ENCODED.take())
    }

    fn encode_node_id(id: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        Plain::encode_node_id(id, out)
    }

    fn decode_node_id(bytes: Bytes) -> Result<u64, CodecError> {
        Plain::decode_node_id(bytes)
    }
}

fn after(loss: Loss, membership: &Membership<U64>) -> Membership<U64> {
    let mut fields = membership.into();
    loss(&mut fields);
    fields.into()
}

fn lossy_log(loss: Loss) -> FakeLog {
    LOSS.set(loss);
    let log = FakeLog::default();
    log.with(|state| state.guard = Some(CommandGuard::of::<Lossy>()));
    log
}

fn start(log: &FakeLog) -> Node {
    Node::start_with(Config::default(), log, &FakeStateMachine::default())
}

fn lossy_leader(loss: Loss) -> Node {
    let node = start(&lossy_log(loss));
    node.runtime.run_until(node.raft.initialize([(1, ())].into())).unwrap().unwrap();
    node.elect();
    node
}

/// Runs `request`, and responds to its identity requests as empty nodes would.
fn with_newcomers<T>(node: &Node, request: impl Future<Output = T>) -> Option<T> {
    let mut request = Box::pin(request);
    node.runtime.run_until(request.as_mut()).or_else(|| {
        for (peer, message) in node.network.with(|state| std::mem::take(&mut state.sent)) {
            if let Body::IdentityRequest { request_id, .. } = message.body {
                let who = NodeIdentity { store: StoreId::new(peer.into()), ..NodeIdentity::default() };
                node.deliver(
                    peer,
                    0,
                    Body::IdentityResponse {
                        request_id: Some(request_id),
                        who: who.into(),
                        deployment: Default::default(),
                    },
                );
            }
        }
        node.runtime.run_until(request)
    })
}

#[track_caller]
fn assert_blames(error: impl ToString, field: &str) {
    let text = error.to_string();
    assert!(text.contains("codec") && text.contains(field) && !text.contains("corrupt"), "{text}");
}

#[test]
fn bootstrap_is_rejected_if_any_of_its_memberships_would_lose_a_field() {
    let losses: [(Loss, &str); 7] = [
        (CLUSTER, "the cluster id"),
        (|fields| fields.cluster = ClusterId::new(fields.cluster.bits() >> 64), "the cluster id"),
        (STORES, "the store ids"),
        (|fields| fields.goal.clear(), "the goal"),
        (|fields| fields.outgoing.clear(), "the outgoing voters"),
        (|fields| fields.incoming.extend(fields.nodes.keys()), "the voters"),
        (|fields| fields.nodes.retain(|id, _| fields.incoming.contains(id)), "the nodes"),
    ];
    for (loss, field) in losses {
        let node = start(&lossy_log(loss));
        let result = with_newcomers(&node, node.raft.initialize([(1, ()), (2, ()), (3, ())].into()));
        assert_blames(result.expect(field).unwrap_err(), field);
        assert!(node.log.with(|state| state.entries.is_empty()));
    }
}

#[test]
fn change_is_rejected_if_any_of_its_memberships_would_lose_a_field() {
    let replace = || MembershipChange::Set { voters: [2].into(), nodes: [(2, ())].into() };
    let cases: [(Loss, _, &str); 4] = [
        (|fields| fields.zones = None, MembershipChange::SetZones([(1, "a".into())].into()), "the zones"),
        (|fields| fields.retiring.clear(), replace(), "the retiring members"),
        (|fields| fields.outgoing.clear(), replace(), "the outgoing voters"),
        (|fields| fields.stores.retain(|id, _| fields.nodes.contains_key(id)), replace(), "the store ids"),
    ];
    for (loss, change, field) in cases {
        let node = lossy_leader(loss);
        let calls = node.log.calls();
        let request = || with_newcomers(&node, node.raft.change_membership(change.clone(), None)).unwrap();
        assert_blames(request().unwrap_err(), field);
        assert_eq!(node.log.calls(), calls);
        LOSS.set(|_| {});
        request().unwrap();
    }
}

#[test]
fn change_begun_with_another_codec_stalls_before_it_loses_a_field() {
    for (loss, is_stalled) in [(STORES, true), (|_| {}, false)] {
        let log = lossy_log(loss);
        store(&log, after(|fields| fields.outgoing = [1].into(), &founded(StoreId::new(9))));
        let node = start(&log);
        node.elect();
        node.runtime.run_until(node.raft.write(1)).unwrap().unwrap();
        assert_eq!(node.metrics().membership.membership.is_joint(), is_stalled);
    }
}

#[test]
fn repair_with_a_lossy_codec_changes_nothing() {
    let (log, machine) = (lossy_log(STORES), FakeStateMachine::default);
    let backup = Snapshot { meta: meta(founded(StoreId::new(9))), data: snapshot_data() };
    let restored =
        block_on(restore_cluster(1, [(1, ())].into(), FakeRuntime::new(), log.clone(), machine(), backup));
    assert_blames(restored.unwrap_err(), "the store ids");
    store(&log, founded(StoreId::new(9)));
    let recovered = block_on(recover_cluster(1, (), FakeRuntime::new(), log.clone(), machine()));
    assert_blames(recovered.unwrap_err(), "the store ids");
    assert!(log.calls().is_empty());
}

fn founded(store: StoreId) -> Membership<U64> {
    Membership::founded(ClusterId::new(7), 1, [(1, ())].into(), [(1, store)].into())
}

/// Makes `membership` the only entry of store 9.
fn store(log: &FakeLog, membership: Membership<U64>) {
    log.add(&vec![Entry::new(LogId::new(1, 1), Payload::Membership(membership))].into());
    log.with(|state| state.hard_state.store = StoreId::new(9));
}

fn meta(membership: Membership<U64>) -> SnapshotMeta<U64> {
    let last = LogId::new(1, 1);
    let membership = MembershipAt { log_id: last, membership };
    SnapshotMeta { last, time: Default::default(), membership, size_bytes: None }
}

fn snapshot_data() -> crate::SnapshotStream {
    snapshot_stream(futures::stream::iter([Ok(Bytes::from_static(&[0; 8]))]))
}

#[test]
fn start_without_store_ids_blames_the_codec_until_the_cluster_is_recovered() {
    for part in ["the log", "the state machine"] {
        let (log, machine, runtime) = (FakeLog::default(), FakeStateMachine::default(), FakeRuntime::new());
        let lossy = Membership::of_voters([(1, ())].into());
        if part == "the log" {
            store(&log, lossy);
        } else {
            store(&log, founded(StoreId::new(9)));
            machine.with(|state| state.applied = meta(lossy).applied_state());
        }
        let starting = Raft::start(
            1,
            Config::default(),
            runtime.clone(),
            FakeNetwork::default(),
            log.clone(),
            machine.clone(),
        );
        assert_blames(runtime.run_until(starting).unwrap().unwrap_err(), part);
        block_on(recover_cluster(1, (), runtime, log.clone(), machine.clone())).unwrap();
        Node::start_with(Config::default(), &log, &machine).elect();
    }
}

/// A leader of term 2 may have recovered its cluster from a log without ids.
#[test]
fn received_membership_without_ids_is_rejected_unless_it_may_precede_a_recovery() {
    let cases =
        [(CLUSTER, 1, false), (STORES, 1, false), (|_| {}, 1, true), (CLUSTER, 2, true), (STORES, 2, true)];
    for (loss, term, is_accepted) in cases {
        for is_snapshot in [false, true] {
            let node = start(&FakeLog::default());
            let recipient = Recipient { cluster: ClusterId::new(7), ..recipient_of(&node.raft) };
            let membership = after(loss, &founded(recipient.store));
            if is_snapshot {
                let request = InstallSnapshot {
                    recipient,
                    term,
                    leader: 2,
                    meta: meta(membership),
                    part: Default::default(),
                };
                node.runtime
                    .run_until(node.raft.receive_snapshot(request, snapshot_data()))
                    .unwrap()
                    .unwrap();
            } else {
                let entries = vec![Entry::new(LogId::new(1, 1), Payload::Membership(membership))].into();
                let message = Message::new(term, Body::Append { prev: LogId::ZERO, entries, commit: 0 });
                node.runtime
                    .run_until(node.raft.receive(2, vec![Message { recipient, ..message }]))
                    .unwrap()
                    .unwrap();
            }
            node.runtime.run();
            let restarted = Node::start_with(Config::default(), &node.log, &node.state_machine);
            assert_eq!(
                0 < restarted.metrics().last.index,
                is_accepted,
                "term {term}, snapshot {is_snapshot}"
            );
        }
    }
}
