//! Measures how fast a new learner catches up over a link of 20 Mbit/s, with and without compression.
//!
//! ```sh
//! cargo run --profile fast -p openconsensus-bench --bin compression
//! ```
//!
//! The state has as many bytes as the link carries in `--seconds`.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use openconsensus::{Config, Raft, TokioRuntime};
use openconsensus_bench::{Failure, Link, Options, Report, Sample, parameters};
use openconsensus_memstore::kv::{Command, Kv};
use openconsensus_memstore::{KvDisk, MemLog, MemStateMachine};
use openconsensus_network_grpc::{GrpcConfig, GrpcNetwork, GrpcServer, Serving};

const BYTES_PER_SECOND: u64 = 20_000_000 / 8;
const TIMEOUT: Duration = Duration::from_secs(600);

/// About the size of an [`order`].
const VALUE_BYTES: usize = 160;
const WRITE_BATCH: usize = 1000;

fn main() -> ExitCode {
    match run(&Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    let mut report = Report::new("compression", options);
    let rows = (BYTES_PER_SECOND as f64 * options.duration().as_secs_f64()) as usize / VALUE_BYTES;
    for (data, source) in
        options.cases(&[("json", "snapshot"), ("json", "log"), ("random", "snapshot"), ("random", "log")])
    {
        let mut rng = fastrand::Rng::with_seed(1);
        let put = |row| match data {
            "json" => {
                Command::Put { key: format!("order/{row:08}"), value: order(row, &mut rng).into_bytes() }
            }
            _ => Command::Put { key: row.to_string(), value: (0..VALUE_BYTES).map(|_| rng.u8(..)).collect() },
        };
        let commands: Vec<_> = (0..rows).map(put).collect();
        let measure = |compresses| runtime.block_on(catch_up(&commands, source == "snapshot", compresses));
        report.compare(
            parameters! { data: data, source: source },
            &mut [("zstd", Box::new(|_| measure(true))), ("plain", Box::new(|_| measure(false)))],
        )?;
    }
    report.finish()
}

/// A JSON document with a random id of 128 bits.
fn order(row: usize, rng: &mut fastrand::Rng) -> String {
    let status = ["open", "paid", "shipped"][rng.usize(..3)];
    serde_json::json!({
        "id": format!("{:032x}", rng.u128(..)),
        "user": format!("user-{}", rng.u32(..100_000)),
        "status": status,
        "amount": rng.u32(..100_000),
        "created_at": 1_700_000_000 + 3 * row,
        "items": [{ "sku": format!("SKU-{:05}", rng.u32(..5000)), "quantity": rng.u8(1..10) }],
    })
    .to_string()
}

async fn start(id: u64, compresses: bool) -> Result<(Raft<Kv>, Serving), Failure> {
    let server = GrpcServer::bind("127.0.0.1:0").await?;
    let network = GrpcNetwork::<Kv>::new(GrpcConfig::new("compression"), id)?;
    let network = if compresses { network.with_compression() } else { network };
    let config = Config { snapshot_after_entries: None, ..Config::default() };
    let machine = MemStateMachine::volatile(&KvDisk::new());
    let raft = Raft::start(id, config, TokioRuntime, network.clone(), MemLog::new(), machine).await?;
    Ok((raft.clone(), server.serve(network.service(raft), None)))
}

async fn catch_up(commands: &[Command], purges: bool, compresses: bool) -> Result<Sample, Failure> {
    let ((leader, first), (learner, second)) = (start(1, compresses).await?, start(2, compresses).await?);
    leader.initialize([(1, first.local_addr().to_string())].into()).await?;
    for batch in commands.chunks(WRITE_BATCH) {
        leader.write_many(batch.to_vec()).await?;
    }
    if purges {
        leader.purge_log(leader.snapshot().await?.last.index).await?;
    }
    let link = Link { bytes_per_second: Some(BYTES_PER_SECOND), ..Link::default() };
    let address = link.to(second.local_addr().to_string())?.to_string();

    let began = Instant::now();
    let added = leader.add_learner(2, address, None).await?;
    learner.wait(TIMEOUT).applied(added.index).await?;
    let rows_per_second = commands.len() as f64 / began.elapsed().as_secs_f64();
    for (raft, serving) in [(leader, first), (learner, second)] {
        raft.shutdown().await;
        serving.shutdown().await;
    }
    Ok(Sample::new().with("rows_per_s", rows_per_second))
}
