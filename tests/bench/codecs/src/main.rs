//! Compares serde formats as entry codecs: which type shapes survive a round trip, encoded size, and time.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use openconsensus_bench::{Contender, Failure, Options, Report, Sample, parameters};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

const FORMATS: [&str; 5] = ["rmp-serde", "postcard", "ciborium", "minicbor-serde", "serde_json"];
/// Round trips between two readings of the clock.
const ITERATIONS: u32 = 200;

#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    Put {
        key: String,
        #[serde(with = "serde_bytes")]
        value: Vec<u8>,
        lease: Option<u64>,
    },
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u64),
    Text(String),
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged<T> {
    Set { value: T },
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Optional {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Flattened {
    id: u64,
    #[serde(flatten)]
    rest: BTreeMap<String, u64>,
}

/// Returns the decoded value and the encoded size.
fn round_trip<T: Serialize + DeserializeOwned>(format: &str, value: &T) -> Option<(T, usize)> {
    let mut bytes = Vec::with_capacity(1024);
    let decoded = match format {
        "postcard" => {
            postcard::to_io(value, &mut bytes).ok()?;
            postcard::from_bytes(&bytes).ok()?
        }
        "rmp-serde" => {
            rmp_serde::encode::write_named(&mut bytes, value).ok()?;
            rmp_serde::from_slice(&bytes).ok()?
        }
        "ciborium" => {
            ciborium::into_writer(value, &mut bytes).ok()?;
            ciborium::from_reader(&bytes[..]).ok()?
        }
        "minicbor-serde" => {
            value.serialize(&mut minicbor_serde::Serializer::new(&mut bytes)).ok()?;
            minicbor_serde::from_slice(&bytes).ok()?
        }
        _ => {
            serde_json::to_writer(&mut bytes, value).ok()?;
            serde_json::from_slice(&bytes).ok()?
        }
    };
    Some((decoded, bytes.len()))
}

fn survives<T: Serialize + DeserializeOwned + PartialEq>(format: &str, value: T) -> bool {
    round_trip(format, &value).is_some_and(|(decoded, _)| decoded == value)
}

fn failing_shapes(format: &str) -> Vec<&'static str> {
    let shapes = [
        ("Value", survives(format, serde_json::json!({"a": [1, -2, 0.5, null]}))),
        ("untagged", survives(format, [Untagged::Number(1), Untagged::Text("a".into())])),
        ("tag", survives(format, Tagged::Set { value: 1 })),
        ("enum in tag", survives(format, Tagged::Set { value: Ok::<(), u8>(()) })),
        ("IpAddr in tag", survives(format, Tagged::Set { value: IpAddr::from([127, 0, 0, 1]) })),
        ("skip_serializing_if", survives(format, Optional { note: None })),
        ("flatten", survives(format, Flattened { id: 1, rest: [("a".into(), 2)].into() })),
        ("u128", survives(format, u128::MAX)),
        ("tuple key", survives(format, BTreeMap::from([((1, 2), 3)]))),
        ("infinity", survives(format, f64::INFINITY)),
        ("Some(None)", survives(format, Some(None::<u8>))),
    ];
    shapes.into_iter().filter(|(_, survives)| !survives).map(|(shape, _)| shape).collect()
}

fn measure(format: &str, duration: Duration) -> Result<Sample, Failure> {
    let put = Command::Put { key: "user/0123456789".into(), value: (0..100).collect(), lease: Some(7) };
    let (_, bytes) = round_trip(format, &put).ok_or("a put does not survive a round trip")?;
    let (start, mut count) = (Instant::now(), 0.0);
    while start.elapsed() < duration {
        (0..ITERATIONS).for_each(|_| drop(black_box(round_trip(format, black_box(&put)))));
        count += f64::from(ITERATIONS);
    }
    Ok(Sample::new()
        .with("round_trip_ns", start.elapsed().as_secs_f64() * 1e9 / count)
        .with("encoded_bytes", bytes as f64))
}

fn main() -> Result<(), Failure> {
    let options: Options = clap::Parser::parse();
    let (mut report, duration) = (Report::new("codecs", &options), options.duration());
    let mut contenders: [Contender<'_>; _] =
        FORMATS.map(|format| (format, Box::new(move |_| measure(format, duration)) as _));
    report.compare(parameters! { value_bytes: 100 }, &mut contenders)?;
    for format in FORMATS {
        println!("{format:15} fails: {}", failing_shapes(format).join(", "));
    }
    report.finish()
}
