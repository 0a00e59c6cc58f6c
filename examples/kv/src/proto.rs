//! The client protocol, generated from `proto/kv.proto`, and conversions to and from the store's types.

use std::time::Duration;

use openconsensus::Freshness;
use openconsensus_memstore::kv;

#[allow(missing_docs, unreachable_pub, unused_qualifications, clippy::all)]
mod generated {
    include!("../proto/kv.v1.rs");
}

mod codec;

pub(crate) use codec::LimitedCodec;
pub use codec::OPERATIONS_MAX;
pub use generated::*;
pub use openconsensus_service::proto::{
    BeginSessionRequest, Consistency, Failure, Fallible as Answer, Session, failure,
};

/// The schema as an encoded `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("../proto/kv.v1.binpb");

openconsensus_service::fallible!(ApplyResponse, GetResponse, ScanPage, WatchAnswer, ChecksumResponse);

/// A message lacks a required field. A different or newer program may have sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the message has no {0} that this version knows")]
pub struct Incomplete(pub &'static str);

impl From<Freshness> for get_request::Freshness {
    fn from(freshness: Freshness) -> Self {
        match freshness {
            Freshness::Latest => Self::Consistency(Consistency::Linearizable.into()),
            Freshness::LatestByLease => Self::Consistency(Consistency::Lease.into()),
            Freshness::Within(age) => Self::WithinMs(age.as_millis().try_into().unwrap_or(u64::MAX)),
            Freshness::Entry(index) => Self::Entry(index),
            Freshness::Local => Self::Consistency(Consistency::Local.into()),
        }
    }
}

impl From<get_request::Freshness> for Freshness {
    fn from(freshness: get_request::Freshness) -> Self {
        match freshness {
            // An unknown consistency level falls back to the strongest.
            get_request::Freshness::Consistency(number) => {
                Consistency::try_from(number).unwrap_or_default().into()
            }
            get_request::Freshness::WithinMs(age) => Self::Within(Duration::from_millis(age)),
            get_request::Freshness::Entry(index) => Self::Entry(index),
        }
    }
}

impl From<kv::Command> for Command {
    fn from(command: kv::Command) -> Self {
        let command = match command {
            kv::Command::Put { key, value } => command::Command::Put(Put { key, value }),
            kv::Command::Delete { key } => command::Command::Delete(Delete { key }),
            kv::Command::CompareAndSet { key, expected, value } => {
                command::Command::CompareAndSet(CompareAndSet { key, expected, value })
            }
            kv::Command::Batch(commands) => {
                command::Command::Batch(Batch { commands: commands.into_iter().map(Self::from).collect() })
            }
        };
        Self { command: Some(command) }
    }
}

impl TryFrom<Command> for kv::Command {
    type Error = Incomplete;

    fn try_from(command: Command) -> Result<Self, Incomplete> {
        Ok(match command.command.ok_or(Incomplete("command"))? {
            command::Command::Put(Put { key, value }) => Self::Put { key, value },
            command::Command::Delete(Delete { key }) => Self::Delete { key },
            command::Command::CompareAndSet(CompareAndSet { key, expected, value }) => {
                Self::CompareAndSet { key, expected, value }
            }
            command::Command::Batch(Batch { commands }) => {
                Self::Batch(commands.into_iter().map(Self::try_from).collect::<Result<_, _>>()?)
            }
        })
    }
}

impl From<kv::Response> for CommandResponse {
    fn from(response: kv::Response) -> Self {
        let response = match response {
            kv::Response::Previous(value) => command_response::Response::Previous(Previous { value }),
            kv::Response::Compared { set, actual } => {
                command_response::Response::Compared(Compared { set, actual })
            }
            kv::Response::Batch(count) => command_response::Response::Batch(count),
            kv::Response::Long { set, bytes } => {
                command_response::Response::LongValue(LongValue { set, bytes })
            }
        };
        Self { response: Some(response) }
    }
}

impl TryFrom<CommandResponse> for kv::Response {
    type Error = Incomplete;

    fn try_from(response: CommandResponse) -> Result<Self, Incomplete> {
        Ok(match response.response.ok_or(Incomplete("response"))? {
            command_response::Response::Previous(Previous { value }) => Self::Previous(value),
            command_response::Response::Compared(Compared { set, actual }) => Self::Compared { set, actual },
            command_response::Response::Batch(count) => Self::Batch(count),
            command_response::Response::LongValue(LongValue { set, bytes }) => Self::Long { set, bytes },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_round_trip() {
        let put = kv::Command::Put { key: "k".into(), value: vec![0, 255] };
        let delete = kv::Command::Delete { key: String::new() };
        let set = kv::Command::CompareAndSet { key: "k".into(), expected: None, value: Some(vec![]) };
        let unset = kv::Command::CompareAndSet { key: "k".into(), expected: Some(vec![1]), value: None };
        let batch = kv::Command::Batch(vec![put.clone(), delete.clone()]);
        for command in [put, delete, set, unset, batch] {
            let bytes = prost::Message::encode_to_vec(&Command::from(command.clone()));
            let decoded: Command = prost::Message::decode(bytes.as_slice()).unwrap();
            assert_eq!(kv::Command::try_from(decoded), Ok(command));
        }
    }

    #[test]
    fn responses_round_trip() {
        let responses = [
            kv::Response::Previous(None),
            kv::Response::Previous(Some(vec![])),
            kv::Response::Compared { set: false, actual: Some(vec![7]) },
            kv::Response::Compared { set: true, actual: None },
            kv::Response::Batch(3),
            kv::Response::Long { set: false, bytes: 5000 },
        ];
        for response in responses {
            let bytes = prost::Message::encode_to_vec(&CommandResponse::from(response.clone()));
            let decoded: CommandResponse = prost::Message::decode(bytes.as_slice()).unwrap();
            assert_eq!(kv::Response::try_from(decoded), Ok(response));
        }
    }

    #[test]
    fn freshness_round_trips() {
        let within = Freshness::Within(Duration::from_millis(1500));
        for freshness in
            [Freshness::Latest, Freshness::LatestByLease, within, Freshness::Entry(70), Freshness::Local]
        {
            let request =
                GetRequest { key: "k".into(), freshness: Some(freshness.into()), ..Default::default() };
            let bytes = prost::Message::encode_to_vec(&request);
            let decoded: GetRequest = prost::Message::decode(bytes.as_slice()).unwrap();
            assert_eq!(decoded.freshness.map(Freshness::from), Some(freshness));
        }
    }

    #[test]
    fn unknown_command_is_rejected() {
        assert_eq!(kv::Command::try_from(Command { command: None }), Err(Incomplete("command")));
    }
}
