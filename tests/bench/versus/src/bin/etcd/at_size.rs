//! A steady load on a large state: pauses, disk space, bytes written, and the time to restart or replace a
//! node.

mod clients;
mod nodes;
pub(crate) mod services;

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use openconsensus_bench::{Contender, Failure, Report, Sample, parameters};
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::Program;
use crate::{Args, unless_interrupted};
use clients::{PROBE_KEY, Writer};
use nodes::Nodes;
use services::Service;

const VALUE_BYTES: usize = 4000;
const BYTES_PER_SECOND: f64 = 6e6;
/// The puts in one request, while the state is loaded and while it is overwritten.
const LOAD_BATCH: usize = 100;
const BATCH: usize = 25;
/// This much is overwritten even in a smaller state, so that the log is compacted.
const OVERWRITTEN_MEGABYTES_MIN: usize = 300;
/// The manual recommends `InMemory` up to about this size.
const IN_MEMORY_MEGABYTES_MAX: usize = 500;

const PROBE_PAUSE: Duration = Duration::from_millis(20);
const LONG_WAIT: Duration = Duration::from_millis(250);
/// The pause between two phases, in which background work ends.
const SETTLE: Duration = Duration::from_secs(6);

/// The amounts of one round.
#[derive(Clone, Copy)]
struct Plan {
    keys: usize,
    overwrites: usize,
    settle: Duration,
}

/// Measures each size. Each round of a contender has a new cluster, and no other cluster runs meanwhile.
pub(crate) fn measure(
    report: &mut Report,
    args: &Args,
    runtime: &Runtime,
    programs: &[Program],
    directory: &Path,
) -> Result<(), Failure> {
    let sizes = if args.options.smoke { &[1][..] } else { &args.megabytes };
    for &megabytes in sizes {
        let values = |megabytes| megabytes * 1_000_000 / VALUE_BYTES;
        let plan = if args.options.smoke {
            Plan { keys: values(megabytes), overwrites: values(megabytes), settle: Duration::ZERO }
        } else {
            let overwritten =
                args.overwrite.map_or(megabytes, |most| most.min(megabytes)).max(OVERWRITTEN_MEGABYTES_MIN);
            Plan { keys: values(megabytes), overwrites: values(overwritten), settle: SETTLE }
        };
        let mut systems: Vec<_> = programs.iter().map(|program| (program.clone(), None)).collect();
        for service in Service::ALL {
            if service != Service::InMemory || megabytes <= IN_MEMORY_MEGABYTES_MAX {
                systems.push((service.program(&programs[0], directory)?, Some(service)));
            }
        }
        systems.retain(|(program, _)| args.only.split(',').any(|part| program.name.contains(part)));
        let mut contenders: Vec<Contender<'_>> = Vec::new();
        for (program, service) in &systems {
            let measure = move |_round: usize| {
                let data = tempfile::tempdir_in(directory)?;
                let sample =
                    runtime.block_on(unless_interrupted(round(program, *service, data.path(), plan)))?;
                eprintln!("{}, {megabytes} MB: {:.1?}", program.name, sample.values().collect::<Vec<_>>());
                Ok(sample)
            };
            contenders.push((&program.name, Box::new(measure)));
        }
        report.compare(parameters! { state_mb: megabytes }, &mut contenders)?;
    }
    Ok(())
}

async fn round(
    program: &Program,
    service: Option<Service>,
    data: &Path,
    plan: Plan,
) -> Result<Sample, Failure> {
    let mut nodes = Nodes::start(program, service, data)?;
    let sample = phases(&mut nodes, plan).await.map_err(|error| nodes.explain(&error));
    nodes.stop().await;
    sample
}

async fn phases(nodes: &mut Nodes, plan: Plan) -> Result<Sample, Failure> {
    let (mut writer, values) = (Writer::connect(nodes.endpoints()).await?, Values::new());
    writer.put(vec![(PROBE_KEY.into(), "x".into())]).await?;
    for first in (0..plan.keys).step_by(LOAD_BATCH) {
        writer.put((first..plan.keys.min(first + LOAD_BATCH)).map(|key| values.pair(key)).collect()).await?;
    }
    sleep(plan.settle).await;
    let sample = overwrite(nodes, &mut writer, &values, plan).await?;

    let leader = nodes.endpoints().leader().await?;
    let follower = (leader + 1) % nodes::NODES;
    nodes.kill(follower).await?;
    let restart = nodes.time_start(follower, leader).await?;
    sleep(plan.settle).await;
    nodes.wipe(follower, leader).await?;
    let replace = nodes.time_start(follower, leader).await?;
    Ok(sample.with("restart_s", restart.as_secs_f64()).with("replace_s", replace.as_secs_f64()))
}

/// Overwrites random keys at a steady rate, while a second client times small puts.
async fn overwrite(
    nodes: &Nodes,
    writer: &mut Writer,
    values: &Values,
    plan: Plan,
) -> Result<Sample, Failure> {
    let mut prober = Writer::connect(nodes.endpoints()).await?;
    let (written, began, is_done) = (nodes.written_bytes()?, Instant::now(), Cell::new(false));
    let load = async {
        for sent in (0..plan.overwrites).step_by(BATCH) {
            sleep_until(began + Duration::from_secs_f64((sent * VALUE_BYTES) as f64 / BYTES_PER_SECOND))
                .await;
            // etcd rejects a transaction that puts one key twice.
            let mut keys: Vec<_> = (0..BATCH).map(|_| fastrand::usize(..plan.keys)).collect();
            keys.sort_unstable();
            keys.dedup();
            writer.put(keys.into_iter().map(|key| values.pair(key)).collect()).await?;
        }
        is_done.set(true);
        Ok::<_, Failure>(began.elapsed())
    };
    let probe = async {
        let mut waits = Vec::new();
        while !is_done.get() {
            let began = Instant::now();
            prober.put(vec![(PROBE_KEY.into(), "x".into())]).await?;
            waits.push(began.elapsed());
            sleep(PROBE_PAUSE).await;
        }
        Ok(waits)
    };
    let watch_disks = async {
        let mut peak = 0;
        while !is_done.get() {
            peak = peak.max(nodes.disk_bytes_max().await?);
            sleep(Duration::from_secs(1)).await;
        }
        Ok(peak)
    };
    let (elapsed, waits, peak) = tokio::try_join!(load, probe, watch_disks)?;
    let put_bytes = (plan.overwrites * VALUE_BYTES) as f64;
    let paused: Duration = waits.iter().filter(|wait| LONG_WAIT < **wait).sum();
    Ok(Sample::new()
        .with("mb_per_s", put_bytes / 1e6 / elapsed.as_secs_f64())
        .with("slowest_put_ms", waits.iter().max().map_or(0.0, Duration::as_secs_f64) * 1e3)
        .with("unpaused_percent", 100.0 - 100.0 * paused.div_duration_f64(elapsed))
        .with("peak_disk_mb", peak as f64 / 1e6)
        .with(
            "written_per_byte",
            (nodes.written_bytes()? - written) as f64 / nodes::NODES as f64 / put_bytes,
        ))
}

/// Random bytes, from which each value is a slice.
struct Values(Bytes);

impl Values {
    fn new() -> Self {
        Self(std::iter::repeat_with(|| fastrand::u8(..)).take(8 << 20).collect())
    }

    fn pair(&self, key: usize) -> (String, Bytes) {
        let start = fastrand::usize(..self.0.len() - VALUE_BYTES);
        (format!("{key:09}"), self.0.slice(start..start + VALUE_BYTES))
    }
}
