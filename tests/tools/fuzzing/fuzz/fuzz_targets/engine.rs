//! Fuzzes the engine with a sequence of events.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| openconsensus_fuzzing::engine(data));
