//! Elapsed wall time and CPU time.

use std::io;
use std::time::{Duration, Instant};

/// The user and system CPU time of all threads of this process.
#[cfg(unix)]
pub fn processor_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Zero: CPU time is measured on Unix only.
#[cfg(not(unix))]
pub fn processor_time() -> Duration {
    Duration::ZERO
}

/// The CPU time of another process, including its exited threads but not its children. The resolution is 10
/// ms. Linux only.
///
/// # Errors
///
/// When there is no such process.
pub fn processor_time_of(process: u32) -> io::Result<Duration> {
    let ticks = parse(&std::fs::read_to_string(format!("/proc/{process}/stat"))?)?;
    let ticks_per_second = cfg_select! {
        unix => rustix::param::clock_ticks_per_second(),
        _ => 100,
    };
    Ok(Duration::from_nanos(ticks * (1_000_000_000 / ticks_per_second)))
}

/// Returns the sum of `utime` and `stime`, fields 14 and 15, in clock ticks.
fn parse(stat: &str) -> io::Result<u64> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, format!("invalid /proc stat: {stat:?}"));
    // The second field is the command name in parentheses, which may contain any character.
    let (_, after_name) = stat.rsplit_once(')').ok_or_else(invalid)?;
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3).and_then(|field| field.parse::<u64>().ok());
    Ok(field(14).ok_or_else(invalid)? + field(15).ok_or_else(invalid)?)
}

/// Measures how long something takes in this process.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch {
    begun: Instant,
    processor: Duration,
}

/// An interval measured by a [`Stopwatch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed {
    /// Wall-clock time.
    pub wall: Duration,
    /// CPU time of all threads.
    pub processor: Duration,
}

impl Stopwatch {
    /// Starts measuring.
    pub fn start() -> Self {
        Self { processor: processor_time(), begun: Instant::now() }
    }

    /// Returns the time since the start. The stopwatch keeps running.
    pub fn stop(&self) -> Elapsed {
        Elapsed { wall: self.begun.elapsed(), processor: processor_time().saturating_sub(self.processor) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ticks_after_any_command_name() {
        let stat = "7 (a ) b) S 1 7 7 0 -1 4194560 100 0 0 0 31 11 0 0 20 0 1 0 5 0 0\n";
        assert_eq!(parse(stat).unwrap(), 42);
        assert!(parse("7 (a) S 1").is_err());
        assert!(parse("nothing").is_err());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn busy_loop_uses_cpu_time() {
        let watch = Stopwatch::start();
        let mut sum = 0_u64;
        while watch.stop().processor < Duration::from_millis(20) {
            sum = std::hint::black_box(sum.wrapping_add(1));
        }
        assert!(Duration::from_millis(10) <= processor_time_of(std::process::id()).unwrap(), "{sum}");
    }
}
