//! Fuzzes the decoding of wire messages.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| openconsensus_fuzzing::grpc_decode(data));
