//! Converts the Multi-Raft parts of messages: the route between replicas, quiescence and host heartbeats.

use bytes::Bytes;
use openconsensus::{Between, CodecError, EntryCodec, LogId, Rest, TypeConfig};

use super::{encode_node, missing};
use crate::proto;

/// Encodes the sending and receiving replica. Both are empty on a network that connects single nodes instead of hosts.
pub(super) fn encode_route<C: TypeConfig, K: EntryCodec<C>>(
    between: Option<Between<C>>,
) -> Result<(Bytes, Bytes), CodecError> {
    let Some(Between { from, to }) = between else { return Ok(Default::default()) };
    Ok((encode_node::<C, K>(&from)?, encode_node::<C, K>(&to)?))
}

pub(super) fn decode_route<C: TypeConfig, K: EntryCodec<C>>(
    from: Bytes,
    to: Bytes,
) -> Result<Option<Between<C>>, CodecError> {
    if from.is_empty() && to.is_empty() {
        return Ok(None);
    }
    Ok(Some(Between { from: K::decode_node_id(from)?, to: K::decode_node_id(to)? }))
}

pub(super) fn encode_quiesce(rest: Rest) -> proto::Rest {
    use proto::rest::{Begun, Offered, Over, What};
    let what = match rest {
        Rest::Offered { round, last } => {
            What::Offered(Offered { round, last_term: last.term, last_index: last.index })
        }
        Rest::Begun { round, last } => {
            What::Begun(Begun { round, last_term: last.term, last_index: last.index })
        }
        Rest::Over => What::Over(Over {}),
        Rest::Beat { process } => What::Beat(process),
    };
    proto::Rest { what: Some(what) }
}

pub(super) fn decode_quiesce(rest: proto::Rest) -> Result<Rest, CodecError> {
    use proto::rest::{Begun, Offered, Over, What};
    Ok(match rest.what.ok_or_else(|| missing("the kind of a quiescence message"))? {
        What::Offered(Offered { round, last_term, last_index }) => {
            Rest::Offered { round, last: LogId::new(last_term, last_index) }
        }
        What::Begun(Begun { round, last_term, last_index }) => {
            Rest::Begun { round, last: LogId::new(last_term, last_index) }
        }
        What::Over(Over {}) => Rest::Over,
        What::Beat(process) => Rest::Beat { process },
    })
}
