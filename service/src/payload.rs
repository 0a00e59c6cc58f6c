//! Encodes and decodes the payloads of the data protocol.

mod json;
mod size;
mod transcode;

use openconsensus::{MessagePackCodec, MessagePackOptions, UnknownFields};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::size::LeastBytes;
use crate::proto::Failure;
use crate::proto::data::{Command, Encoding, Payload};
use crate::proto::failure::Kind;

impl Payload {
    /// Encodes `value`. A failure becomes the payload's `error`.
    pub(crate) fn of<T: Serialize>(value: &T, encoding: Encoding) -> Self {
        let mut data = Vec::new();
        let supplement = catch_panic(|| match encoding {
            Encoding::Json => serde_json::to_writer(&mut data, value)
                .map(|()| Vec::new())
                .map_err(|error| error.to_string()),
            Encoding::MessagePack => {
                MessagePackOptions::default().encode_exact(value, &mut data).map_err(|error| error.0)
            }
        });
        match supplement {
            Ok(supplement) => Self { data: data.into(), supplement: supplement.into(), error: None },
            Err(error) => Self { error: Some(error), ..Self::default() },
        }
    }

    /// The encoded value, or why there is none.
    pub(crate) fn bytes(&self) -> Result<&[u8], String> {
        self.error.clone().map_or(Ok(&self.data), Err)
    }

    /// Decodes a command or query. It fails if the type would drop a field.
    pub(crate) fn parse<T: Serialize + DeserializeOwned>(&self, encoding: Encoding) -> Result<T, String> {
        let bytes = self.bytes()?;
        catch_panic(|| match encoding {
            Encoding::Json => json::decode(bytes),
            Encoding::MessagePack => {
                request_options().decode_exact(bytes, &self.supplement).map_err(|error| error.0)
            }
        })
    }

    /// Checks JSON before it is sent. Beyond the default command limit, it checks only the syntax: the node
    /// knows its own limit.
    #[cfg(feature = "cli")]
    pub(crate) fn check_json<T: Serialize + DeserializeOwned>(&self) -> Result<(), String> {
        if crate::settings::ConfigArgs::default().config().command_bytes_max
            < json::least_bytes(self.bytes()?)?
        {
            return Ok(());
        }
        self.parse::<T>(Encoding::Json).map(drop)
    }

    /// Decodes a MessagePack response or output. It ignores unknown fields, so that a client works with newer
    /// nodes.
    pub(crate) fn parse_result<T: Serialize + DeserializeOwned>(&self) -> Result<T, String> {
        let mut options = MessagePackOptions::default();
        options.unknown_fields = UnknownFields::Ignore;

        options.decode_exact(self.bytes()?, &self.supplement).map_err(|error| error.0)
    }
}

/// A client may repeat an item of a set. The log stores the decoded command, so no replica sees the
/// duplicate.
fn request_options() -> MessagePackOptions {
    let mut options = MessagePackOptions::default();
    options.drops_duplicates = true;
    options
}

/// Rejects a command that exceeds `limit` even at its most compact, before decoding takes many times its size
/// in memory.
pub(crate) fn check_sizes(commands: &[Command], encoding: Encoding, limit: u64) -> Result<(), Failure> {
    let failure = |kind: Kind, text| Failure { kind: kind.into(), text, ..Failure::default() };
    let payloads = commands.iter().filter_map(|command| command.payload.as_ref());
    for Payload { data, .. } in payloads.filter(|payload| limit < payload.data.len() as u64) {
        let bytes = match encoding {
            Encoding::Json => json::least_bytes(data),
            Encoding::MessagePack => {
                MessagePackCodec::decode(data).map(|LeastBytes(bytes)| bytes).map_err(|error| error.0)
            }
        };
        let bytes = bytes.map_err(|error| failure(Kind::Refused, format!("invalid command: {error}")))?;
        if limit < bytes {
            let text =
                format!("the command has at least {bytes} bytes, the limit command_bytes_max is {limit}");
            return Err(failure(Kind::TooLarge, text));
        }
    }
    Ok(())
}

/// Runs application code, and returns its panic as an error.
pub(crate) fn catch_panic<T>(run: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    openconsensus_store_state::catch_panic(run)?
}
