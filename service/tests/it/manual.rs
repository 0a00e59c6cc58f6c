//! The examples of the manual on testing and changing a service, and the module `testing`.

use openconsensus_service::BoxError;
use openconsensus_service::testing::Cluster;
use openconsensus_service::testing::check_round_trip;
use openconsensus_service::testing::check_upgrade;
use openconsensus_service::{Application, InMemory, RemovedField, Schema, Stamp, State};
use serde::{Deserialize, Serialize};

use crate::common::{Add, Counters, add};

#[tokio::test]
async fn a_sum_survives_the_loss_of_the_leader() -> Result<(), BoxError> {
    let mut cluster = Cluster::<Counters>::start(3).await?;
    let client = cluster.client();
    client.write(&Add { name: "a".into(), amount: 2 }).await?;

    let leader = cluster.leader().await?;
    cluster.stop(leader).await?;
    assert_eq!(client.query(&"a".into()).await?, 2);

    cluster.restart(leader).await?;
    assert_eq!(cluster.node(leader).unwrap().query("a".into()).await?, 2);
    Ok(())
}

#[test]
fn the_state_survives_a_snapshot() -> std::io::Result<()> {
    check_round_trip(&Counters([("a".into(), 2)].into()))
}

#[tokio::test]
async fn test_cluster_rejects_no_nodes_and_unknown_ids() {
    assert!(Cluster::<Counters>::start(0).await.unwrap_err().text.contains("at least one"));
    let mut cluster = Cluster::<Counters>::start(1).await.unwrap();
    assert!(cluster.stop(0).await.is_err() && cluster.restart(2).await.is_err());
    cluster.stop(1).await.unwrap();
    assert!(cluster.node(1).is_none());
}

#[tokio::test]
async fn history_holds_nearly_as_many_bytes_of_commands_as_its_limit() -> Result<(), BoxError> {
    let cluster =
        Cluster::<Counters>::start_with(1, InMemory::default, |node| node.history_bytes_max(100_000)).await?;
    let (client, commands) = (cluster.client(), vec![add(&"a".repeat(10_000), 1); 8]);
    client.write_many(&commands).await?;
    assert_eq!(client.subscribe(0).await?.next().await?.response, 1);
    client.write_many(&commands).await?;
    assert!(client.subscribe(0).await.is_err());
    Ok(())
}

/// A later release of `Counters`, with these fields in its command and these items in its `State`. No node
/// runs it.
macro_rules! release {
    ($name:ident { $($field:tt)* } $($item:tt)*) => {
        mod $name {
            use super::*;

            #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
            pub(super) struct Counters;

            #[derive(Debug, Default, Serialize, Deserialize)]
            pub(super) struct Add { $($field)* }

            impl State for Counters {
                type Command = Add;
                type Response = ();
                fn apply(&mut self, _: &Add, _: Stamp) {}
                $($item)*
            }

            impl Application for Counters {
                const NAME: &str = "counters";
                type Store = InMemory<Self>;
                type Query = ();
                type Output = ();
                fn query(_: &Self, (): ()) -> Result<(), BoxError> {
                    Ok(())
                }
            }
        }
    };
}

release! { v1 { pub(super) name: String, pub(super) amount: u64 } }

release! {
    v2 {
        pub(super) name: String,
        pub(super) amount: u64,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub(super) limit: Option<u64>,
    }

    const SCHEMA: Schema = Schema::new("counters", 1..=2);

    fn command_version(add: &Add) -> u32 {
        if add.limit.is_some() { 2 } else { 1 }
    }
}
release! { always_written { name: String, amount: i64, #[serde(default)] limit: i64 } }
release! { unversioned { name: String, amount: i64, pub(super) limit: Option<i64> } }
release! { required { name: String, amount: i64, limit: i64 } }
release! { removed { name: String, #[serde(skip_serializing, rename = "amount")] _amount: RemovedField } }
release! { disjoint { name: String, amount: i64 } const SCHEMA: Schema = Schema::new("counters", 2..=2); }
release! {
    undeclared { name: String, amount: i64, pub(super) limit: Option<i64> }
    fn command_version(add: &Add) -> u32 { 1 + u32::from(add.limit.is_some()) }
}
release! {
    raised { name: String, amount: i64 }
    const SCHEMA: Schema = Schema::new("counters", 1..=2);
    fn command_version(_: &Add) -> u32 { 2 }
}
release! { put { kind: Put } }
release! { put_or_clear { pub(super) kind: PutOrClear } }
release! { narrow { amount: u32 } }
release! { wide { pub(super) amount: u64 } }

#[derive(Debug, Default, Serialize, Deserialize)]
enum Put {
    #[default]
    Put,
}

#[derive(Debug, Default, Serialize, Deserialize)]
enum PutOrClear {
    #[default]
    Put,
    Clear,
}

#[test]
fn the_release_can_be_rolled_out_and_back() -> Result<(), BoxError> {
    let old = [v1::Add { name: "a".into(), amount: u64::MAX }];
    let new = [v2::Add { name: "a".into(), amount: u64::MAX, limit: Some(u64::MAX) }];
    Ok(check_upgrade::<v1::Counters, v2::Counters>(&old, &new)?)
}

#[test]
fn upgrade_check_names_each_change_that_would_stop_a_node() {
    let old = [add("a", 1)];
    let (mut unversioned, mut undeclared) = (unversioned::Add::default(), undeclared::Add::default());
    (unversioned.limit, undeclared.limit) = (Some(1), Some(1));
    let dropped = "would stop old nodes: this program would drop the field or key `limit`";
    let (clear, large) = (put_or_clear::Add { kind: PutOrClear::Clear }, wide::Add { amount: u64::MAX });
    let remedy = "a new schema version, in both `SCHEMA` and `command_version`";
    for (result, expected) in [
        (check_upgrade::<put::Counters, put_or_clear::Counters>(&[put::Add::default()], &[clear]), remedy),
        (check_upgrade::<narrow::Counters, wide::Counters>(&[narrow::Add::default()], &[large]), remedy),
        (check_upgrade::<Counters, always_written::Counters>(&old, &[]), dropped),
        (check_upgrade::<Counters, unversioned::Counters>(&old, &[unversioned]), dropped),
        (check_upgrade::<Counters, required::Counters>(&old, &[]), "stop new nodes: missing field `limit`"),
        (check_upgrade::<Counters, removed::Counters>(&old, &[]), "stop old nodes: missing field `amount`"),
        (check_upgrade::<Counters, disjoint::Counters>(&old, &[]), "would reject each other"),
        (check_upgrade::<Counters, undeclared::Counters>(&old, &[undeclared]), "version 2 is required"),
        (check_upgrade::<Counters, raised::Counters>(&old, &[]), "now has version 2"),
        (check_upgrade::<Counters, Counters>(&[], &[]), "nothing to check"),
    ] {
        assert!(result.as_ref().is_err_and(|error| error.text.contains(expected)), "{expected}: {result:?}");
    }
}

#[test]
fn the_pages_show_this_code() {
    let squeeze = |text: &str| text.replace("pub(super)", "").split_whitespace().collect::<String>();
    let source = squeeze(include_str!("manual.rs"));
    let page = include_str!("../../guide/building.md");
    let blocks: Vec<_> = page.split("```").filter_map(|block| block.strip_prefix("rust,ignore\n")).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        let (mut parts, code): (Vec<_>, Vec<_>) = block.lines().partition(|line| line.starts_with("use "));
        let code = code.concat();
        parts.push(&code);
        assert!(parts.iter().all(|part| source.contains(&squeeze(part))), "this is not tested:\n{block}");
    }
}
