//! The signals with which a leader compares its links with those of its followers.

use std::time::Duration;

use crate::error::{ChangeMembershipError, JoinError};
use crate::message::Body;
use crate::types::TypeConfig;

use super::SPEED_REQUEST;

const PONG: u64 = SPEED_REQUEST - 1;
const REQUEST: u64 = SPEED_REQUEST - 2;
const RESPONSE: u64 = SPEED_REQUEST - 3;
/// A ping's id fills the other bits.
const PING: u64 = u64::MAX << u16::BITS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkSignal {
    /// It is a bulk message with this much padding, and waits for the entries before it.
    Ping { id: u16, bytes: u64 },
    /// The response to a ping.
    Pong { id: u16 },
    /// The leader asks a follower to time a ping.
    Request { bytes: u64 },
    /// A quorum has responded to that ping in this time.
    Response { time: Duration },
}

impl LinkSignal {
    pub(super) fn of<C: TypeConfig>(body: &Body<C>) -> Option<Self> {
        Some(match *body {
            Body::ChangeResponse { number, .. } => {
                Self::Ping { id: number as u16, bytes: body.ping_bytes()? }
            }
            Body::ReadResponse { read: PONG, index } => Self::Pong { id: index as u16 },
            Body::ReadResponse { read: REQUEST, index } => Self::Request { bytes: index },
            Body::ReadResponse { read: RESPONSE, index } => {
                Self::Response { time: Duration::from_micros(index) }
            }
            _ => return None,
        })
    }

    pub(crate) fn body<C: TypeConfig>(self) -> Body<C> {
        match self {
            Self::Ping { id, bytes } => {
                let error = ChangeMembershipError::Join(JoinError::Silent {
                    nodes: [].into(),
                    reason: Some(padding(bytes)),
                });
                Body::ChangeResponse { number: PING | u64::from(id), answer: Err(error.into()) }
            }
            Self::Pong { id } => Body::ReadResponse { read: PONG, index: id.into() },
            Self::Request { bytes } => Body::ReadResponse { read: REQUEST, index: bytes },
            Self::Response { time } => Body::ReadResponse { read: RESPONSE, index: time.as_micros() as u64 },
        }
    }
}

/// Pseudo-random text with six bits in each byte, so that a transport's compression saves little.
fn padding(bytes: u64) -> String {
    let states = std::iter::successors(Some(1_u64), |state| Some(state.wrapping_mul(0x9E37_79B9_7F4A_7C15)));
    states.take(bytes as usize).map(|state| char::from(b'0' + (state >> 58) as u8)).collect()
}

impl<C: TypeConfig> Body<C> {
    /// The size of its padding, if it is a ping.
    #[cold]
    pub(crate) fn ping_bytes(&self) -> Option<u64> {
        let Self::ChangeResponse { number: PING.., answer: Err(error) } = self else { return None };
        let ChangeMembershipError::Join(JoinError::Silent { reason, .. }) = &**error else { return None };
        Some(reason.as_ref()?.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::Message;
    use crate::testing::U64;

    #[test]
    fn each_signal_has_a_stable_form_and_only_a_ping_is_bulk() {
        let error =
            ChangeMembershipError::Join(JoinError::Silent { nodes: [].into(), reason: Some("0W".into()) });
        let read = |offset, index| Body::<U64>::ReadResponse { read: u64::MAX - offset, index };
        for (signal, body, padding) in [
            (
                LinkSignal::Ping { id: 5, bytes: 2 },
                Body::ChangeResponse { number: 0xFFFF_FFFF_FFFF_0005, answer: Err(error.into()) },
                2,
            ),
            (LinkSignal::Pong { id: 5 }, read(2, 5), 0),
            (LinkSignal::Request { bytes: 7 }, read(3, 7), 0),
            (LinkSignal::Response { time: Duration::from_millis(1) }, read(4, 1000), 0),
        ] {
            assert_eq!(LinkSignal::of(&body), Some(signal));
            assert_eq!(format!("{:?}", signal.body::<U64>()), format!("{body:?}"));
            let message = Message::new(1, body);
            assert_eq!((message.is_bulk(), message.size_bytes()), (0 < padding, 64 + padding));
        }
    }
}
