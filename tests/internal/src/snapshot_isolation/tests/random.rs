//! Random runs of a small MVCC store, with and without injected bugs, also compared with a brute-force
//! search.

use std::collections::BTreeMap;

use openconsensus_tests::linearizability::{History, Operation, Outcome};

use super::super::{Begun, Transaction, Transactions, check};

const KEYS: [&str; 3] = ["x", "y", "z"];

/// The bug that is injected into the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Nothing,
    /// Commits despite write-write conflicts.
    IgnoresConflicts,
    /// Each read sees the latest committed state.
    ReadsWithoutSnapshot,
    /// Each read sees a random earlier state.
    ReadsOldSnapshots,
}

/// Keeps each element with its commit timestamp.
#[derive(Default)]
struct Store {
    now: u64,
    /// The number of elements so far, which makes each unique.
    elements: u64,
    lists: BTreeMap<&'static str, Vec<(u64, u64)>>,
}

impl Store {
    fn read(&self, key: &str, snapshot: u64) -> Vec<u64> {
        let list = self.lists.get(key).into_iter().flatten();
        list.filter(|(at, _)| *at <= snapshot).map(|(_, element)| *element).collect()
    }

    fn commit(&mut self, appends: &BTreeMap<&'static str, u64>, snapshot: u64, fault: Fault) -> bool {
        let is_newer =
            |key| self.lists.get(key).and_then(|list| list.last()).is_some_and(|(at, _)| snapshot < *at);
        if fault != Fault::IgnoresConflicts && appends.keys().any(is_newer) {
            return false;
        }
        self.now += 1;
        for (key, element) in appends {
            self.lists.entry(key).or_default().push((self.now, *element));
        }
        true
    }
}

/// A client's current transaction.
struct Client {
    begun: Begun,
    snapshot: u64,
    appends: BTreeMap<&'static str, u64>,
    steps_left: u32,
    /// Whether it was committed, once that is decided.
    is_committed: Option<bool>,
}

/// Runs `transactions` transactions on three clients, interleaved by the seed.
fn run(seed: u64, transactions: u64, fault: Fault) -> (Transactions, Store) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let recorder = Transactions::new();
    let mut store = Store::default();
    let mut clients: [Option<Client>; 3] = [None, None, None];
    let mut begun = 0;
    while begun < transactions || clients.iter().any(Option::is_some) {
        let number = rng.usize(0..clients.len());
        let Some(mut client) = clients[number].take() else {
            if begun < transactions {
                begun += 1;
                clients[number] = Some(Client {
                    begun: recorder.begin(number as u64),
                    snapshot: store.now,
                    appends: BTreeMap::new(),
                    steps_left: rng.u32(2..7),
                    is_committed: None,
                });
            }
            continue;
        };
        match client.is_committed {
            // Some responses are lost.
            Some(_) if rng.u32(0..8) == 0 => client.begun.unknown(),
            Some(true) => client.begun.committed(),
            Some(false) => client.begun.absent(),
            None => {
                step(&mut client, &mut store, &mut rng, fault);
                clients[number] = Some(client);
            }
        }
    }
    (recorder, store)
}

/// The history of a run, with a last transaction that reads all keys.
fn history((recorder, store): &(Transactions, Store)) -> History<Transaction, ()> {
    let last = recorder.begin(9);
    for key in KEYS {
        last.read(key, store.read(key, store.now));
    }
    last.committed();
    recorder.history()
}

fn step(client: &mut Client, store: &mut Store, rng: &mut fastrand::Rng, fault: Fault) {
    let key = KEYS[rng.usize(0..KEYS.len())];
    if client.steps_left == 0 {
        client.is_committed = Some(store.commit(&client.appends, client.snapshot, fault));
        return;
    }
    client.steps_left -= 1;
    if rng.bool() {
        let snapshot = match fault {
            Fault::Nothing | Fault::IgnoresConflicts => client.snapshot,
            Fault::ReadsWithoutSnapshot => store.now,
            Fault::ReadsOldSnapshots => rng.u64(0..=store.now),
        };
        client.begun.read(key, store.read(key, snapshot));
    } else if !client.appends.contains_key(key) {
        store.elements += 1;
        client.begun.append(key, store.elements);
        client.appends.insert(key, store.elements);
    }
}

type Lists<'a> = BTreeMap<&'a str, Vec<u64>>;

/// Tries every order of snapshots and commits, following the definition of snapshot isolation directly.
struct Naive<'a> {
    operations: &'a [Operation<Transaction, ()>],
    /// The snapshot of each transaction, once it has one.
    snapshots: Vec<Option<Lists<'a>>>,
    is_committed: Vec<bool>,
}

impl<'a> Naive<'a> {
    fn is_valid(operations: &'a [Operation<Transaction, ()>]) -> bool {
        let (snapshots, is_committed) = (vec![None; operations.len()], vec![false; operations.len()]);
        Self { operations, snapshots, is_committed }.can_complete(&Lists::new())
    }

    /// Whether all acknowledged transactions can still commit, starting from `lists`.
    fn can_complete(&mut self, lists: &Lists<'a>) -> bool {
        let operations = self.operations;
        let mut open = (0..operations.len()).filter(|at| !self.is_committed[*at]);
        if open.all(|at| operations[at].outcome != Outcome::Returned(())) {
            return true;
        }
        for (at, operation) in operations.iter().enumerate() {
            if self.is_committed[at] || operation.outcome == Outcome::Absent {
                continue;
            }
            if let Some(snapshot) = &self.snapshots[at] {
                let appends = &operation.request.appends;
                if appends.keys().all(|key| snapshot.get(key.as_str()) == lists.get(key.as_str())) {
                    let mut lists = lists.clone();
                    for (key, element) in appends {
                        lists.entry(key).or_default().push(*element);
                    }
                    self.is_committed[at] = true;
                    if self.can_complete(&lists) {
                        return true;
                    }
                    self.is_committed[at] = false;
                }
            } else if self.can_begin(operation, lists) {
                self.snapshots[at] = Some(lists.clone());
                if self.can_complete(lists) {
                    return true;
                }
                self.snapshots[at] = None;
            }
        }
        false
    }

    fn can_begin(&self, operation: &Operation<Transaction, ()>, lists: &Lists<'a>) -> bool {
        let is_before = |other: &Operation<Transaction, ()>| {
            let ended = other.ended.filter(|_| other.outcome == Outcome::Returned(()));
            ended.is_some_and(|ended| ended.order < operation.called.order)
        };
        let mut others = self.operations.iter().zip(&self.is_committed);
        let mut reads = operation.request.reads.iter();
        others.all(|(other, is_committed)| *is_committed || !is_before(other))
            && reads.all(|(key, list)| lists.get(key.as_str()).map_or(&[][..], Vec::as_slice) == list)
    }
}

#[test]
fn correct_store_always_passes() {
    for seed in 0..400 {
        let report = check(&history(&run(seed, 40, Fault::Nothing)));
        assert!(report.violations.is_empty(), "seed {seed}: {report}");
        assert!(report.transactions > 10, "seed {seed} shows little: {report}");
    }
}

#[test]
fn faulty_store_fails_for_most_seeds() {
    for fault in [Fault::IgnoresConflicts, Fault::ReadsWithoutSnapshot, Fault::ReadsOldSnapshots] {
        let is_wrong = |seed: &u64| !check(&history(&run(*seed, 200, fault))).violations.is_empty();
        let wrong = (0..100).filter(is_wrong).count();
        assert!(wrong > 90, "{fault:?} is found under {wrong} seeds of 100");
    }
}

#[test]
fn verdict_matches_brute_force() {
    for fault in
        [Fault::Nothing, Fault::IgnoresConflicts, Fault::ReadsWithoutSnapshot, Fault::ReadsOldSnapshots]
    {
        let mut right = 0;
        for seed in 0..1_000 {
            let run = run(seed, 5, fault);
            // Without a final read of all keys a violation may stay hidden, but every reported one must be
            // real.
            let open = run.0.history();
            let report = check(&open);
            let is_right = report.violations.is_empty() || !Naive::is_valid(open.operations());
            assert!(is_right, "{fault:?}, seed {seed}, without the last read: {report}\n{open:#?}");

            let history = history(&run);
            let report = check(&history);
            let is_right = Naive::is_valid(history.operations());
            assert_eq!(
                report.violations.is_empty(),
                is_right,
                "{fault:?}, seed {seed}: {report}\n{history:#?}"
            );
            right += u32::from(is_right);
        }
        let expected = if fault == Fault::Nothing { 1_000..1_001 } else { 20..980 };
        assert!(expected.contains(&right), "{fault:?}: {right} runs of 1000 are right");
    }
}
