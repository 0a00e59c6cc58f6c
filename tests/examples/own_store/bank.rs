//! The application under test: a bank whose state machine has its own store.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::{StreamExt, stream};
use openconsensus::{
    AppliedState, ApplyBatch, BoxFuture, RaftStateMachine, Sessions, Snapshot, SnapshotMeta, TypeConfig,
    snapshot_stream,
};

/// The type configuration of the bank.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Bank;

/// Moves an amount from one account to another.
#[derive(Clone, Debug)]
pub(crate) struct Payment {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) amount: u64,
}

impl TypeConfig for Bank {
    type Command = Payment;
    /// Whether the payer's balance was sufficient.
    type Response = bool;
    type NodeId = u64;
    type Node = ();

    fn command_bytes(_: &Payment) -> u64 {
        24
    }
}

/// A node's durable state: balances, applied state and latest snapshot. Clones share the store.
#[derive(Clone, Debug, Default)]
pub(crate) struct BankStore(Arc<Mutex<Stored>>);

#[derive(Clone, Debug, Default)]
struct Stored {
    applied: AppliedState<Bank>,
    accounts: BTreeMap<u64, u64>,
    snapshot: Option<(SnapshotMeta<Bank>, BTreeMap<u64, u64>)>,
}

impl BankStore {
    /// The current balances.
    pub(crate) fn accounts(&self) -> BTreeMap<u64, u64> {
        self.lock().accounts.clone()
    }

    /// An independent copy of this store.
    pub(crate) fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(self.lock().clone())))
    }

    fn lock(&self) -> MutexGuard<'_, Stored> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

impl RaftStateMachine<Bank> for BankStore {
    async fn applied_state(&mut self) -> io::Result<AppliedState<Bank>> {
        Ok(self.lock().applied.clone())
    }

    async fn apply(&mut self, batch: ApplyBatch<Bank>) -> io::Result<Vec<bool>> {
        let mut stored = self.lock();
        stored.applied = batch.applied_state().clone();
        let pay = |(_, payment): (_, &Payment)| {
            // Every account starts with a balance of 100.
            let left = stored.accounts.get(&payment.from).unwrap_or(&100).checked_sub(payment.amount);
            if let Some(left) = left {
                stored.accounts.insert(payment.from, left);
                *stored.accounts.entry(payment.to).or_insert(100) += payment.amount;
            }
            left.is_some()
        };
        Ok(batch.commands().map(pay).collect())
    }

    fn build_snapshot(&mut self) -> BoxFuture<'static, io::Result<SnapshotMeta<Bank>>> {
        let (store, accounts) = (self.clone(), self.accounts());
        let meta = SnapshotMeta::of(&self.lock().applied, Some(accounts.len() as u64 * 16));
        Box::pin(async move {
            let mut stored = store.lock();
            // A newer snapshot may have been installed meanwhile.
            if stored.snapshot.as_ref().is_none_or(|(current, _)| current.last <= meta.last) {
                stored.snapshot = Some((meta.clone(), accounts));
            }
            Ok(meta)
        })
    }

    async fn current_snapshot(&mut self) -> io::Result<Option<Snapshot<Bank>>> {
        let snapshot = self.lock().snapshot.clone();
        Ok(snapshot.map(|(meta, accounts)| {
            let bytes =
                |(account, amount): (u64, u64)| [account.to_be_bytes(), amount.to_be_bytes()].concat();
            let chunks = accounts.into_iter().map(move |account| Ok(bytes(account).into()));
            Snapshot { meta, data: snapshot_stream(stream::iter(chunks)) }
        }))
    }

    async fn install_snapshot(&mut self, snapshot: Snapshot<Bank>) -> io::Result<()> {
        let Snapshot { meta, mut data } = snapshot;
        let mut bytes = Vec::new();
        while let Some(chunk) = data.next().await {
            bytes.extend_from_slice(&chunk?);
        }
        let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
        let accounts: BTreeMap<_, _> =
            bytes.as_chunks::<16>().0.iter().map(|pair| (number(&pair[..8]), number(&pair[8..]))).collect();
        let mut stored = self.lock();
        stored.applied = meta.applied_state();
        stored.accounts = accounts.clone();
        stored.snapshot = Some((meta, accounts));
        Ok(())
    }

    async fn sessions(&mut self) -> io::Result<Option<Sessions<Bank>>> {
        Ok(None)
    }
}
