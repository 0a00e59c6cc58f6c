//! The commands and responses of a key-value store, shared with the durable state machines.

use std::io;

use openconsensus::TypeConfig;
use serde::{Deserialize, Serialize};

/// A change of the key-value state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Sets `key` to `value`.
    Put {
        /// The key.
        key: String,
        /// Its new value.
        #[serde(with = "serde_bytes")]
        value: Vec<u8>,
    },
    /// Removes `key`.
    Delete {
        /// The key.
        key: String,
    },
    /// Sets `key` to `value` if its current value is `expected`. In both, `None` means that the key is
    /// absent.
    CompareAndSet {
        /// The key.
        key: String,
        /// The required current value.
        #[serde(with = "serde_bytes")]
        expected: Option<Vec<u8>>,
        /// The new value.
        #[serde(with = "serde_bytes")]
        value: Option<Vec<u8>>,
    },
    /// Applies several commands in order, atomically in one entry. Nested batches are flattened.
    Batch(Vec<Self>),
}

/// The longest value that a [`Response`] includes: enough for counters, locks and owner ids. It is small
/// because every node stores the responses of [sessions](openconsensus::Sessions).
#[doc(alias = "RESPONSE_VALUE_BYTES_MAX")]
pub const TOLD_BYTES_MAX: usize = 64;

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The previous value, after a `Put` or `Delete`.
    Previous(#[serde(with = "serde_bytes")] Option<Vec<u8>>),
    /// The result of a `CompareAndSet`.
    Compared {
        /// Whether the current value matched `expected`.
        set: bool,
        /// The previous value.
        #[serde(with = "serde_bytes")]
        actual: Option<Vec<u8>>,
    },
    /// The number of commands that a `Batch` applied.
    Batch(u64),
    /// The previous value exceeded [`TOLD_BYTES_MAX`], so only its length is returned. Read the key first if
    /// you need it.
    Long {
        /// Whether the command took effect. Only a `CompareAndSet` can fail.
        set: bool,
        /// The length of the previous value.
        bytes: u64,
    },
}

impl Response {
    /// Replaces a value that exceeds [`TOLD_BYTES_MAX`] by its length.
    fn limited(self) -> Self {
        let (set, value) = match &self {
            Self::Previous(Some(value)) => (true, value),
            Self::Compared { set, actual: Some(value) } => (*set, value),
            Self::Previous(None)
            | Self::Compared { actual: None, .. }
            | Self::Batch(_)
            | Self::Long { .. } => {
                return self;
            }
        };
        if value.len() <= TOLD_BYTES_MAX { self } else { Self::Long { set, bytes: value.len() as u64 } }
    }
}

/// The [`TypeConfig`] of a key-value cluster, with `u64` node ids and `host:port` addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Kv;

impl TypeConfig for Kv {
    type Command = Command;
    type Response = Response;
    type NodeId = u64;
    type Node = String;

    fn command_bytes(command: &Command) -> u64 {
        command.size_bytes()
    }
}

impl Command {
    /// The approximate size in memory, which counts against byte limits.
    pub fn size_bytes(&self) -> u64 {
        let payload = match self {
            Self::Put { key, value } => key.len() + value.len(),
            Self::Delete { key } => key.len(),
            Self::CompareAndSet { key, expected, value } => {
                key.len() + expected.as_ref().map_or(0, Vec::len) + value.as_ref().map_or(0, Vec::len)
            }
            Self::Batch(commands) => return 32 + commands.iter().map(Self::size_bytes).sum::<u64>(),
        };
        64 + payload as u64
    }
}

/// A map that commands apply to, such as a database transaction.
///
/// [`apply_command`] returns any I/O error at once, and the caller must then abort the transaction.
pub trait KvMap {
    /// The value of `key`.
    fn get(&self, key: &str) -> io::Result<Option<Vec<u8>>>;

    /// Sets `key` to `value` and returns the previous value.
    fn put(&mut self, key: &str, value: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Removes `key` and returns the previous value.
    fn delete(&mut self, key: &str) -> io::Result<Option<Vec<u8>>>;
}

/// Applies one command. Nested batches are flattened.
pub fn apply_command(map: &mut impl KvMap, command: &Command) -> io::Result<Response> {
    let response = match command {
        Command::Put { key, value } => Response::Previous(map.put(key, value)?),
        Command::Delete { key } => Response::Previous(map.delete(key)?),
        Command::CompareAndSet { key, expected, value } => {
            let actual = map.get(key)?;
            let set = actual == *expected;
            if set {
                match value {
                    Some(value) => map.put(key, value)?,
                    None => map.delete(key)?,
                };
            }
            Response::Compared { set, actual }
        }
        Command::Batch(commands) => {
            let mut applied = 0;
            for command in commands {
                applied += match apply_command(map, command)? {
                    Response::Previous(_) | Response::Compared { .. } | Response::Long { .. } => 1,
                    Response::Batch(nested) => nested,
                };
            }
            Response::Batch(applied)
        }
    };
    Ok(response.limited())
}

/// A non-cryptographic checksum for comparing replicas, independent of how they store their data. Add each
/// key once, in ascending byte order.
#[derive(Clone, Debug, Default)]
pub struct Checksum(crc32fast::Hasher);

impl Checksum {
    /// An empty checksum.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the next key and its value.
    pub fn add(&mut self, key: &str, value: &[u8]) {
        // The lengths keep ("ab", "c") apart from ("a", "bc").
        self.0.update(&(key.len() as u64).to_le_bytes());
        self.0.update(key.as_bytes());
        self.0.update(&(value.len() as u64).to_le_bytes());
        self.0.update(value);
    }

    /// The checksum of all added pairs.
    pub fn finish(self) -> u32 {
        self.0.finalize()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// A map whose puts can be made to fail.
    #[derive(Default)]
    struct TestMap {
        pairs: BTreeMap<String, Vec<u8>>,
        is_full: bool,
    }

    impl KvMap for TestMap {
        fn get(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
            Ok(self.pairs.get(key).cloned())
        }

        fn put(&mut self, key: &str, value: &[u8]) -> io::Result<Option<Vec<u8>>> {
            if self.is_full {
                return Err(io::ErrorKind::StorageFull.into());
            }
            Ok(self.pairs.insert(key.into(), value.into()))
        }

        fn delete(&mut self, key: &str) -> io::Result<Option<Vec<u8>>> {
            Ok(self.pairs.remove(key))
        }
    }

    fn put(key: &str, value: &str) -> Command {
        Command::Put { key: key.into(), value: value.into() }
    }

    fn cas(key: &str, expected: Option<&str>, value: Option<&str>) -> Command {
        Command::CompareAndSet {
            key: key.into(),
            expected: expected.map(Into::into),
            value: value.map(Into::into),
        }
    }

    #[test]
    fn commands_return_previous_values() {
        let mut map = TestMap::default();
        let compared = |set, actual: Option<&str>| Response::Compared { set, actual: actual.map(Into::into) };
        let steps = [
            (put("k", "1"), Response::Previous(None), Some("1")),
            (put("k", "2"), Response::Previous(Some("1".into())), Some("2")),
            (cas("k", Some("1"), Some("3")), compared(false, Some("2")), Some("2")),
            (cas("k", None, Some("3")), compared(false, Some("2")), Some("2")),
            (cas("k", Some("2"), Some("3")), compared(true, Some("2")), Some("3")),
            (cas("k", Some("3"), None), compared(true, Some("3")), None),
            (cas("k", Some("3"), Some("4")), compared(false, None), None),
            (cas("k", None, None), compared(true, None), None),
            (cas("k", None, Some("5")), compared(true, None), Some("5")),
            (Command::Delete { key: "k".into() }, Response::Previous(Some("5".into())), None),
            (Command::Delete { key: "k".into() }, Response::Previous(None), None),
            (Command::Batch(vec![]), Response::Batch(0), None),
            (
                Command::Batch(vec![put("k", "6"), cas("k", Some("6"), Some("7")), put("l", "1")]),
                Response::Batch(3),
                Some("7"),
            ),
            (
                Command::Batch(vec![put("k", "8"), Command::Batch(vec![put("k", "9"), put("l", "2")])]),
                Response::Batch(3),
                Some("9"),
            ),
        ];
        for (command, response, value) in steps {
            assert_eq!(apply_command(&mut map, &command).unwrap(), response, "{command:?}");
            assert_eq!(map.get("k").unwrap().as_deref(), value.map(str::as_bytes), "after {command:?}");
        }
    }

    /// Otherwise a small request with many deletes could produce a huge response on every node.
    #[test]
    fn response_omits_long_values() {
        let mut map = TestMap::default();
        let long = "x".repeat(TOLD_BYTES_MAX + 1);
        let bytes = long.len() as u64;
        let delete = Command::Delete { key: "k".into() };
        let steps = [
            (put("k", &long[1..]), Response::Previous(None)),
            (put("k", &long), Response::Previous(Some(long[1..].into()))),
            (put("k", &long), Response::Long { set: true, bytes }),
            (cas("k", Some("other"), Some("1")), Response::Long { set: false, bytes }),
            (cas("k", Some(&long), Some(&long)), Response::Long { set: true, bytes }),
            (Command::Batch(vec![put("k", &long), put("k", &long)]), Response::Batch(2)),
            (delete.clone(), Response::Long { set: true, bytes }),
            (delete, Response::Previous(None)),
        ];
        for (step, (command, response)) in steps.into_iter().enumerate() {
            assert_eq!(apply_command(&mut map, &command).unwrap(), response, "step {step}");
        }
    }

    #[test]
    fn command_encoding_is_stable() {
        let encoded = |command: &Command| postcard::to_vec(command).unwrap();
        let put = Command::Put { key: "k".into(), value: vec![0, 255] };
        assert_eq!(encoded(&put), [0, 1, b'k', 2, 0, 255]);
        let set = Command::CompareAndSet { key: "k".into(), expected: None, value: Some(vec![7]) };
        assert_eq!(encoded(&set), [2, 1, b'k', 0, 1, 1, 7]);
        let batch = Command::Batch(vec![put, Command::Delete { key: String::new() }, set]);
        assert_eq!(encoded(&batch), [3, 3, 0, 1, b'k', 2, 0, 255, 1, 0, 2, 1, b'k', 0, 1, 1, 7]);
        assert_eq!(postcard::from_bytes(&encoded(&batch)), Ok(batch));
    }

    #[test]
    fn map_errors_are_propagated() {
        let mut map = TestMap { is_full: true, ..TestMap::default() };
        for command in [put("k", "1"), cas("k", None, Some("1")), Command::Batch(vec![put("k", "1")])] {
            let error = apply_command(&mut map, &command).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{command:?}");
        }
    }

    #[test]
    fn checksum_depends_on_key_boundaries() {
        let of = |pairs: &[(&str, &str)]| {
            let mut sum = Checksum::new();
            pairs.iter().for_each(|(key, value)| sum.add(key, value.as_bytes()));
            sum.finish()
        };
        assert_eq!(of(&[("a", "1"), ("b", "2")]), of(&[("a", "1"), ("b", "2")]));
        assert_ne!(of(&[("ab", "c")]), of(&[("a", "bc")]));
        assert_ne!(of(&[("a", "1")]), of(&[("a", "1"), ("b", "")]));
        assert_ne!(of(&[]), of(&[("", "")]));
    }
}
