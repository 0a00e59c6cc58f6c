//! Bytes that a release wrote still decode to the same values, and those values still encode to the same
//! bytes.

mod bank;
mod byte_form;
mod byte_transport;
mod file_snapshots;
mod hard_state;
mod hosts;
mod messages;
mod msgpack;
mod placement;
mod protobuf;
mod redb4;
mod stored;
mod stores;
mod wire;

use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;

/// Asserts that `encoded` equals the golden file, which has one hexadecimal record a line, and returns the
/// file's records.
///
/// With `RECORD` set, a missing file is created. An existing file is never overwritten.
fn golden(name: &str, encoded: &[Vec<u8>]) -> Vec<Bytes> {
    if is_to_record(name) {
        let hex = |bytes: &Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
        fs::create_dir_all(path(name).parent().unwrap()).unwrap();
        fs::write(path(name), encoded.iter().map(hex).collect::<String>()).unwrap();
    }
    let records = records(name);
    assert_eq!(encoded.len(), records.len(), "{name}: number of records");
    for (line, (now, released)) in (1..).zip(encoded.iter().zip(&records)) {
        assert_eq!(now[..], released[..], "{name}:{line}: a changed encoding needs a new format version");
    }
    records
}

/// Checks both directions between `values` and a golden file.
fn check<T: Debug>(name: &str, values: &[T], encode: impl Fn(&T) -> Vec<u8>, decode: impl Fn(Bytes) -> T) {
    let records = golden(name, &values.iter().map(encode).collect::<Vec<_>>());
    for (record, value) in records.into_iter().zip(values) {
        assert_eq!(format!("{:?}", decode(record)), format!("{value:?}"), "{name}");
    }
}

fn records(name: &str) -> Vec<Bytes> {
    let text = fs::read_to_string(path(name)).unwrap_or_else(|error| panic!("{name}: {error}"));
    let parse = |line: &str| -> Bytes {
        (0..line.len()).step_by(2).map(|at| u8::from_str_radix(&line[at..at + 2], 16).unwrap()).collect()
    };
    text.lines().map(parse).collect()
}

fn is_to_record(name: &str) -> bool {
    std::env::var_os("RECORD").is_some() && !path(name).exists()
}

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name)
}
