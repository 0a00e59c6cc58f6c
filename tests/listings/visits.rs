//! A node whose state is in fjall. It counts the visits of each page.

use openconsensus::{ApplyBatch, Config, Raft, TokioRuntime, TypeConfig};
use openconsensus_fjall::{Application, BoxError, Identity, KEY_BYTES_MAX, Table, Transaction};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Visits;

impl TypeConfig for Visits {
    /// The page that was visited.
    type Command = String;
    /// Its visits so far, or `None` if its name is too long.
    type Response = Option<u64>;
    type NodeId = u64;
    type Node = String;

    fn command_bytes(page: &String) -> u64 {
        page.len() as u64
    }
}

const COUNTS: Table = Table::new("counts");

impl Application<Visits> for Visits {
    fn tables(&self) -> Vec<Table> {
        vec![COUNTS]
    }

    fn apply(
        &self,
        transaction: &mut Transaction<'_>,
        batch: &ApplyBatch<Visits>,
    ) -> Result<Vec<Option<u64>>, BoxError> {
        let mut responses = Vec::new();
        for (_, page) in batch.commands() {
            // An error would stop every replica, so an invalid command gets a response.
            if KEY_BYTES_MAX < page.len() {
                responses.push(None);
                continue;
            }
            // Reads see the earlier writes of this batch.
            let count = match transaction.get(COUNTS, page)? {
                Some(bytes) => u64::from_be_bytes(bytes[..].try_into()?) + 1,
                None => 1,
            };
            transaction.insert(COUNTS, page, count.to_be_bytes())?;
            responses.push(Some(count));
        }
        Ok(responses)
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let dir = tempfile::tempdir()?;
    let network = openconsensus_tests::MemNetwork::new(1).node(1);
    let (log, state) = openconsensus_fjall::open(&dir, &Identity::new("visits", 1), Visits)?;
    let reader = state.reader();
    let raft = Raft::start(1, Config::default(), TokioRuntime, network, log, state).await?;
    raft.skip_start_wait();
    raft.initialize([(1, "node-1:7000".to_owned())].into()).await?;

    let session = raft.session();
    session.write(&"/docs/install".to_owned()).await?;
    assert_eq!(session.write(&"/docs/install".to_owned()).await?, Some(2));

    raft.read().await?;
    assert_eq!(reader.view()?.prefix(COUNTS, "/docs/")?.count(), 1);
    raft.shutdown().await;
    Ok(())
}
