//! Runs the fuzz targets on the corpus and on random inputs.
//!
//! `FUZZ_RUNS` sets the number of random inputs for each target, and `FUZZ_SEED` the first seed. `FUZZ_SCALE`
//! multiplies the default number; CI sets it to 10. To replay one input, add it to the corpus.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;

fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Runs `target` on its corpus, and then on `runs` random inputs, about half of which are mutations of the
/// corpus.
fn replay(name: &str, target: fn(&[u8]), runs: u64) {
    let dir = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus").join(name);
    let mut files: Vec<PathBuf> =
        fs::read_dir(&dir).expect("there is a corpus").map(|file| file.unwrap().path()).collect();
    files.sort();
    assert!(5 <= files.len(), "the corpus of {name} has {} files", files.len());
    let corpus: Vec<Vec<u8>> = files.iter().map(|file| fs::read(file).unwrap()).collect();
    for (file, data) in files.iter().zip(&corpus) {
        if let Err(panic) = catch_unwind(|| target(data)) {
            eprintln!("{name} fails on {}", file.display());
            std::panic::resume_unwind(panic);
        }
    }
    let seed = env_number("FUZZ_SEED", 1);
    for run in 0..env_number("FUZZ_RUNS", runs * env_number("FUZZ_SCALE", 1)) {
        let mut rng = fastrand::Rng::with_seed(seed + run);
        let mut data = if rng.bool() { rng.choice(&corpus).unwrap().clone() } else { Vec::new() };
        if !data.is_empty() {
            data.truncate(rng.usize(1..=data.len()));
        }
        data.extend((0..rng.usize(0..400)).map(|_| rng.u8(..)));
        for _ in 0..rng.usize(0..4) {
            if !data.is_empty() {
                let position = rng.usize(0..data.len());
                data[position] = rng.u8(..);
            }
        }
        let call = AssertUnwindSafe(|| target(&data));
        if let Err(panic) = catch_unwind(call) {
            eprintln!(
                "{name} fails. To repeat: FUZZ_SEED={} FUZZ_RUNS=1 cargo test -p openconsensus-fuzzing {name}",
                seed + run
            );
            std::panic::resume_unwind(panic);
        }
    }
}

#[test]
fn engine_keeps_its_invariants() {
    replay("engine", openconsensus_fuzzing::engine, 200);
}

#[test]
fn grpc_decode_round_trips_or_rejects() {
    replay("grpc_decode", openconsensus_fuzzing::grpc_decode, 2000);
}

#[test]
fn open_store_detects_corruption() {
    replay("open_store", openconsensus_fuzzing::open_store, 20);
}

#[test]
fn byte_form_round_trips_or_rejects() {
    replay("byte_form", openconsensus_fuzzing::byte_form, 2000);
}

/// The golden data has every type and variant, so each field, variant number and length gets these values in
/// turn.
#[test]
fn byte_form_survives_extreme_numbers_at_every_position() {
    // The varint that has `bits` bits set. An allocation for a length of 50 bits would abort the test.
    let ones = |bits: usize| [vec![0xff; bits / 7], vec![(1 << (bits % 7)) - 1]].concat();
    let numbers = [0, 1, 2, 6, 32, 50, 64, 128, 140].map(ones);
    let files = [
        ("byte-form-1/values.hex", 4),
        ("messages-2/byte-form.hex", 4),
        ("messages-2/postcard.hex", 0),
        ("membership-2/postcard.hex", 0),
    ];
    for (file, checksum_bytes) in files {
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../compat/golden").join(file);
        let mut previous = Vec::new();
        for (line, hex) in (1..).zip(fs::read_to_string(path).unwrap().lines()) {
            let byte = |at| u8::from_str_radix(&hex[2 * at..][..2], 16).unwrap();
            let record: Vec<u8> = (checksum_bytes..hex.len() / 2).map(byte).collect();
            // Most messages start alike.
            let shared = record.iter().zip(&previous).take_while(|(a, b)| a == b).count();
            for at in shared..record.len() {
                for number in &numbers {
                    let data = [&record[..at], number, &record[at + 1..]].concat();
                    let result = catch_unwind(|| openconsensus_fuzzing::byte_form(&data));
                    assert!(result.is_ok(), "{file}:{line}, with {number:x?} at byte {at}");
                }
            }
            previous = record;
        }
    }
}
