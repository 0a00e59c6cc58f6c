//! Captures the warnings that the nodes of all tests log.

use std::io::Write;
use std::sync::{Mutex, Once};

use openconsensus_harness::poll;

use crate::common::{INTERVAL, TIMEOUT};

/// The warnings of all tests. Each test has its own addresses.
static LOG: Mutex<String> = Mutex::new(String::new());

struct Log;

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        // The test harness shows it if the test fails.
        print!("{text}");
        LOG.lock().unwrap().push_str(&text);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Call it before starting a node.
pub(crate) fn capture() {
    static CAPTURE: Once = Once::new();
    CAPTURE.call_once(|| {
        tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(|| Log).init()
    });
}

pub(crate) fn count_warnings(text: &str) -> usize {
    LOG.lock().unwrap().matches(text).count()
}

pub(crate) async fn await_warning(text: &str) {
    await_any_warning(&[text]).await;
}

pub(crate) async fn await_any_warning(texts: &[&str]) {
    let is_logged = || texts.iter().any(|text| 0 < count_warnings(text));
    poll(TIMEOUT, INTERVAL, async || is_logged().ok_or(texts)).await.unwrap();
}
