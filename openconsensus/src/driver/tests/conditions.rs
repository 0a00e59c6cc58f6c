//! Concurrent writes with preconditions.

use super::*;
use crate::types::Condition;

#[test]
fn each_concurrent_write_gets_the_verdict_on_its_own_condition() {
    let node = Node::leader(Config::default());
    let (term, index) = (node.metrics().term, node.runtime.run_until(node.raft.read()).unwrap().unwrap());
    let [current, old, unchanged] =
        [Condition::Term(term), Condition::Term(term - 1), Condition::NothingAfter(index)].map(Some);
    let conditions = [unchanged, unchanged, old, old, None, old, current, current, old, current, None, None];
    let write = async |condition: Option<Condition>| match condition {
        Some(condition) => node.raft.write_if(condition, 1).await,
        None => node.raft.write(1).await,
    };
    let outcomes = node.runtime.run_until(futures::future::join_all(conditions.map(write))).unwrap();
    let sums = outcomes.into_iter().map(|outcome| match outcome {
        Ok(sum) => sum,
        Err(WriteError::Outdated { .. }) => 0,
        Err(error) => panic!("{error}"),
    });
    assert_eq!(sums.collect::<Vec<_>>(), [1, 0, 0, 0, 2, 0, 3, 4, 0, 5, 6, 7]);
}
