//! Shows how an application tests its own state machine and store: three nodes in virtual time, under every
//! kind of fault. Run `cargo test -p openconsensus-tests --example own_store`. A failure prints the command
//! that reproduces it.

mod bank;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use openconsensus_memstore::MemLog;
use openconsensus_tests::sim_runtime::{
    Disturbances, Sim, SimApplication, SimCluster, SimOptions, for_seeds,
};

use bank::{Bank, BankStore, Payment};

const COMMAND: &str = "cargo test -p openconsensus-tests --example own_store";

/// Each node's disk: the library's in-memory log, and the store under test.
#[derive(Default)]
struct Disks(Mutex<BTreeMap<u64, (MemLog<Bank>, BankStore)>>);

impl SimApplication for Disks {
    type Types = Bank;
    type Log = MemLog<Bank>;
    type Machine = BankStore;
    type Reader = BankStore;
    type State = BTreeMap<u64, u64>;

    fn open(&self, id: u64) -> (MemLog<Bank>, BankStore, BankStore) {
        let (log, store) = self.0.lock().unwrap().entry(id).or_default().clone();
        (log, store.clone(), store)
    }

    fn replace_disk(&self, id: u64, copied: Option<u64>) {
        let mut disks = self.0.lock().unwrap();
        let copy = copied.and_then(|from| disks.get(&from)).map(|(log, store)| (log.copy(), store.copy()));
        disks.insert(id, copy.unwrap_or_default());
    }

    fn state(&self, reader: &BankStore) -> BTreeMap<u64, u64> {
        reader.accounts()
    }

    fn address(&self, _id: u64) {}
}

/// Makes payments during crashes, partitions and disk failures. Afterwards all nodes must agree, and the
/// total balance must be unchanged.
async fn check_total_balance(sim: &Sim) {
    let cluster = SimCluster::of_voters(sim, 3, SimOptions::default(), Disks::default()).await;
    let payments = async {
        for number in 0..100 {
            let payment = Payment { from: number % 7, to: number % 5, amount: number };
            cluster.write(payment).await;
        }
    };
    let faults = cluster.disturb(Disturbances::all(), Duration::from_secs(5));
    let repaired = async {
        faults.await;
        cluster.repair().await;
    };
    futures::join!(payments, repaired);
    cluster.converge().await;
    let accounts = cluster.state(cluster.leader().await);
    assert_eq!(accounts.values().sum::<u64>(), 100 * accounts.len() as u64);
}

#[test]
fn total_balance_is_conserved_under_faults() {
    for_seeds(COMMAND, 5, |sim| sim.run(check_total_balance(sim)));
}

fn main() {
    for_seeds(COMMAND, 100, |sim| sim.run(check_total_balance(sim)));
}
