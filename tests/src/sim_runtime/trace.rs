//! `Trace`: everything that happens in a simulation, as a hash and, on demand, as text.

use std::fmt::{self, Write};
use std::time::Duration;

/// How much of a trace is kept as text. The hash always covers everything.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TraceText {
    /// Nothing: the fastest.
    #[default]
    None,
    /// Messages, writes, requests, responses and faults.
    Events,
    /// Also every decision of the scheduler.
    All,
}

pub(super) struct Trace {
    hash: Hash,
    text: String,
    level: TraceText,
}

impl Trace {
    pub(super) fn new(level: TraceText) -> Self {
        Self { hash: Hash(0x9E37_79B9_7F4A_7C15), text: String::new(), level }
    }

    /// Records a scheduler decision. `name` is called only if the text is kept.
    pub(super) fn decision(&mut self, now: Duration, task: u64, name: impl FnOnce() -> String) {
        self.hash.add(now.as_nanos() as u64);
        self.hash.add(task);
        if self.level == TraceText::All {
            self.line(now, format_args!("run {}", name()));
        }
    }

    /// Records an event.
    pub(super) fn event(&mut self, now: Duration, what: fmt::Arguments<'_>) {
        self.hash.add(now.as_nanos() as u64);
        // Writing into a hash does not fail.
        let _ = self.hash.write_fmt(what);
        if self.level != TraceText::None {
            self.line(now, what);
        }
    }

    fn line(&mut self, now: Duration, what: fmt::Arguments<'_>) {
        // Writing to a `String` does not fail.
        let _ = writeln!(self.text, "{:>12.6} {what}", now.as_secs_f64());
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash.0
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }
}

/// A hash that is the same on every machine and in every process.
struct Hash(u64);

impl Hash {
    fn add(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(23) ^ word).wrapping_mul(0x2545_F491_4F6C_DD1D);
        self.0 ^= self.0 >> 29;
    }
}

impl Write for Hash {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        // Little-endian words. Without optimization, this loop is much faster than `chunks`.
        let (bytes, mut word, mut at) = (text.as_bytes(), 0, 0);
        while at < bytes.len() {
            word |= (bytes[at] as u64) << (at % 8 * 8);
            at += 1;
            if at % 8 == 0 || at == bytes.len() {
                self.add(word);
                word = 0;
            }
        }
        self.add(text.len() as u64);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_covers_time_and_text() {
        let hash = |ms, text: &str| {
            let mut trace = Trace::new(TraceText::None);
            trace.event(Duration::from_millis(ms), format_args!("{text}"));
            trace.hash()
        };
        assert_eq!(hash(1, "n1 writes"), hash(1, "n1 writes"));
        assert_ne!(hash(1, "n1 writes"), hash(2, "n1 writes"));
        assert_ne!(hash(1, "n1 writes"), hash(1, "n2 writes"));
        assert_ne!(hash(1, "a longer text, a"), hash(1, "a longer text, b"));
        assert_ne!(hash(1, "a"), hash(1, "a\0"));
    }

    #[test]
    fn text_level_does_not_change_hash() {
        let run = |level| {
            let mut trace = Trace::new(level);
            trace.decision(Duration::from_millis(1500), 3, || "n1#3".into());
            trace.event(Duration::from_millis(1501), format_args!("n1 writes"));
            (trace.hash(), trace.text().to_owned())
        };
        let (hash, text) = run(TraceText::All);
        assert_eq!(text, "    1.500000 run n1#3\n    1.501000 n1 writes\n");
        assert_eq!(run(TraceText::Events), (hash, "    1.501000 n1 writes\n".to_owned()));
        assert_eq!(run(TraceText::None), (hash, String::new()));
    }
}
