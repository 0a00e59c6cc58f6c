pub type Codec = openconsensus::MessagePackCodec;

#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum Command {
    Open { owner: String },
    Transfer { from: i64, to: i64, cents: i64 },
}

#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum Response {
    Opened { account: i64 },
    Transferred,
    Rejected,
}
