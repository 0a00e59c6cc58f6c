//! Fuzzes the byte form.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| openconsensus_fuzzing::byte_form(data));
