//! Counts the instructions and other events of all threads of a process, between its calls of [`begin`] and
//! [`end`].

use std::collections::BTreeMap;
use std::hint::black_box;
use std::path::Path;
use std::process::{Command, Stdio};

use openconsensus_bench::Failure;

/// The total of each event, by its name in callgrind.
#[derive(Debug)]
pub struct Counts(BTreeMap<String, u64>);

impl Counts {
    /// The sum of these events.
    pub fn sum(&self, events: &[&str]) -> u64 {
        events.iter().filter_map(|event| self.0.get(*event)).sum()
    }
}

/// The version of valgrind.
pub fn version() -> Result<String, Failure> {
    let output = Command::new("valgrind").arg("--version").output()?;
    let text = String::from_utf8(output.stdout)?;
    Ok(text.trim().strip_prefix("valgrind-").ok_or("it prints no version")?.to_owned())
}

/// Passes `run` the command that starts `program` under callgrind with `options`.
pub fn count(
    program: &Path,
    options: &[&str],
    run: impl FnOnce(Command) -> Result<(), Failure>,
) -> Result<Counts, Failure> {
    let directory = tempfile::tempdir()?;
    let mut command = Command::new("valgrind");
    command.args(["--quiet", "--tool=callgrind", "--fair-sched=yes", "--instr-atstart=no"]);
    command.arg("--dump-before=*end_of_callgrind_part*").args(options);
    command.arg(format!("--callgrind-out-file={}", directory.path().join("part").display())).arg(program);
    run(command)?;
    // The first part ends in `begin`, and the second in `end`.
    let part = std::fs::read_to_string(directory.path().join("part.2"))
        .map_err(|error| format!("callgrind wrote no count: {error}"))?;
    let words = |prefix| {
        let line = part.lines().find_map(|line| line.strip_prefix(prefix));
        line.map(str::split_whitespace).ok_or("callgrind wrote no totals")
    };
    let counts =
        words("events:")?.zip(words("totals:")?).map(|(event, total)| Ok((event.into(), total.parse()?)));
    counts.collect::<Result<_, _>>().map(Counts)
}

/// Turns the instrumentation on. What precedes this call runs several times faster.
pub fn begin() -> Result<(), Failure> {
    let mut vgdb = Command::new("vgdb")
        .args([&format!("--pid={}", std::process::id()), "--max-invoke-ms=0", "instrumentation", "on"])
        .stdout(Stdio::null())
        .spawn()
        .map_err(|error| format!("vgdb, a part of valgrind, does not run: {error}"))?;
    // Valgrind serves the request only while the program runs. To interrupt a blocked one, vgdb would need
    // ptrace.
    while vgdb.try_wait()?.is_none() {
        std::thread::yield_now();
    }
    let status = vgdb.wait()?;
    if !status.success() {
        return Err(format!("vgdb failed with {status}").into());
    }
    end_of_callgrind_part();
    Ok(())
}

/// Ends the count.
pub fn end() {
    end_of_callgrind_part();
}

/// Callgrind knows this function by its name, so its body must differ from all others.
#[inline(never)]
fn end_of_callgrind_part() {
    black_box("the end of a part");
}
