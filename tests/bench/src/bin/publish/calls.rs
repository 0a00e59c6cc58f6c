//! Renders the benchmark `calls`, which names its rows itself.

use openconsensus_bench::{Case, Failure, Report, Spread, number};

use crate::tables::with_range;

pub(crate) fn table(report: &Report) -> Result<String, Failure> {
    let mut text = String::from(
        "| setup | call | instructions | ratio | CPU µs (range) | details |\n| --- | --- | --: | --: | --: | --- |\n",
    );
    let instructions = |case| metric(case, "instructions").map(|count| count.median);
    for part in report.cases.chunk_by(|one, next| one.parameter("setup") == next.parameter("setup")) {
        for (at, case) in part.iter().enumerate() {
            let label =
                |name| case.parameter(name).map(ToString::to_string).ok_or("calls.json lacks a label");
            let ratio = instructions(case).zip(instructions(&part[0])).map(|(own, first)| own / first);
            let cells = [
                if at == 0 { label("setup")? } else { String::new() },
                label("call")?,
                instructions(case).map_or_default(number),
                ratio.map_or_default(|ratio| format!("{} ×", number(ratio))),
                with_range(metric(case, "cpu_us").ok_or("calls.json lacks a CPU time")?, ""),
                details(case),
            ];
            text += &format!("| {} |\n", cells.join(" | "));
        }
    }
    Ok(text)
}

fn details(case: &Case) -> String {
    let details = [
        metric(case, "slowest_ms").map(|ms| format!("longest pause {}", with_range(ms, " ms"))),
        metric(case, "snapshots_percent").map(|share| format!("snapshots {}", with_range(share, " %"))),
        metric(case, "client_us").map(|us| format!("{} µs in the client", number(us.median))),
    ];
    details.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

fn metric(case: &Case, name: &str) -> Option<Spread> {
    case.contenders.iter().find_map(|meter| meter.spread(name))
}

#[cfg(test)]
mod tests {
    use openconsensus_bench::{Options, Sample, parameters};

    use super::*;

    #[test]
    fn instructions_are_compared_with_the_first_row_of_their_setup() {
        let mut report = Report::new("calls", &Options { rounds: 1, seconds: 1.0, out: None, smoke: false });
        for (setup, call, name, value) in [
            ("one", "a", "instructions", 100.0),
            ("one", "b", "instructions", 250.0),
            ("many", "c", "instructions", 900.0),
            ("kv", "d", "client_us", 1.5),
        ] {
            let sample = Sample::new().with("cpu_us", 2.0).with(name, value);
            report.add(parameters! { setup: setup, call: call }, vec![("meter".into(), vec![sample])]);
        }
        let text = table(&report).unwrap();
        assert!(text.contains("|  | b | 250 | 2.50 × | 2.00 |  |"), "{text}");
        assert!(text.contains("| many | c | 900 | 1.00 × |"), "{text}");
        assert!(text.contains("| kv | d |  |  | 2.00 | 1.50 µs in the client |"), "{text}");
    }
}
