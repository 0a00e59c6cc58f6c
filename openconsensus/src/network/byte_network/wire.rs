//! The requests and responses of a `ByteNetwork`, in the byte form.
//!
//! The order of the fields and the numbers of the variants are the format. What the application's codec
//! encodes stays opaque here, so that a peer with another codec can be told so.

use std::io;

use bytes::Bytes;

use crate::codec::form::{
    Kind, Undecodable, put_bytes, put_varint, take_bytes, take_flag, take_u64, take_varint,
};
use crate::network::request_network::lanes::Position;
use crate::types::CodecError;

/// An upper bound on what a request with a piece adds to its header and the piece's data.
pub(super) const PIECE_OVERHEAD_BYTES: usize = 64;

/// The header of the byte form, and the number of a variant.
const EMPTY_REQUEST_BYTES: usize = 7;

/// The size of an upload's first chunk. It grows while calls are quick, so that none times out on a thin
/// link.
pub(super) const FIRST_CHUNK_BYTES: usize = 16 << 10;

/// The sender and the intended peer. Every request has one, as do replies, because there is no connection to
/// make a handshake on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// This and the next two are text. They are parsed only if they differ from the receiver's.
    pub(super) cluster: Bytes,
    pub(super) codec: Bytes,
    pub(super) schema: Bytes,
    pub(super) from: Bytes,
    /// The caller's address. Empty in a response.
    pub(super) node: Bytes,
    pub(super) to: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Schema,
    /// A piece of an encoded batch of messages.
    Messages(Position, Piece),
    /// Begins the upload with this random id, given the encoded `InstallSnapshot`.
    Begin(u128, Bytes),
    /// Continues an upload. An empty piece that is not the last only asks for its state.
    Chunk(u128, Piece),
    Abort(u128),
}

/// A part of a batch or of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) offset: u64,
    pub(super) is_last: bool,
    pub(super) data: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Response {
    /// The request is handled, and more may follow.
    Ready,
    /// The upload takes no data now. Ask again.
    Busy,
    /// The schema as text, or the encoded `InstallSnapshotResponse`.
    Done(Bytes),
    /// The nodes are misconfigured.
    Refused(String),
    Failed(String),
    /// The piece is stored, and the others of its batch may come in any order, except for the last.
    Stored,
    /// The batch is delivered, and these encoded messages are for the caller.
    Replies(Box<Header>, Bytes),
    /// The upload takes chunks that begin before this offset, in any order, except for the last.
    Window(u64),
}

impl Request {
    pub(super) fn encode(&self, header: &Header) -> Vec<u8> {
        encode(Kind::Request, &|out| {
            header.put(out);
            match self {
                Self::Schema => put_varint(0, out),
                Self::Messages(Position { lane, number, preceding }, piece) => {
                    put_numbers(&[1, *lane, *number, *preceding].map(u128::from), out);
                    piece.put(out);
                }
                Self::Begin(id, snapshot) => {
                    put_numbers(&[2, *id], out);
                    put_bytes(&[snapshot], out);
                }
                Self::Chunk(id, piece) => {
                    put_numbers(&[3, *id], out);
                    piece.put(out);
                }
                Self::Abort(id) => put_numbers(&[4, *id], out),
            }
        })
    }

    /// Encodes [`Request::Messages`] with a whole batch, which `put` appends in place. That saves a copy of
    /// all entries. Also returns the size of the batch, which ends the request.
    pub(super) fn encode_batch(
        header: &Header,
        Position { lane, number, preceding }: Position,
        estimated_bytes: usize,
        put: impl FnOnce(&mut Vec<u8>) -> Result<(), CodecError>,
    ) -> Result<(Vec<u8>, usize), CodecError> {
        let mut request = Vec::with_capacity(header.overhead_bytes() + estimated_bytes);
        let mut batch_bytes = 0;
        Kind::Request.append_around(&mut request, |out| {
            header.put(out);
            // The last piece, at offset 0.
            put_numbers(&[1, lane, number, preceding, 0, 1].map(u128::from), out);
            let length_at = out.len();
            put_varint(estimated_bytes as u128, out);
            let start = out.len();
            Kind::Messages.append(out, put)?;
            batch_bytes = out.len() - start;
            // The batch moves only if its length takes more or fewer bytes than the estimate.
            let mut length = Vec::new();
            put_varint(batch_bytes as u128, &mut length);
            out.splice(length_at..start, length);
            Ok(batch_bytes)
        })?;
        Ok((request, batch_bytes))
    }

    pub(super) fn decode(bytes: Bytes) -> Result<(Header, Self), Undecodable> {
        Kind::Request.decode(bytes, |bytes| {
            let header = Header::take(bytes)?;
            let request = match take_varint(bytes)? {
                0 => Self::Schema,
                1 => Self::Messages(
                    Position {
                        lane: take_u64(bytes)?,
                        number: take_u64(bytes)?,
                        preceding: take_u64(bytes)?,
                    },
                    Piece::take(bytes)?,
                ),
                2 => Self::Begin(take_varint(bytes)?, take_bytes(bytes)?),
                3 => Self::Chunk(take_varint(bytes)?, Piece::take(bytes)?),
                4 => Self::Abort(take_varint(bytes)?),
                number => return Err(CodecError(format!("a request has no variant {number}"))),
            };
            Ok((header, request))
        })
    }
}

impl Response {
    pub(super) fn encode(&self) -> Vec<u8> {
        let (number, content): (_, &[u8]) = match self {
            Self::Ready => (0, &[]),
            Self::Busy => (1, &[]),
            Self::Done(result) => (2, result),
            Self::Refused(reason) => (3, reason.as_bytes()),
            Self::Failed(reason) => (4, reason.as_bytes()),
            Self::Stored => (5, &[]),
            Self::Replies(_, messages) => (6, messages),
            Self::Window(_) => (7, &[]),
        };
        encode(Kind::Response, &|out| {
            put_varint(number, out);
            match self {
                Self::Replies(header, _) => header.put(out),
                Self::Window(end) => return put_varint((*end).into(), out),
                _ => {}
            }
            put_bytes(&[content], out);
        })
    }

    pub(super) fn decode(bytes: Bytes) -> io::Result<Self> {
        Ok(Kind::Response.decode(bytes, |bytes| match take_varint(bytes)? {
            0 => take_bytes(bytes).map(|_| Self::Ready),
            1 => take_bytes(bytes).map(|_| Self::Busy),
            2 => take_bytes(bytes).map(Self::Done),
            3 => take_text(bytes).map(Self::Refused),
            4 => take_text(bytes).map(Self::Failed),
            5 => take_bytes(bytes).map(|_| Self::Stored),
            6 => Ok(Self::Replies(Header::take(bytes)?.into(), take_bytes(bytes)?)),
            7 => take_u64(bytes).map(Self::Window),
            number => Err(CodecError(format!("a response has no variant {number}"))),
        })?)
    }
}

impl Header {
    /// An upper bound on what a request with a piece adds to the piece's data.
    pub(super) fn overhead_bytes(&self) -> usize {
        // The length before a field takes at most `1 + length / 128` bytes.
        let fields: usize = self.fields().iter().map(|field| 1 + field.len() / 128 + field.len()).sum();
        EMPTY_REQUEST_BYTES + fields + PIECE_OVERHEAD_BYTES
    }

    fn fields(&self) -> [&Bytes; 6] {
        let Self { cluster, codec, schema, from, node, to } = self;
        [cluster, codec, schema, from, node, to]
    }

    fn put(&self, out: &mut Vec<u8>) {
        self.fields().iter().for_each(|field| put_bytes(&[field], out));
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        Ok(Self {
            cluster: take_bytes(bytes)?,
            codec: take_bytes(bytes)?,
            schema: take_bytes(bytes)?,
            from: take_bytes(bytes)?,
            node: take_bytes(bytes)?,
            to: take_bytes(bytes)?,
        })
    }
}

impl Piece {
    /// Whether a chunk may be in flight beside others. The handlers of the last chunk and of an empty one
    /// wait for the install, and only they report its result.
    pub(super) fn is_concurrent(&self) -> bool {
        !self.is_last && !self.data.is_empty()
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_numbers(&[self.offset.into(), self.is_last.into()], out);
        put_bytes(&[&self.data], out);
    }

    fn take(bytes: &mut Bytes) -> Result<Self, CodecError> {
        Ok(Self { offset: take_u64(bytes)?, is_last: take_flag(bytes)?, data: take_bytes(bytes)? })
    }
}

fn encode(kind: Kind, put: &dyn Fn(&mut Vec<u8>)) -> Vec<u8> {
    let encoded = kind.encode(|out| {
        put(out);
        Ok(())
    });
    encoded.expect("only the application's codec can fail")
}

fn put_numbers(numbers: &[u128], out: &mut Vec<u8>) {
    numbers.iter().for_each(|number| put_varint(*number, out));
}

fn take_text(bytes: &mut Bytes) -> Result<String, CodecError> {
    String::from_utf8(take_bytes(bytes)?.to_vec()).map_err(CodecError::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_in_place_has_the_bytes_of_one_piece_whatever_the_estimate() {
        let [cluster, codec, schema, from, node, to] = ["a", "b", "c", "d", "e", "f"].map(Bytes::from);
        let header = Header { cluster, codec, schema, from, node, to };
        let position = Position { lane: 300, number: 1 << 48, preceding: 2 };
        let sizes = [0, 121, 122, 16_377, 16_378, 20_000];
        for (size, estimate) in sizes.into_iter().flat_map(|size| sizes.map(|estimate| (size, estimate))) {
            let put = |out: &mut Vec<u8>| {
                out.extend((0..size).map(|byte| byte as u8));
                Ok(())
            };
            let data = Bytes::from(Kind::Messages.encode(put).unwrap());
            let (request, batch_bytes) = Request::encode_batch(&header, position, estimate, put).unwrap();
            assert_eq!(request[request.len() - batch_bytes..], data);
            let piece = Piece { offset: 0, is_last: true, data };
            assert_eq!(request, Request::Messages(position, piece).encode(&header));
        }
    }

    /// The receiver of a whole batch checks only the request's checksum.
    #[test]
    fn any_flipped_bit_of_a_request_is_rejected() {
        let [cluster, codec, schema, from, node, to] = ["a", "b", "c", "d", "e", "f"].map(Bytes::from);
        let header = Header { cluster, codec, schema, from, node, to };
        let position = Position { lane: 1, number: 1 << 48, preceding: 0 };
        for size in [0, 100, 16_378] {
            let put = |out: &mut Vec<u8>| {
                out.extend((0..size).map(|byte| (byte * 31) as u8));
                Ok(())
            };
            let (request, _) = Request::encode_batch(&header, position, size, put).unwrap();
            assert!(Request::decode(request.clone().into()).is_ok());
            for bit in 0..8 * request.len() {
                let mut corrupt = request.clone();
                corrupt[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(
                    io::Error::from(Request::decode(corrupt.into()).unwrap_err()).kind(),
                    io::ErrorKind::InvalidData,
                    "bit {bit}"
                );
            }
        }
    }
}
