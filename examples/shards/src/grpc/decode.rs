//! Decodes a request in bounded memory.
//!
//! A list of empty writes decodes to 24 times its size. So the *structure* of a request has a limit: all
//! bytes but the contents of keys, values and strings. Each item of each list has at least one such byte.
//! Logged commands are decoded without this limit.

use openconsensus::unstable::explain_postcard;
use postcard::de_flavors::{Flavor, Slice};
use postcard::{Deserializer, UnexpectedEnd};
use serde::de::DeserializeOwned;
use tonic::Status;

use crate::limits::invalid;
use crate::protocol::Failure;

/// Over twice the structure of the largest part of a batch.
pub(super) const STRUCTURE_BYTES_MAX: usize = 256 << 10;

/// Enough for the report of a host that leads 20,000 regions.
pub(super) const CONTROL_STRUCTURE_BYTES_MAX: usize = 2 << 20;

/// The outer error is for bytes that are no request, and the inner one for a request over the limit.
pub(super) fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    structure_bytes_max: usize,
) -> Result<Result<T, Failure>, Status> {
    let mut allowed = Some(structure_bytes_max);
    let input = Metered { input: Slice::new(bytes), allowed: &mut allowed };
    let decoded = T::deserialize(&mut Deserializer::from_flavor(input));
    match decoded {
        Ok(request) => Ok(Ok(request)),
        Err(_) if allowed.is_none() => Ok(Err(invalid(format_args!(
            "it has too many items: their lengths and numbers may take {structure_bytes_max} bytes"
        )))),
        Err(error) => {
            Err(Status::invalid_argument(format!("cannot decode the request: {}", explain_postcard(error))))
        }
    }
}

/// Postcard reads structure byte by byte, and contents as slices.
struct Metered<'a> {
    input: Slice<'a>,
    /// The bytes of structure that may still be read. `None` once there were too many.
    allowed: &'a mut Option<usize>,
}

impl<'a> Flavor<'a> for Metered<'a> {
    type Remainder = &'a [u8];
    type PopError = UnexpectedEnd;
    type FinalizeError = !;

    fn pop(&mut self) -> Result<u8, UnexpectedEnd> {
        *self.allowed = self.allowed.and_then(|bytes| bytes.checked_sub(1));
        if self.allowed.is_none() {
            self.input = Slice::new(&[]);
        }
        self.input.pop()
    }

    fn size_hint(&self) -> Option<usize> {
        self.input.size_hint()
    }

    fn try_take_n(&mut self, count: usize) -> Result<&'a [u8], UnexpectedEnd> {
        self.input.try_take_n(count)
    }

    fn finalize(self) -> Result<&'a [u8], !> {
        self.input.finalize()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;
    use crate::limits::{PAGE_BYTES, PAIR_BYTES_MAX};
    use crate::protocol::Request;
    use crate::transaction::Write;

    fn is_accepted(request: &Request) -> bool {
        decode::<Request>(&postcard::to_vec(request).unwrap(), STRUCTURE_BYTES_MAX).unwrap().is_ok()
    }

    #[test]
    fn the_largest_requests_of_a_client_pass_and_longer_lists_do_not() {
        let (long, change) = (|| vec![1; PAIR_BYTES_MAX], |command| Request::Change { region: 1, command });
        let write = Write { key: Vec::new(), value: Some(Vec::new()) };
        let lock = |count| Command::Lock { start: 2, primary: long(), writes: vec![write.clone(); count] };
        for request in [
            change(lock(PAGE_BYTES / write.bytes())),
            change(Command::Commit { start: 2, commit: 4, keys: vec![long()] }),
            change(Command::GiveUp { start: 2, keys: vec![long()] }),
            change(Command::LookAt { start: 2, primary: long() }),
            Request::Get { region: 1, key: long(), at: 2 },
            Request::Scan { region: 1, from: long(), to: long(), at: 2, limit: 1 },
            Request::Locate(long()),
        ] {
            assert!(is_accepted(&request));
        }
        assert!(!is_accepted(&change(lock(STRUCTURE_BYTES_MAX / 3))));
        let keys = vec![Vec::new(); STRUCTURE_BYTES_MAX];
        assert!(!is_accepted(&change(Command::GiveUp { start: 2, keys })));
    }
}
