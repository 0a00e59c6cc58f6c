//! Converts the messages of `extension.proto`, which travel inside a `ChangeRequest`.

use bytes::Bytes;
use openconsensus::{Body, CodecError, Compare, DigestStatus, StateDigest, TypeConfig};
use prost::Message as _;

use super::missing;
use crate::proto::{ChangeRequest, RaftMessage, change_request, raft_message};
use generated::compare_status::Kind;
use generated::extension::Body as Proto;
use generated::{CompareRequest, CompareStatus, CompareVerdict, Extension};

/// Private, so that the schema can grow.
#[allow(unreachable_pub, unused_qualifications, dead_code, clippy::all, clippy::use_self)]
mod generated {
    include!("../../../proto/openconsensus.extension.v1.rs");
}

pub(super) fn is_envelope(request: &ChangeRequest) -> bool {
    request.kind == i32::from(change_request::Kind::Unspecified)
}

pub(super) fn encode(message: &Compare) -> Result<ChangeRequest, CodecError> {
    let unknown = || CodecError(format!("the schema has no message for {message:?}"));
    let body = match *message {
        Compare::Request { number, index } => Proto::CompareRequest(CompareRequest { number, index }),
        Compare::Verdict { number, has_diverged } => {
            Proto::CompareVerdict(CompareVerdict { number, has_diverged, has_no_majority: false })
        }
        Compare::NoMajority { number } => {
            Proto::CompareVerdict(CompareVerdict { number, has_diverged: true, has_no_majority: true })
        }
        Compare::Status { number, schema, ref status } => {
            let (kind, digest, error) = match status {
                DigestStatus::Pending => (Kind::Pending, 0, ""),
                DigestStatus::Done(digest) => (Kind::Done, digest.bits(), ""),
                DigestStatus::Missed => (Kind::Missed, 0, ""),
                DigestStatus::Unsupported => (Kind::Unsupported, 0, ""),
                DigestStatus::Failed(error) => (Kind::Failed, 0, &**error),
                DigestStatus::Recorded => (Kind::Recorded, 0, ""),
                _ => return Err(unknown()),
            };
            let (digest_high, digest_low) = ((digest >> 64) as u64, digest as u64);
            let (kind, error) = (kind.into(), error.to_owned());
            Proto::CompareStatus(CompareStatus { number, schema, kind, digest_high, digest_low, error })
        }
        _ => return Err(unknown()),
    };
    Ok(envelope(body))
}

fn envelope(body: Proto) -> ChangeRequest {
    ChangeRequest { nodes: Extension { body: Some(body) }.encode_to_vec().into(), ..Default::default() }
}

impl RaftMessage {
    /// The message that carries a compressed request.
    pub(crate) fn of_compressed(frame: Bytes) -> Self {
        let body = raft_message::Body::ChangeRequest(envelope(Proto::CompressedRequest(frame)));
        Self { body: Some(body), ..Self::default() }
    }

    /// The compressed request that this message carries, if any.
    pub(crate) fn compressed(&self) -> Option<Bytes> {
        let Some(raft_message::Body::ChangeRequest(request)) = &self.body else { return None };
        let extension = is_envelope(request).then(|| Extension::decode(request.nodes.clone()))?.ok()?;
        if let Some(Proto::CompressedRequest(frame)) = extension.body { Some(frame) } else { None }
    }
}

pub(super) fn decode<C: TypeConfig>(envelope: ChangeRequest) -> Result<Body<C>, CodecError> {
    let body = Extension::decode(envelope.nodes).map_err(CodecError::new)?.body;
    let message = match body.ok_or_else(|| missing("the kind of a change, or a known extension"))? {
        Proto::CompareRequest(CompareRequest { number, index }) => Compare::Request { number, index },
        Proto::CompareVerdict(CompareVerdict { number, has_no_majority: true, .. }) => {
            Compare::NoMajority { number }
        }
        Proto::CompareVerdict(CompareVerdict { number, has_diverged, .. }) => {
            Compare::Verdict { number, has_diverged }
        }
        Proto::CompressedRequest(_) => {
            return Err(CodecError("a compressed request must be alone in an uncompressed batch".into()));
        }
        Proto::CompareStatus(message) => {
            let bits = u128::from(message.digest_high) << 64 | u128::from(message.digest_low);
            let status = match message.kind() {
                Kind::Unspecified => return Err(missing("the status of a digest")),
                Kind::Pending => DigestStatus::Pending,
                Kind::Done => DigestStatus::Done(StateDigest::from_bits(bits)),
                Kind::Missed => DigestStatus::Missed,
                Kind::Unsupported => DigestStatus::Unsupported,
                Kind::Failed => DigestStatus::Failed(message.error),
                Kind::Recorded => DigestStatus::Recorded,
            };
            Compare::Status { number: message.number, schema: message.schema, status }
        }
    };
    Ok(Body::Compare(Box::new(message)))
}
