use openconsensus_tests::conformance::{Samples, check_codec};
use sqlite_cluster::{App, Codec, Put};

openconsensus_tests::intercept_io!();

const KEYS: u64 = 20;

/// Supplies the suites with sample values, and opens the parts for them.
struct Parts;

impl Samples<App> for Parts {
    fn command(&self, number: u64, bytes: usize) -> Put {
        Put { key: (number % KEYS).to_string(), value: number.to_string() + &".".repeat(bytes) }
    }

    fn node_id(&self, number: u64) -> u64 {
        number
    }

    fn node(&self, number: u64) -> String {
        format!("node-{number}.invalid:7000")
    }
}

#[test]
fn codec_conforms() {
    check_codec::<App, Codec>(&Parts, &[0, 1, u64::MAX]).assert_passed_except(&[]);
}
