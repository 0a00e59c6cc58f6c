//! `Money`: a bank with accounts in many regions, and an auditor that repeatedly sums them.

use std::fmt;
use std::time::Duration;

use shards::load::{Bank, GrpcClient};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Error;

/// How many clients move money.
const TELLERS: u64 = 4;

/// How long the auditor rests.
const PAUSE: Duration = Duration::from_millis(100);

/// What the auditor has found.
#[derive(Clone, Copy, Debug)]
struct Audits {
    count: u64,
    /// When the last one began that has found all money.
    right_at: Instant,
    is_wrong: bool,
}

/// A bank, those who move money, and an auditor.
#[derive(Debug)]
pub(super) struct Money {
    bank: Bank,
    tellers: JoinSet<(u64, (u64, u64))>,
    audits: watch::Receiver<Audits>,
    /// Of transactions: how many were certainly committed, and how many perhaps.
    moved: (u64, u64),
    _auditor: JoinSet<()>,
}

impl Money {
    pub(super) async fn open(client: GrpcClient) -> Result<Self, Error> {
        let opened = Bank::open(client).await;
        let bank = opened.map_err(|error| format!("the bank cannot be opened: {error}"))?;
        let mut tellers = JoinSet::new();
        for name in 0..TELLERS {
            let bank = bank.clone();
            tellers.spawn(async move { (name, bank.serve(name).await) });
        }
        let (told, audits) = watch::channel(Audits { count: 0, right_at: Instant::now(), is_wrong: false });
        let mut auditor = JoinSet::new();
        auditor.spawn(audit(bank.clone(), told));
        Ok(Self { bank, tellers, audits, moved: (0, 0), _auditor: auditor })
    }

    /// Waits for an audit that begins now or later, and insists that none has ever missed money.
    pub(super) async fn wait_counted(&self, timeout: Duration) -> Result<(), Error> {
        let (now, mut audits) = (Instant::now(), self.audits.clone());
        let counted = audits.wait_for(|audits| audits.is_wrong || now <= audits.right_at);
        match tokio::time::timeout(timeout, counted).await {
            Ok(Ok(audits)) if !audits.is_wrong => Ok(()),
            Ok(_) => Err("there was more or less money than there must be".into()),
            Err(_) => Err(format!("the money could not be counted for {timeout:?} after all was healed")),
        }
    }

    /// Ends all who move money, and looks whether each transaction has happened that must have, and no other.
    pub(super) async fn close(&mut self, timeout: Duration) -> Result<(), Error> {
        self.bank.close();
        while let Some(ended) = self.tellers.join_next().await {
            let (name, done) = ended.map_err(|error| format!("a teller has ended: {error}"))?;
            let has_all = self.bank.has_all(name, done).await;
            if !has_all.map_err(|error| format!("the counter of teller {name} cannot be read: {error}"))? {
                let (certain, perhaps) = done;
                return Err(format!(
                    "teller {name} has made {certain} transactions and perhaps {perhaps} more, and the store has others"
                ));
            }
            self.moved.0 += done.0;
            self.moved.1 += done.1;
        }
        self.wait_counted(timeout).await
    }
}

/// Counts until nobody wants to know.
async fn audit(bank: Bank, told: watch::Sender<Audits>) {
    while !told.is_closed() {
        let begun = Instant::now();
        // An audit that is not answered says nothing.
        if let Ok(is_right) = bank.is_right().await {
            told.send_modify(|audits| {
                audits.count += 1;
                audits.is_wrong |= !is_right;
                audits.right_at = begun;
            });
        }
        tokio::time::sleep(PAUSE).await; // paces the audits
    }
}

impl fmt::Display for Money {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (certain, perhaps) = self.moved;
        let audits = self.audits.borrow().count;
        write!(f, "{certain} transactions between accounts, {perhaps} of unknown outcome, {audits} audits")
    }
}
