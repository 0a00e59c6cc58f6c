//! Pins every byte that is logged, stored or sent.
//!
//! The files in `tests/golden` never change. To change an encoding or the effect of a command, raise
//! [`FORMAT_NOW`], add the files of the new format (a failing test prints their content), and keep reading
//! the old ones.

use std::fmt::{Debug, Write as _};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::store::FORMAT_NOW;
use crate::versions::{decode, encode};

mod messages;
mod replay;

/// Lines of a name and hexadecimal bytes.
#[derive(Default)]
struct Golden(String);

impl Golden {
    fn bytes(&mut self, name: &str, bytes: &[u8]) {
        write!(self.0, "{name} 0x").unwrap();
        bytes.iter().for_each(|byte| write!(self.0, "{byte:02x}").unwrap());
        self.0.push('\n');
    }

    /// Records the variants of an enum in order, and fails if one has no sample.
    fn variants<T: Debug + Serialize + DeserializeOwned>(&mut self, name: &str, samples: &[T]) {
        for (tag, sample) in samples.iter().enumerate() {
            let (bytes, debug) = (encode(sample).unwrap(), format!("{sample:?}"));
            assert_eq!(usize::from(bytes[0]), tag, "{name}::{debug} has moved");
            assert_eq!(format!("{:?}", decode::<T>(&bytes).unwrap()), debug);
            self.bytes(&format!("{name}::{}", debug.split([' ', '(']).next().unwrap()), &bytes);
        }
        let next = postcard::from_bytes::<T>(&[samples.len() as u8]);
        assert!(
            matches!(next, Err(postcard::DeserializerError::Custom(_))),
            "{name} has a variant without a sample"
        );
    }

    fn assert_matches(&self, name: &str) {
        let path = |format: u64| format!("{}/tests/golden/{name}-{format}.txt", env!("CARGO_MANIFEST_DIR"));
        // Format 3 only adds lines, and its log has one more region.
        for line in std::fs::read_to_string(path(2)).unwrap().lines() {
            let is_kept = self.0.lines().any(|actual| actual == line);
            assert!(
                is_kept
                    || ["single \"format\"", "single \"next space\""].iter().any(|row| line.starts_with(row)),
                "format 2 has lost {line}"
            );
        }
        let file = path(FORMAT_NOW);
        let golden = std::fs::read_to_string(&file).unwrap_or_default();
        let difference = golden.lines().zip(self.0.lines()).find(|(golden, actual)| golden != actual);
        assert!(
            golden.lines().eq(self.0.lines()),
            "{file} differs at {difference:?}. A new format needs a new number and new files:\n{}",
            self.0
        );
    }
}
