//! Renders figures as Markdown.

use openconsensus_bench::{Failure, Machine, Report, Run, Spread, number};

use crate::calls;
use crate::figures::{self, Figure};

const UNMEASURED: &str = "No results are stored. Run `tests/bench/run --publish`.";

/// The text of the block `name`: `machine`, `headlines` or a benchmark.
pub(crate) fn block(reports: &[Report], name: &str) -> Result<String, Failure> {
    let mut figures = figures::all();
    figures.retain(|figure| figure.benchmark == name);
    match name {
        "machine" | "headlines" if reports.is_empty() => Ok(UNMEASURED.into()),
        "machine" => Ok(machine(&reports[0].run)),
        "headlines" => headlines(reports),
        _ if figures.is_empty() && name != "calls" => Err(format!("no figures are named {name}").into()),
        _ if let Some(report) = reports.iter().find(|report| report.benchmark == name) => {
            let tables = if name == "calls" { calls::table(report)? } else { tables(report, &figures)? };
            let mut text = format!("{tables}\n{}", provenance(report));
            if machine(&report.run) != machine(&reports[0].run) {
                text += &format!("\n{}", machine(&report.run));
            }
            Ok(text)
        }
        _ => Ok(UNMEASURED.into()),
    }
}

/// One table for each run of figures with the same columns.
fn tables(report: &Report, figures: &[Figure]) -> Result<String, Failure> {
    let runs = figures.chunk_by(|one, next| columns(report, one) == columns(report, next));
    let tables =
        runs.map(|run| if run[0].peer.is_some() { table(report, run) } else { side_by_side(report, run) });
    Ok(tables.collect::<Result<Vec<_>, _>>()?.join("\n"))
}

/// The first contender against a peer.
struct Comparison<'a> {
    ours: f64,
    peer: &'a str,
    theirs: f64,
    ratio: Spread,
}

/// The suffixes of the first contender's name that get a row. The first is empty.
fn modes<'a>(report: &'a Report, figure: &Figure) -> Vec<&'a str> {
    match report.case(figure.case.clone()).filter(|_| figure.shows_modes) {
        Some(case) => {
            case.contenders.iter().filter_map(|it| it.name.strip_prefix(&case.contenders[0].name)).collect()
        }
        None => vec![""],
    }
}

fn lacks(report: &Report, figure: &Figure) -> String {
    format!("{}.json lacks a value for \"{}\"", report.benchmark, figure.label)
}

fn comparison<'a>(report: &'a Report, figure: &Figure, mode: &str) -> Result<Comparison<'a>, Failure> {
    let missing = || lacks(report, figure);
    let case = report.case(figure.case.clone()).ok_or_else(missing)?;
    let (first, others) = case.contenders.split_first().ok_or_else(missing)?;
    let first = case.contender(&format!("{}{mode}", first.name)).ok_or_else(missing)?;
    let shown =
        |all: Spread| if figure.shows_max { Spread { median: all.max, min: all.max, ..all } } else { all };
    let ours = shown(first.spread(figure.metric).ok_or_else(missing)?).median;
    let peer = figure.peer.ok_or_else(missing)?;
    let comparisons = others.iter().filter(|other| other.name.starts_with(peer)).filter_map(|other| {
        let theirs = shown(other.spread(figure.metric)?).median;
        let ratio = if figure.shows_max {
            Spread::of(&[ours / theirs])
        } else {
            case.ratio(&first.name, &other.name, figure.metric)
        };
        let merit = match figure.mode_metric {
            Some(metric) => other.spread(metric)?.median,
            None if figure.is_cost => -theirs,
            None => theirs,
        };
        Some((merit, Comparison { ours, peer: &other.name, theirs, ratio: ratio? }))
    });
    let (_, best) = comparisons.max_by(|one, other| one.0.total_cmp(&other.0)).ok_or_else(missing)?;
    Ok(best)
}

fn table(report: &Report, figures: &[Figure]) -> Result<String, Failure> {
    let mut text = String::from(
        "| measure | openconsensus | compared with | its result | ratio (range) |\n| --- | --: | --- | --: | --: |\n",
    );
    let rows = figures.iter().flat_map(|it| modes(report, it).into_iter().map(move |mode| (it, mode)));
    for (figure, mode) in rows {
        let Comparison { ours, peer, theirs, ratio } = comparison(report, figure, mode)?;
        let cells = format!("{} | {peer} | {} | {}", number(ours), number(theirs), with_range(ratio, " ×"));
        text += &format!("| {}{mode} | {cells} |\n", figure.label);
    }
    Ok(text)
}

/// The contenders that get a column each: all of them, unless the figure has a peer.
fn columns<'a>(report: &'a Report, figure: &Figure) -> Vec<&'a str> {
    let case = report.case(figure.case.clone()).filter(|_| figure.peer.is_none());
    case.into_iter().flat_map(|case| &case.contenders).map(|contender| contender.name.as_str()).collect()
}

/// A table without ratios. All figures have the same columns.
fn side_by_side(report: &Report, figures: &[Figure]) -> Result<String, Failure> {
    let names = columns(report, &figures[0]);
    let head = if names.len() == 1 { "median (range)".into() } else { names.join(" | ") };
    let mut text = format!("| measure | {head} |\n| --- |{}\n", " --: |".repeat(names.len()));
    for figure in figures {
        let missing = || lacks(report, figure);
        text += &format!("| {} |", figure.label);
        for contender in &report.case(figure.case.clone()).ok_or_else(missing)?.contenders {
            text += &format!(" {} |", with_range(contender.spread(figure.metric).ok_or_else(missing)?, ""));
        }
        text.push('\n');
    }
    Ok(text)
}

pub(crate) fn with_range(Spread { median, min, max }: Spread, unit: &str) -> String {
    if min == max {
        return format!("{}{unit}", number(median));
    }
    format!("{}{unit} ({} to {})", number(median), number(min), number(max))
}

fn headlines(reports: &[Report]) -> Result<String, Failure> {
    let mut text = format!(
        "Median ratios from interleaved runs on {} cores, with the lowest and highest round. \
         **In every row, above 1 is a win for openconsensus, and below 1 a loss.**\n\n\
         | workload, three replicas | ratio (range) | compared with |\n| --- | --: | --- |\n",
        reports[0].run.machine.cores
    );
    for figure in figures::all() {
        if let Some(label) = figure.headline
            && let Some(report) = reports.iter().find(|report| report.benchmark == figure.benchmark)
            && let Some(peer) = figure.peer
        {
            let ratio = comparison(report, &figure, "")?.ratio;
            let ratio = if figure.is_cost { inverse(ratio) } else { ratio };
            // The crate of raft-rs is named `raft`.
            let version = report.run.versions.iter().find(|(name, _)| name == peer.trim_end_matches("-rs"));
            let peer = version.map_or(peer.into(), |(_, version)| format!("{peer} {version}"));
            text += &format!("| {label} | {} | {peer} |\n", with_range(ratio, " ×"));
        }
    }
    Ok(text)
}

/// The peer's cost divided by ours, so that a win is above 1.
fn inverse(Spread { median, min, max }: Spread) -> Spread {
    Spread { median: median.recip(), min: max.recip(), max: min.recip() }
}

fn machine(run: &Run) -> String {
    let Machine { processor, cores, memory_bytes, kernel } = &run.machine;
    let kernel = kernel.split('-').next().unwrap_or_default();
    let rustc = run.rustc.split(" (").next().unwrap_or_default();
    format!(
        "Machine: {cores} cores of {processor}, {} GiB of memory, Linux {kernel}, {rustc}.",
        memory_bytes >> 30
    )
}

fn provenance(Report { run, profile, .. }: &Report) -> String {
    let command = run.command.split(" --out ").next().unwrap_or_default();
    let mut facts =
        vec![format!("`{command}`"), format!("commit {}", run.commit), format!("profile `{profile}`")];
    facts.extend(run.disk.iter().map(|disk| disk.filesystem.clone()));
    facts.extend(run.versions.iter().map(|(name, version)| format!("{name} {version}")));
    facts.join(", ") + "."
}

#[cfg(test)]
mod tests {
    use super::*;
    use openconsensus_bench::{Options, Sample, parameters};

    fn engine(contenders: &[(&str, f64)]) -> [Report; 1] {
        let mut report = Report::new("engine", &Options { rounds: 1, seconds: 1.0, out: None, smoke: false })
            .version("raft", "0.7.0");
        for batch in [1, 256] {
            let sample =
                |&(name, rate): &(&str, f64)| (name.into(), vec![Sample::new().with("entries_per_s", rate)]);
            report.add(
                parameters! { payload_bytes: 256, batch: batch },
                contenders.iter().map(sample).collect(),
            );
        }
        [report]
    }

    /// A report with a figure that the README shows.
    fn groups(contenders: &[(&str, f64)]) -> [Report; 1] {
        let [mut report] = engine(&[("ours", 1.0)]);
        report.benchmark = "memory_groups".into();
        let sample = |&(name, rate): &(&str, f64)| (name.into(), vec![Sample::new().with("ops_per_s", rate)]);
        report.add(parameters! { groups: 1000 }, contenders.iter().map(sample).collect());
        [report]
    }

    #[test]
    fn the_fastest_mode_of_a_peer_counts_even_if_it_wins() {
        let reports = engine(&[("ours", 200.0), ("raft-rs, a", 100.0), ("raft-rs, b", 400.0)]);
        let text = block(&reports, "engine").unwrap();
        assert!(text.contains("| 200 | raft-rs, b | 400 | 0.500 ×"), "{text}");
        assert!(text.contains(&reports[0].run.commit), "{text}");
    }

    #[test]
    fn a_table_from_another_machine_names_it() {
        let [[mut first], [mut other]] = [(); 2].map(|()| engine(&[("ours", 200.0), ("raft-rs", 100.0)]));
        (first.benchmark, other.run.machine.processor) = ("etcd".into(), "another processor".into());
        assert!(block(&[first, other], "engine").unwrap().contains("another processor"));
    }

    #[test]
    fn a_table_does_not_repeat_the_description_of_the_machine() {
        let [[mut first], [mut other]] = [(); 2].map(|()| engine(&[("ours", 200.0), ("raft-rs", 100.0)]));
        (first.benchmark, first.run.machine.memory_bytes) = ("etcd".into(), 1 << 30);
        other.run.machine.memory_bytes = first.run.machine.memory_bytes + 4096;
        assert!(!block(&[first, other], "engine").unwrap().contains("Machine:"));
    }

    #[test]
    fn a_cost_is_compared_with_the_cheapest_mode_of_a_peer() {
        let [report] = engine(&[("ours", 200.0), ("raft-rs, a", 100.0), ("raft-rs, b", 400.0)]);
        let figure = figures::all().into_iter().find(|figure| figure.benchmark == "engine").unwrap();
        let text = table(&report, &[Figure { is_cost: true, ..figure }]).unwrap();
        assert!(text.contains("| 200 | raft-rs, a | 100 | 2.00 × |"), "{text}");
    }

    #[test]
    fn the_readme_shows_a_loss_and_says_how_to_read_it() {
        let reports = groups(&[("ours", 200.0), ("raft-rs, a", 100.0), ("raft-rs, b", 400.0)]);
        let text = block(&reports, "headlines").unwrap();
        assert!(text.contains("1000 groups | 0.500 × | raft-rs 0.7.0 |"), "{text}");
        assert!(text.contains("below 1 a loss"), "{text}");
    }

    #[test]
    fn the_readme_shows_a_higher_cost_as_a_ratio_below_1() {
        let [mut report] = engine(&[("ours", 1.0)]);
        report.benchmark = "etcd_loads".into();
        let rounds =
            |name: &str, us: [f64; 3]| (name.into(), us.map(|us| Sample::new().with("p99_us", us)).into());
        report.add(
            parameters! { operation: "put", clients: 64 },
            vec![rounds("ours", [2.0, 4.0, 8.0]), rounds("etcd", [1.0; 3])],
        );
        let text = block(&[report], "headlines").unwrap();
        assert!(text.contains("divided by ours | 0.250 × (0.125 to 0.500) | etcd |"), "{text}");
    }

    #[test]
    fn each_mode_of_the_first_contender_can_have_a_row() {
        let [report] = engine(&[("ours", 200.0), ("ours, slow", 50.0), ("raft-rs", 100.0)]);
        let figure = figures::all().into_iter().find(|figure| figure.benchmark == "engine").unwrap();
        let text = table(&report, &[Figure { shows_modes: true, ..figure }]).unwrap();
        assert!(text.contains("size 1 | 200 | raft-rs | 100 | 2.00 × |"), "{text}");
        assert!(text.contains("size 1, slow | 50.0 | raft-rs | 100 | 0.500 × |"), "{text}");
    }

    #[test]
    fn without_a_peer_each_contender_has_a_column() {
        let shown = |contenders| {
            let [report] = engine(contenders);
            let figure = figures::all().into_iter().find(|figure| figure.benchmark == "engine").unwrap();
            side_by_side(&report, &[Figure { peer: None, label: "rate".into(), ..figure }]).unwrap()
        };
        assert_eq!(shown(&[("a", 200.0)]), "| measure | median (range) |\n| --- | --: |\n| rate | 200 |\n");
        assert_eq!(
            shown(&[("a", 200.0), ("b", 100.0)]),
            "| measure | a | b |\n| --- | --: | --: |\n| rate | 200 | 100 |\n"
        );
    }

    #[test]
    fn a_missing_peer_or_an_unknown_block_is_an_error() {
        let reports = engine(&[("ours", 200.0)]);
        for name in ["engine", "unknown"] {
            assert!(block(&reports, name).is_err(), "{name}");
        }
        assert!(block(&groups(&[("ours", 200.0)]), "headlines").is_err());
    }
}
