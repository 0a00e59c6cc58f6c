use openconsensus::{Raft, Schema, TypeConfig, WriteError};

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
enum Command {
    Put {
        key: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ttl_ms: Option<u64>, // version 2 added this field
    },
    Clear, // and this variant
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Cache;

impl TypeConfig for Cache {
    type Command = Command;
    type Response = ();
    type NodeId = u64;
    type Node = String;

    const SCHEMA: Schema = Schema::new("cache", 1..=2);

    fn command_version(command: &Command) -> u32 {
        match command {
            Command::Put { ttl_ms: None, .. } => 1,
            Command::Put { ttl_ms: Some(_), .. } | Command::Clear => 2,
        }
    }

    fn command_bytes(command: &Command) -> u64 {
        48 + if let Command::Put { key, .. } = command { key.len() as u64 } else { 0 }
    }
}

async fn put(raft: &Raft<Cache>, key: String) -> Result<(), WriteError<Cache>> {
    let ttl_ms = (raft.schema_version().await? >= 2).then_some(60_000);
    raft.write(Command::Put { key, ttl_ms }).await
}
