//! Writes the results in `tests/bench/results` into openconsensus/guide/performance.md, tests/bench/README.md
//! and README.md.
//!
//! ```sh
//! cargo run -p openconsensus-bench --bin publish             # `tests/bench/run --publish` does this last
//! cargo run -p openconsensus-bench --bin publish -- --check  # fails if a document is out of date
//! ```
//!
//! It replaces the text between `<!-- figures: NAME -->` and `<!-- end of figures -->`.

#![forbid(unsafe_code)]

mod calls;
mod documents;
mod figures;
mod results;
mod tables;

use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use openconsensus_bench::Failure;

/// Write the stored benchmark results into the documents
#[derive(Debug, Parser)]
struct Args {
    /// Change nothing, and fail if a document is out of date
    #[arg(long)]
    check: bool,
}

fn main() -> ExitCode {
    match run(Args::parse().check) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(is_check: bool) -> Result<(), Failure> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let reports = results::read(&root.join("tests/bench/results"))?;
    for name in ["openconsensus/guide/performance.md", "tests/bench/README.md", "README.md"] {
        let old = std::fs::read_to_string(root.join(name)).map_err(|error| format!("{name}: {error}"))?;
        let new = documents::filled(&old, |block| tables::block(&reports, block));
        let new = new.map_err(|error| format!("{name}: {error}"))?;
        if new != old {
            if is_check {
                return Err(format!("{name} differs from the stored results").into());
            }
            std::fs::write(root.join(name), new)?;
            println!("{name}");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn documents_match_stored_results() {
        super::run(true)
            .unwrap_or_else(|error| panic!("{error}; `cargo run -p openconsensus-bench --bin publish`"));
    }
}
