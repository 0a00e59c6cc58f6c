//! Code shared by the benchmarks and the comparisons with other libraries.
//!
//! A benchmark compares *contenders* that do the same work. Each *case*, such as a client count and payload
//! size, is measured in *rounds*. Every round runs each contender once, in alternating order, so that
//! background noise affects all of them equally. Results are medians over the rounds, and a ratio is the
//! median of the per-round ratios.
//!
//! ```no_run
//! use openconsensus_bench::{Failure, Options, Report, Sample, Stopwatch, parameters};
//!
//! # fn work() {}
//! # fn other_work() {}
//! fn main() -> Result<(), Failure> {
//!     let options: Options = clap::Parser::parse();
//!     let mut report = Report::new("example", &options);
//!     for clients in [1, 64] {
//!         let ours = |_round: usize| {
//!             let watch = Stopwatch::start();
//!             work();
//!             Ok(Sample::new().throughput(1000, &watch.stop()))
//!         };
//!         let theirs = |_round: usize| {
//!             let watch = Stopwatch::start();
//!             other_work();
//!             Ok(Sample::new().throughput(1000, &watch.stop()))
//!         };
//!         let case = parameters! { clients: clients, payload_bytes: 16 };
//!         report.compare(case, &mut [("openconsensus", Box::new(ours)), ("other", Box::new(theirs))])?;
//!     }
//!     report.finish()
//! }
//! ```

mod allocations;
#[cfg(test)]
mod hosts;
mod link;
mod lock_file;
mod machine;
mod options;
mod pace;
mod processor;
mod report;
mod resident;
mod rounds;
mod sample;
mod table;
mod written;

// Only `failover` uses it. `cargo test` does not build that program, and would report the dependency as
// unused.
use kv as _;

pub use allocations::{Allocations, Counting, CountingAllocator};
pub use link::Link;
pub use lock_file::version_in;
pub use machine::{Disk, Machine};
pub use options::Options;
pub use pace::{Pace, Paced};
pub use processor::{Elapsed, Stopwatch, processor_time, processor_time_of};
pub use report::{Case, Contender, Measured, Metric, Parameters, Report, Run, Value};
pub use resident::{peak_resident_bytes, resident_bytes, resident_bytes_of};
pub use rounds::{Spread, median, turns};
pub use sample::{Latencies, Sample};
pub use table::number;
pub use written::written_bytes_of;

/// An error that aborts a measurement.
pub type Failure = Box<dyn std::error::Error + Send + Sync>;
