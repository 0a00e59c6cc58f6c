//! A state machine that deduplicates orders by a key from the client, and keeps each key for a day of log
//! time.

use openconsensus::{ApplyBatch, TypeConfig};
use openconsensus_redb::redb::{ReadableTable, TableDefinition};
use openconsensus_redb::{Application, BoxError, StateTable, Transaction};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Shop;

impl TypeConfig for Shop {
    /// The idempotency key and the goods.
    type Command = (String, String);
    /// The number of the order.
    type Response = u64;
    type NodeId = u64;
    type Node = String;

    fn command_bytes((key, goods): &(String, String)) -> u64 {
        64 + (key.len() + goods.len()) as u64
    }
}

const ORDERS: TableDefinition<u64, &str> = TableDefinition::new("orders");
/// Order number and timestamp by idempotency key.
const REQUESTS: TableDefinition<&str, (u64, u64)> = TableDefinition::new("requests");
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

impl Application<Self> for Shop {
    fn tables(&self) -> Vec<StateTable> {
        vec![StateTable::new(ORDERS), StateTable::new(REQUESTS)]
    }

    fn apply(&self, transaction: &Transaction<'_>, batch: &ApplyBatch<Self>) -> Result<Vec<u64>, BoxError> {
        let (mut orders, mut requests) = (transaction.open_table(ORDERS)?, transaction.open_table(REQUESTS)?);
        let mut numbers = Vec::new();
        for (at, (key, goods)) in batch.commands() {
            let now_ms = at.time.as_millis();
            let known = requests.get(&**key)?.map(|request| request.value().0);
            let number = known.unwrap_or(at.log_id.index);
            if known.is_none() {
                orders.insert(number, &**goods)?;
                requests.insert(&**key, (number, now_ms))?;
            }
            // Expire keys at the same command on every node.
            if number % 1000 == 0 {
                requests.retain(|_, (_, made_ms)| now_ms < made_ms + DAY_MS)?;
            }
            numbers.push(number);
        }
        Ok(numbers)
    }
}

use futures::executor::block_on;
use openconsensus::{Entry, LogId, LogTime, MessagePackCodec, Payload, RaftStateMachine};
use openconsensus_redb::{Identity, Options, RedbStateMachine};

fn main() {
    let dir = tempfile::tempdir().unwrap();
    let identity = Identity::new("shop", 1);
    let (state, snapshots) = (dir.path().join("state.redb"), dir.path().join("snapshots"));
    let options = Options::default();
    let mut machine =
        RedbStateMachine::open_with_codec(state, snapshots, &identity, Shop, MessagePackCodec, &options).unwrap();
    let mut order = |ms, key: &str| {
        let before = block_on(machine.applied_state()).unwrap();
        let payload = Payload::Command((key.to_owned(), "tea".to_owned()));
        let log_id = LogId::new(1, before.last_applied.index + 1);
        let entry = Entry { log_id, time: LogTime::from_millis(ms), payload };
        block_on(machine.apply(ApplyBatch::new(&before, vec![entry].into()))).unwrap().remove(0)
    };
    assert_eq!(order(0, "a"), 1);
    assert_eq!(order(1, "b"), 2);
    assert_eq!(order(2, "a"), 1);
    (4..=1000).for_each(|number| assert_eq!(order(DAY_MS, &number.to_string()), number));
    assert_eq!(order(DAY_MS, "a"), 1001);
    assert_eq!(order(DAY_MS, "b"), 2);
}
