//! What a node learns when it is invited, and what it reports when its peers are removed or deleted.

use std::assert_matches;

use openconsensus::{APPLICATION_DATA_BYTES_MAX, HealthFault, Standing};

use super::*;

const GROUP: GroupId = 7;

impl Hosts {
    async fn create(&self, data: &[u8], ids: &[u64]) -> Raft<Kv> {
        let raft = self.hosts[&1].open_with_data(GROUP, 1, data).await.unwrap();
        raft.initialize(ids.iter().map(|id| (*id, id.to_string())).collect()).await.unwrap();
        raft.write(put("k", "v")).await.unwrap();
        run_for_ms(1000).await;
        raft
    }

    async fn delete(&self, ids: &[u64]) {
        for id in ids {
            self.hosts[id].remove(GROUP, *id).await.unwrap();
        }
    }

    async fn wait_for_fault(&self, id: u64, expected: Option<HealthFault>) {
        eventually(&format!("node {id} to report {expected:?}"), || {
            let fault = self.raft(id, GROUP).metrics().health().own().fault;
            if fault == expected { Ok(()) } else { Err(fault) }
        })
        .await;
    }

    async fn assert_no_fault(&self, id: u64) {
        for _ in 0..200 {
            assert_eq!(self.raft(id, GROUP).metrics().health().own().fault, None);
            run_for_ms(100).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn invitations_pass_on_the_data_also_after_a_restart() {
    let (mut hosts, data) = (Hosts::start().await, [7; APPLICATION_DATA_BYTES_MAX]);
    hosts.create(&data, &[1, 2]).await;
    hosts.stop(2).await;
    hosts.start_one(2).await;
    let raft = hosts.hosts[&2].open_with_data(GROUP, 2, b"ignored").await.unwrap();
    raft.session().write(&put("k", "w")).await.unwrap();
    raft.transfer_leadership(Some(2)).await.unwrap();
    raft.read().await.unwrap();
    raft.add_learner(3, "3".into(), Some(TIMEOUT)).await.unwrap();
    assert!(hosts.stores.values().all(|stores| stores.application_data(GROUP) == data));
}

#[tokio::test(start_paused = true)]
async fn node_of_an_aborted_creation_takes_no_rows_of_another() {
    let hosts = Hosts::start().await;
    let members = |ids: [u64; 2]| ids.map(|id| (id, id.to_string())).into();
    hosts.hosts[&2].open_with_data(GROUP, 2, b"red").await.unwrap();
    let opened = hosts.hosts[&2].open_with_data(GROUP, 2, b"blue").await;
    assert_matches!(opened, Err(OpenError::OtherData { id: 2 }));
    let blue = hosts.hosts[&1].open_with_data(GROUP, 1, b"blue").await.unwrap();
    blue.initialize(members([1, 2])).await.unwrap_err();
    assert!(!hosts.raft(2, GROUP).is_initialized());
    blue.initialize(members([1, 3])).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn stop_of_a_node_is_a_change_of_its_group() {
    let hosts = Hosts::start().await;
    let raft = hosts.create(&[], &[1]).await;
    let mut changes = hosts.hosts[&1].changes();
    changes.next().await;
    raft.shutdown().await;
    assert_eq!(changes.next().now_or_never(), Some([GROUP].into()));
}

#[tokio::test(start_paused = true)]
async fn data_over_the_limit_creates_no_node() {
    let (hosts, data) = (Hosts::start().await, vec![7; APPLICATION_DATA_BYTES_MAX + 1]);
    let host = &hosts.hosts[&1];
    let opened = host.open_with_data(GROUP, 1, &data).await;
    assert_matches!(opened, Err(OpenError::DataTooLong { bytes: 257, limit: 256, .. }));
    let deployment = openconsensus::DeploymentId::NONE;
    let mut invitation =
        Message::new(1, Body::IdentityRequest { request_id: 1, deployment, application_data: data });
    (invitation.recipient.group, invitation.route) = (GROUP, Some(Route { from: 2, to: 1 }));
    host.receive(2, vec![invitation]).await;
    run_for_ms(1000).await;
    assert_eq!(hosts.stores[&1].load().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn voter_or_learner_that_missed_the_deletion_of_its_group_reports_it() {
    for voters in [&[1, 2, 3][..], &[1, 2]] {
        let mut hosts = Hosts::start().await;
        let raft = hosts.create(&[], voters).await;
        if !voters.contains(&3) {
            raft.add_learner(3, "3".into(), Some(TIMEOUT)).await.unwrap();
        }
        hosts.stop(3).await;
        hosts.delete(&[2, 1]).await;
        hosts.start_one(3).await;
        hosts.wait_for_fault(3, Some(HealthFault::PeersDeleted)).await;
        run_for_ms(60_000).await;
        assert_ne!(hosts.raft(3, GROUP).metrics().latest().standing, Standing::Removed);
        assert_eq!(hosts.stores[&3].reader(GROUP).unwrap().get("k"), Some(b"v".to_vec()));
    }
}

#[tokio::test(start_paused = true)]
async fn quiesced_leader_reports_the_deletion_of_its_followers() {
    let hosts = Hosts::start().await;
    hosts.create(&[], &[1, 2, 3]).await;
    hosts.wait_for_quiescence().await;
    hosts.delete(&[2, 3]).await;
    hosts.wait_for_fault(1, Some(HealthFault::PeersDeleted)).await;
}

#[tokio::test(start_paused = true)]
async fn peer_that_is_down_stopped_or_wiped_is_not_taken_for_deleted() {
    let mut hosts = Hosts::start().await;
    hosts.create(&[], &[1, 2, 3]).await;
    hosts.delete(&[1]).await;
    hosts.raft(2, GROUP).shutdown().await;
    hosts.assert_no_fault(3).await;
    hosts.stop(2).await;
    hosts.assert_no_fault(3).await;
    // Like a host that has yet to open the node, it has no record of a removal.
    hosts.stores.remove(&2);
    hosts.start_one(2).await;
    hosts.assert_no_fault(3).await;
}

#[tokio::test(start_paused = true)]
async fn report_ends_when_a_leader_on_another_host_calls() {
    let mut hosts = Hosts::start().await;
    let raft = hosts.create(&[], &[1, 2, 3]).await;
    hosts.stop(3).await;
    for new in [4, 5] {
        hosts.start_one(new).await;
        raft.add_learner(new, new.to_string(), Some(TIMEOUT)).await.unwrap();
        raft.promote([new]).await.unwrap();
    }
    let voters = MembershipChange::SetVoters([3, 4, 5].into());
    raft.change_membership(voters, None).await.unwrap();
    hosts.raft(4, GROUP).session().write(&put("k", "w")).await.unwrap();
    hosts.delete(&[1, 2]).await;
    hosts.stop(4).await;
    hosts.stop(5).await;
    hosts.start_one(3).await;
    hosts.wait_for_fault(3, Some(HealthFault::PeersDeleted)).await;
    hosts.start_one(4).await;
    hosts.start_one(5).await;
    hosts.wait_for_fault(3, None).await;
    hosts.raft(3, GROUP).session().write(&put("k", "x")).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn leader_does_not_list_a_removed_node_that_it_cannot_notify() {
    let mut hosts = Hosts::start().await;
    let raft = hosts.create(&[], &[1, 2, 3]).await;
    hosts.stop(3).await;
    raft.change_membership(MembershipChange::Remove([3].into()), None).await.unwrap();
    assert_eq!(Vec::from_iter(raft.metrics().latest().peers.keys().copied()), [2]);
    assert_eq!(Vec::from_iter(raft.metrics().health().peers().map(|(id, _)| id)), [2]);
}

#[tokio::test(start_paused = true)]
async fn used_id_gets_no_advice_that_a_host_rejects() {
    let hosts = Hosts::start().await;
    let raft = hosts.create(&[], &[1, 2, 3]).await;
    raft.change_membership(MembershipChange::Remove([3].into()), None).await.unwrap();
    let error = raft.add_learner(3, "3".into(), None).await.unwrap_err().to_string();
    let (here, elsewhere) = error.split_once("Outside Multi-Raft").expect(&error);
    assert!(here.contains("an id that was never used") && !here.contains("stores"), "{error}");
    assert!(elsewhere.contains("newly created stores"), "{error}");
}
