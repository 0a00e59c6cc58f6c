use std::collections::BTreeMap;

use openconsensus_service::{Application, BoxError, InMemory, Stamp, State};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Counters(BTreeMap<String, u64>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Add {
    name: String,
    amount: u64,
}

impl State for Counters {
    type Command = Add;
    type Response = u64;

    fn apply(&mut self, add: &Add, _: Stamp) -> u64 {
        let sum = self.0.entry(add.name.clone()).or_default();
        *sum = sum.saturating_add(add.amount);
        *sum
    }
}

impl Application for Counters {
    const NAME: &'static str = "counters";
    type Store = InMemory<Self>;
    type Query = String;
    type Output = u64;

    fn query(state: &Self, name: String) -> Result<u64, BoxError> {
        Ok(state.0.get(&name).copied().unwrap_or(0))
    }
}

fn main() -> std::process::ExitCode {
    openconsensus_service::main::<Counters>()
}
