//! The commands of all contenders, in the shapes that applications give them.

use std::fmt;
use std::sync::Arc;

use openconsensus_versus::load::{Checksum, Payload};
use serde::{Deserialize, Serialize};

/// The encoded size of a [`Line`].
const LINE_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Shape {
    /// A byte string, as with `serde_bytes`.
    Opaque,
    /// A plain `Vec<u8>`, of which serde visits each byte.
    Vec,
    /// A struct with a list of structs.
    Struct,
}

/// Each variant is reference-counted, because openraft clones a command several times.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Opaque(Payload),
    Vec(Arc<Vec<u8>>),
    Struct(Arc<Order>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Order {
    id: u64,
    lines: Vec<Line>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Line {
    article: String,
    quantity: u32,
    price_cents: u64,
    discount: Option<u16>,
    is_gift: bool,
}

impl Command {
    /// A distinct command of about `size` bytes, which must be at least 8.
    pub(crate) fn random(shape: Shape, size: u64) -> Self {
        let id = fastrand::u64(..);
        let zeroes = std::iter::repeat_n(0, size as usize);
        match shape {
            Shape::Opaque => {
                let mut bytes: Arc<[u8]> = zeroes.collect();
                Arc::make_mut(&mut bytes)[..8].copy_from_slice(&id.to_le_bytes());
                Self::Opaque(Payload(bytes))
            }
            Shape::Vec => {
                let mut bytes: Vec<u8> = zeroes.collect();
                bytes[..8].copy_from_slice(&id.to_le_bytes());
                Self::Vec(bytes.into())
            }
            Shape::Struct => {
                let lines = (0..size as usize / LINE_BYTES).map(|_| Line::random()).collect();
                Self::Struct(Order { id, lines }.into())
            }
        }
    }

    pub(crate) fn size(&self) -> u64 {
        let size = match self {
            Self::Opaque(payload) => payload.0.len(),
            Self::Vec(bytes) => bytes.len(),
            Self::Struct(order) => order.lines.len() * LINE_BYTES,
        };
        size as u64
    }
}

impl Line {
    fn random() -> Self {
        Self {
            article: "stainless steel hex bolt".into(),
            quantity: fastrand::u32(1..100),
            price_cents: fastrand::u64(20_000..1_000_000),
            discount: Some(10),
            is_gift: false,
        }
    }
}

impl Checksum for Command {
    fn checksum(&self) -> u64 {
        match self {
            Self::Opaque(payload) => payload.checksum(),
            Self::Vec(bytes) => crc32fast::hash(bytes).into(),
            Self::Struct(order) => {
                order.lines.iter().map(|line| line.price_cents).fold(order.id, u64::wrapping_add)
            }
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.size())
    }
}
