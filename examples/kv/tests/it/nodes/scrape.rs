//! Scrapes a node's metrics and validates them as Prometheus would.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use super::{Node, TIMEOUT};

/// Sends a request and returns status line, headers and body.
pub(crate) fn http_request(address: &str, request: &str) -> (String, String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no response: {response:?}"));
    let (status, headers) = head.split_once("\r\n").unwrap();
    (status.to_owned(), headers.to_lowercase(), body.to_owned())
}

/// Returns the metrics address from the node's ready line.
pub(crate) fn metrics_address(node: &Node) -> String {
    let url = node.ready.split("metrics at http://").nth(1).unwrap_or_else(|| panic!("{}", node.ready));
    url.trim().strip_suffix("/metrics").unwrap().to_owned()
}

/// One scrape: the kind of each family, and the value of each series.
#[derive(Clone, Debug)]
pub(crate) struct Scrape {
    kinds: BTreeMap<String, String>,
    pub values: BTreeMap<String, f64>,
}

/// The name suffixes of a histogram's series.
const HISTOGRAM_SUFFIXES: [&str; 3] = ["_bucket", "_sum", "_count"];

impl Scrape {
    pub(crate) fn of(address: &str) -> Self {
        let (status, headers, body) = http_request(address, "GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n");
        assert_eq!(status, "HTTP/1.1 200 OK");
        assert!(headers.contains("content-type: text/plain; version=0.0.4"), "{headers}");
        Self::parse(&body)
    }

    /// Parses the text format, and is as strict about it as `promtool check metrics`.
    fn parse(text: &str) -> Self {
        let mut scrape = Self { kinds: BTreeMap::new(), values: BTreeMap::new() };
        let mut helps = BTreeMap::new();
        assert!(text.ends_with('\n'));
        for line in text.lines().filter(|line| !line.is_empty()) {
            if let Some(comment) = line.strip_prefix("# ") {
                let words: Vec<_> = comment.splitn(3, ' ').collect();
                let [what, name, text] = words[..] else { panic!("incomplete comment: {line}") };
                let before = match what {
                    "HELP" => helps.insert(name.to_owned(), text.to_owned()),
                    "TYPE" => scrape.kinds.insert(name.to_owned(), text.to_owned()),
                    _ => panic!("neither HELP nor TYPE: {line}"),
                };
                assert!(!text.is_empty() && before.is_none(), "empty or duplicate comment: {line}");
                continue;
            }
            let (series, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("no value: {line}"));
            let (name, labels) = series.split_once('{').unwrap_or_else(|| panic!("no label: {line}"));
            let family = scrape.family(name).unwrap_or_else(|| panic!("a value before its TYPE: {line}"));
            assert!(helps.contains_key(family), "no HELP: {line}");
            let labels = labels.strip_suffix('}').unwrap_or_else(|| panic!("unterminated labels: {line}"));
            let mut names = Vec::new();
            for label in labels.split("\",") {
                let (label, value) = label.split_once("=\"").unwrap_or_else(|| panic!("{line}"));
                assert!(!value.trim_end_matches('"').contains(['"', '\n']), "{line}");
                names.push(label);
            }
            assert_eq!(lint(family, &scrape.kinds[family], &names), None, "{line}");
            let value: f64 = value.parse().unwrap_or_else(|_| panic!("not a number: {line}"));
            assert_eq!(scrape.values.insert(series.to_owned(), value), None, "duplicate series: {line}");
        }
        scrape
    }

    /// The family that a series belongs to.
    fn family<'a>(&self, name: &'a str) -> Option<&'a str> {
        let histogram = || {
            let family = HISTOGRAM_SUFFIXES.iter().find_map(|part| name.strip_suffix(part))?;
            (self.kinds.get(family)? == "histogram").then_some(family)
        };
        if self.kinds.contains_key(name) { Some(name) } else { histogram() }
    }

    #[track_caller]
    pub(crate) fn value(&self, series: &str) -> f64 {
        *self.values.get(series).unwrap_or_else(|| panic!("{series} is missing: {:#?}", self.values.keys()))
    }

    /// Returns the monotonic series: counters and histograms.
    pub(crate) fn counters(&self) -> impl Iterator<Item = (&String, f64)> {
        let is_counter = |series: &str| {
            let family = self.family(series.split('{').next().unwrap_or_default());
            family.is_some_and(|family| self.kinds[family] != "gauge")
        };
        self.values
            .iter()
            .filter(move |(series, _)| is_counter(series))
            .map(|(series, value)| (series, *value))
    }
}

/// Returns the problem that `promtool check metrics` would report for a family and the labels of one of its
/// series.
pub(crate) fn lint(name: &str, kind: &str, labels: &[&str]) -> Option<String> {
    let is_snake_case = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_lowercase())
            && name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
    };
    let stem = name.strip_suffix("_total").unwrap_or(name);
    let words: Vec<&str> = stem.split('_').collect();
    let is_total = stem != name;
    let reserved_labels: &[&str] = if kind == "histogram" { &["quantile"] } else { &["le", "quantile"] };
    if !["counter", "gauge", "histogram"].contains(&kind) {
        return Some(format!("{kind} is not a metric type"));
    }
    if !is_snake_case(name) || !labels.iter().all(|label| is_snake_case(label)) {
        return Some("not in snake case".into());
    }
    if is_total != (kind == "counter") {
        return Some("counters end in _total, and nothing else does".into());
    }
    if HISTOGRAM_SUFFIXES.iter().any(|part| name.ends_with(part))
        || labels.iter().any(|one| reserved_labels.contains(one))
    {
        return Some("a name that is reserved for parts of a histogram or summary".into());
    }
    if words.iter().any(|word| ["counter", "gauge", "histogram", "summary", "untyped"].contains(word)) {
        return Some("the type is in the name".into());
    }
    if let Some(word) = words.iter().find(|word| ABBREVIATIONS.contains(word)) {
        return Some(format!("{word} abbreviates a unit"));
    }
    for (index, word) in words.iter().enumerate() {
        match base_unit(word) {
            Some(base) if base != *word => return Some(format!("use {base} instead of {word}")),
            Some(_) if index + 1 < words.len() => return Some(format!("{word} is a unit, and comes last")),
            Some(_) | None => {}
        }
    }
    None
}

const ABBREVIATIONS: [&str; 14] =
    ["s", "ms", "us", "ns", "sec", "b", "kb", "mb", "gb", "tb", "pb", "m", "h", "d"];

/// Returns the base unit if `word` is a unit of time or size.
fn base_unit(word: &str) -> Option<&'static str> {
    const PREFIXES: [&str; 13] = [
        "", "nano", "micro", "milli", "kilo", "kibi", "mega", "mebi", "giga", "gibi", "tera", "tebi", "peta",
    ];
    PREFIXES.iter().find_map(|prefix| match word.strip_prefix(prefix)? {
        "seconds" | "minutes" | "hours" | "days" | "weeks" => Some("seconds"),
        "bytes" | "bits" => Some("bytes"),
        _ => None,
    })
}
