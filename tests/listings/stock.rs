//! A state of the snapshot store in its second schema version, which has added a field and the command that
//! changes it.

use std::collections::HashMap;

use openconsensus::{Schema, Stamp};
use openconsensus_snapshot_store::{State, check_round_trip};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)] // for snapshots of version 1
struct Stock {
    counts: HashMap<String, u64>,
    prices: HashMap<String, u64>, // version 2 added this field
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Command {
    Count(String, u64),
    Price(String, u64), // and the only command that changes it
}

impl State for Stock {
    type Command = Command;
    type Response = Option<u64>;

    const SCHEMA: Schema = Schema::new("stock", 1..=2);

    fn command_version(command: &Command) -> u32 {
        if matches!(command, Command::Price(..)) { 2 } else { 1 }
    }

    fn apply(&mut self, command: &Command, _: Stamp) -> Option<u64> {
        match command {
            Command::Count(item, count) => self.counts.insert(item.clone(), *count),
            Command::Price(item, price) => self.prices.insert(item.clone(), *price),
        }
    }
}

fn main() {
    // In your tests: a state with every field in use survives a snapshot.
    let items = HashMap::from([("bolt".to_owned(), 3)]);
    check_round_trip(&Stock { counts: items.clone(), prices: items }).unwrap();
}
