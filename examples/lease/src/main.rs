//! A lease service: each name has at most one holder, until the lease is released or expires.
use openconsensus_service::{Application, BoxError, InMemory, Leader, LogTime, Stamp, State};
use std::{collections::BTreeMap, process::ExitCode, sync::Arc, time::Duration};

mod upgrade; // In a copy, delete this module and its task in `main`, and write `Leases` below.
type Service = upgrade::Compatible;

#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
struct Leases(BTreeMap<String, Lease>);

#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Lease {
    holder: Arc<str>,  // Each response shares it.
    token: (u64, u64), // The fencing token: the term and log index of the grant.
    expires_ms: u64,
}

#[derive(Debug, serde::Serialize, serde::Deserialize)]
enum Command {
    Acquire { name: String, holder: Arc<str>, seconds: u64 }, // Also renews.
    Release { name: String, holder: Arc<str> },
    Expire, // Frees the memory of expired leases.
}

impl State for Leases {
    type Command = Command;
    type Response = Option<Lease>; // The lease after the command, which may be another holder's.
    fn apply(&mut self, command: &Command, Stamp { log_id, time }: Stamp) -> Option<Lease> {
        let is_held = |lease: &Lease| time.as_millis() < lease.expires_ms;
        let (Command::Acquire { name, holder, .. } | Command::Release { name, holder }) = command else {
            self.0.retain(|_, lease| is_held(lease));
            return None;
        };
        let mut lease = self.0.remove(name).filter(|lease| is_held(lease) && lease.holder != *holder);
        if let (None, Command::Acquire { seconds, .. }) = (&lease, command) {
            let expires_ms = (time + Duration::from_secs(*seconds)).as_millis();
            lease = Some(Lease { holder: holder.clone(), token: (log_id.term, log_id.index), expires_ms });
        }
        lease.map(|lease| self.0.entry(name.clone()).or_insert(lease).clone())
    }
}

impl Application for Leases {
    const NAME: &str = "lease";
    type Store = InMemory<Self>;
    type Query = String;
    type Output = Option<Lease>;
    fn query(leases: &Self, name: String) -> Result<Option<Lease>, BoxError> {
        Ok(leases.0.get(&name).cloned())
    }
    fn query_at(leases: &Self, name: String, now: LogTime) -> Result<Option<Lease>, BoxError> {
        Ok(Self::query(leases, name)?.filter(|lease| now.as_millis() < lease.expires_ms))
    }
    fn validate(command: &Command) -> Result<(), BoxError> {
        match command {
            // Each denial repeats the holder, so a long one would make small requests expensive.
            Command::Acquire { name, holder, .. } if 1024 < name.len() || 256 < holder.len() => {
                Err("a name may have 1024 bytes, and a holder 256".into())
            }
            Command::Acquire { .. } | Command::Release { .. } | Command::Expire => Ok(()),
        }
    }
}

async fn expire(leader: Leader<Service>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let _ = leader.write(Command::Expire).await; // The next round retries a failed write.
    }
}

fn main() -> ExitCode {
    openconsensus_service::main_with::<Service>(|node| node.leader_task(expire).leader_task(upgrade::switch))
}
