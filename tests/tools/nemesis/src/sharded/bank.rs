//! The bank workload: transfers between accounts in many regions, and an auditor that repeatedly sums them.

use std::fmt;
use std::time::Duration;

use shards::load::{Bank, GrpcClient};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Error;

/// The number of clients that transfer money.
const TELLERS: u64 = 4;

/// The pause between two audits.
const PAUSE: Duration = Duration::from_millis(100);

/// The results of the audits so far.
#[derive(Clone, Copy, Debug)]
struct Audits {
    count: u64,
    /// The start time of the latest completed audit.
    last_started: Instant,
    is_wrong: bool,
}

/// The bank, its tellers and its auditor.
#[derive(Debug)]
pub(super) struct BankWorkload {
    bank: Bank,
    tellers: JoinSet<(u64, (u64, u64))>,
    audits: watch::Receiver<Audits>,
    /// The numbers of committed transactions and of those with an unknown outcome.
    transfers: (u64, u64),
    _auditor: JoinSet<()>,
}

impl BankWorkload {
    pub(super) async fn open(client: GrpcClient) -> Result<Self, Error> {
        let opened = Bank::open(client).await;
        let bank = opened.map_err(|error| format!("cannot create the accounts: {error}"))?;
        let mut tellers = JoinSet::new();
        for name in 0..TELLERS {
            let bank = bank.clone();
            tellers.spawn(async move { (name, bank.serve(name).await) });
        }
        let (results, audits) =
            watch::channel(Audits { count: 0, last_started: Instant::now(), is_wrong: false });
        let mut auditor = JoinSet::new();
        auditor.spawn(audit(bank.clone(), results));
        Ok(Self { bank, tellers, audits, transfers: (0, 0), _auditor: auditor })
    }

    /// Waits for an audit that starts now or later. Fails if any audit so far found a wrong total.
    pub(super) async fn wait_audited(&self, timeout: Duration) -> Result<(), Error> {
        let (now, mut audits) = (Instant::now(), self.audits.clone());
        let audited = audits.wait_for(|audits| audits.is_wrong || now <= audits.last_started);
        match tokio::time::timeout(timeout, audited).await {
            Ok(Ok(audits)) if !audits.is_wrong => Ok(()),
            Ok(_) => Err("an audit found a wrong total balance".into()),
            Err(_) => Err(format!("no audit completed within {timeout:?} of healing")),
        }
    }

    /// Stops the tellers, and checks that the store has each of their committed transactions and no failed
    /// one.
    pub(super) async fn close(&mut self, timeout: Duration) -> Result<(), Error> {
        self.bank.close();
        while let Some(result) = self.tellers.join_next().await {
            let (name, done) = result.map_err(|error| format!("a teller task failed: {error}"))?;
            let has_all = self.bank.has_all(name, done).await;
            if !has_all.map_err(|error| format!("the counter of teller {name} cannot be read: {error}"))? {
                let (committed, unknown) = done;
                return Err(format!(
                    "teller {name} has {committed} committed and {unknown} unknown transactions, which contradicts its stored counter"
                ));
            }
            self.transfers.0 += done.0;
            self.transfers.1 += done.1;
        }
        self.wait_audited(timeout).await
    }
}

/// Audits until the receiver is dropped.
async fn audit(bank: Bank, results: watch::Sender<Audits>) {
    while !results.is_closed() {
        let started = Instant::now();
        // A failed read proves nothing about the total.
        if let Ok(is_right) = bank.is_right().await {
            results.send_modify(|audits| {
                audits.count += 1;
                audits.is_wrong |= !is_right;
                audits.last_started = started;
            });
        }
        tokio::time::sleep(PAUSE).await; // paces the audits
    }
}

impl fmt::Display for BankWorkload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (committed, unknown) = self.transfers;
        let audits = self.audits.borrow().count;
        write!(f, "{committed} transactions between accounts, {unknown} of unknown outcome, {audits} audits")
    }
}
