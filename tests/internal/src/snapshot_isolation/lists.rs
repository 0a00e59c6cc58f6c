//! `Lists`: infers from the reads which transactions committed and in which order they appended, and finds
//! invalid lists.

use std::collections::{BTreeMap, BTreeSet};

use openconsensus_tests::linearizability::{Operation, Outcome};

use super::describe::{read, transaction_name};
use super::record::Transaction;

/// What the reads reveal. Transactions are identified by their index in the history.
pub(super) struct Lists<'a> {
    pub(super) operations: &'a [Operation<Transaction, ()>],
    /// The committed transactions: first the acknowledged ones, then those whose appends were observed.
    pub(super) committed: Vec<usize>,
    /// The first invalid list of each key. Later ones usually repeat the same anomaly.
    pub(super) violations: BTreeMap<&'a str, String>,
    is_committed: Vec<bool>,
    /// The transaction that appended each element to each key, committed or not.
    writers: BTreeMap<(&'a str, u64), usize>,
    /// The longest list that was read of each key, with its first reader.
    longest: BTreeMap<&'a str, (usize, &'a [u64])>,
}

/// The transactions that appended to a key.
#[derive(Debug, Default)]
pub(super) struct Writers {
    /// In the order of the list.
    pub(super) in_order: Vec<usize>,
    /// The writers of unread elements, which follow `in_order` in an unknown order.
    pub(super) last: Vec<usize>,
}

impl<'a> Lists<'a> {
    /// # Panics
    ///
    /// If two transactions append the same element to a key.
    pub(super) fn new(operations: &'a [Operation<Transaction, ()>]) -> Self {
        let mut writers = BTreeMap::new();
        for (at, operation) in operations.iter().enumerate() {
            for (key, element) in &operation.request.appends {
                if let Some(other) = writers.insert((key.as_str(), *element), at) {
                    panic!(
                        "{element} was appended to {key} by transactions {other} and {at}, but must be unique"
                    );
                }
            }
        }
        let is_committed: Vec<bool> =
            operations.iter().map(|operation| operation.outcome == Outcome::Returned(())).collect();
        let committed = (0..operations.len()).filter(|at| is_committed[*at]).collect();
        let (violations, longest) = (BTreeMap::new(), BTreeMap::new());
        let mut lists = Self { operations, committed, violations, is_committed, writers, longest };
        // A list may prove that another transaction committed, whose reads then count too.
        let mut next = 0;
        while let Some(reader) = lists.committed.get(next).copied() {
            for (key, list) in &operations[reader].request.reads {
                lists.add_read(reader, key, list);
            }
            next += 1;
        }
        lists
    }

    fn add_read(&mut self, reader: usize, key: &'a str, list: &'a [u64]) {
        let (other, longest) = self.longest.get(key).copied().unwrap_or((reader, &[]));
        // The fast path: most reads are a prefix of the longest list.
        let same = if longest.starts_with(list) {
            list.len()
        } else {
            list.iter().zip(longest).take_while(|(one, other)| one == other).count()
        };
        // Each anomaly as its name and a description.
        let mut anomalies = Vec::new();
        for at in same..list.len() {
            anomalies.extend(self.add_element(key, list, at));
        }
        let own = self.operations[reader].request.appends.get(key);
        if let Some(own) = own.filter(|own| list.contains(own)) {
            anomalies.push(("early element", format!("it appended {own} itself, and only afterwards")));
        }
        if same < list.len() && same < longest.len() {
            let other = read(self.operations, other, key, longest);
            anomalies.push(("contradicting lists", format!("{other}; neither continues the other")));
        }
        if let Some((name, what)) = anomalies.first() {
            let reader = read(self.operations, reader, key, list);
            self.violations.entry(key).or_insert_with(|| format!("{name}: {reader}; {what}."));
        }
        if longest.len() < list.len() {
            self.longest.insert(key, (reader, list));
        }
    }

    /// Processes an element that no earlier list had at this position, and returns its anomaly, if any.
    fn add_element(&mut self, key: &'a str, list: &[u64], at: usize) -> Option<(&'static str, String)> {
        let element = list[at];
        let Some(writer) = self.writers.get(&(key, element)).copied() else {
            return Some(("unknown element", format!("no transaction appended {element}")));
        };
        match self.operations[writer].outcome {
            Outcome::Returned(()) => {}
            Outcome::Unknown if self.is_committed[writer] => {}
            Outcome::Unknown => {
                self.is_committed[writer] = true;
                self.committed.push(writer);
            }
            Outcome::Absent => {
                let writer = transaction_name(self.operations, writer);
                return Some(("aborted read", format!("{writer} appended {element} and was not committed")));
            }
        }
        list[..at].contains(&element).then(|| ("repeated element", format!("{element} appears twice")))
    }

    /// Whether any transaction has read what `writer` appended to `key`.
    pub(super) fn is_read(&self, key: &str, writer: usize) -> bool {
        let element = &self.operations[writer].request.appends[key];
        self.longest.get(key).is_some_and(|(_, list)| list.contains(element))
    }

    /// The writers of each key that has no invalid list.
    pub(super) fn writers(&self) -> BTreeMap<&'a str, Writers> {
        let mut writers: BTreeMap<&str, Writers> = BTreeMap::new();
        let mut are_read = BTreeSet::new();
        for (key, (_, list)) in &self.longest {
            if !self.violations.contains_key(key) {
                let in_order = list.iter().map(|element| self.writers[&(*key, *element)]).collect();
                are_read.extend(list.iter().map(|element| (*key, *element)));
                writers.insert(key, Writers { in_order, last: Vec::new() });
            }
        }
        for at in &self.committed {
            for (key, element) in &self.operations[*at].request.appends {
                if !self.violations.contains_key(key.as_str())
                    && !are_read.contains(&(key.as_str(), *element))
                {
                    writers.entry(key).or_default().last.push(*at);
                }
            }
        }
        for (key, writers) in &mut writers {
            // A writer that read the longest list must come directly after it: any append in between would
            // conflict with its snapshot. If there are two such writers, either order is a lost update.
            let has_read_all = |at: &usize| {
                let mut reads = self.operations[*at].request.reads.iter();
                reads.any(|(read, list)| read == key && list.len() == writers.in_order.len())
            };
            if let Some(next) = writers.last.iter().position(has_read_all) {
                writers.in_order.push(writers.last.remove(next));
            }
        }
        writers
    }
}
