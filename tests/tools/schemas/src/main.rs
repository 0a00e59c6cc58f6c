//! Generates Rust code from the protobuf schemas. The code is checked in next to them, so that builds need no
//! protobuf compiler, and a test checks that it is up to date.
//!
//! After changing a schema, run:
//!
//! ```sh
//! cd tests/tools/schemas && cargo run
//! ```

#![forbid(unsafe_code)]

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};

use tonic_prost_build::Builder;

/// Generated files and their contents.
type Files = Vec<(PathBuf, Vec<u8>)>;

/// The types of `admin.proto` that `kv.proto` declares too, so that its clients need only one file.
const SHARED_WITH_KV: &[&str] = &["Failure", "BeginSessionRequest", "Session", "Consistency"];

fn generate() -> Result<Files, Box<dyn Error>> {
    let builder = tonic_prost_build::configure;
    // `Bytes` fields are slices of the received frame, so decoding copies no payload.
    let raft = builder().bytes(".").codec_path("crate::codec::RequestCodec");
    let mut kv = builder().btree_map(".").codec_path("crate::proto::LimitedCodec");
    for name in SHARED_WITH_KV {
        kv = kv.extern_path(format!(".kv.v1.{name}"), format!("::openconsensus_service::proto::{name}"));
    }
    // The service crate routes its calls itself, which compiles faster.
    let messages = || builder().build_client(false).build_server(false);
    let mut admin = messages().btree_map(".");
    // The CLI also prints these messages as JSON.
    let derive = "#[derive(serde::Serialize, serde::Deserialize)]";
    for message in [
        "NodeStatus",
        "Membership",
        "Member",
        "PeerStatus",
        "PeerError",
        "Counters",
        "Latency",
        "Queues",
        "NodeHealth",
        "Fault",
        "ReplicaDigest",
        "Zone",
        "ZonesResponse",
    ] {
        admin = admin.message_attribute(format!(".openconsensus.admin.v1.{message}"), derive);
    }
    // These may grow.
    for name in ["StatusResponse", "Condition", "Losses", "NodeLoss"] {
        admin = admin.type_attribute(format!(".openconsensus.admin.v1.{name}"), "#[non_exhaustive]");
    }
    let data = messages().bytes(".").extern_path(".openconsensus.admin.v1", "crate::proto");
    let shards = builder().codec_path("crate::api::LimitedCodec");
    Ok(vec![
        compile("network-grpc/proto", "openconsensus/v1/raft.proto", "openconsensus.v1.rs", raft)?,
        compile("service/proto", "admin.proto", "openconsensus.admin.v1.rs", admin)?,
        describe("service/proto", "admin.proto", "openconsensus.admin.v1.binpb")?,
        compile("service/proto", "discovery.proto", "openconsensus.discovery.v1.rs", messages())?,
        describe("service/proto", "discovery.proto", "openconsensus.discovery.v1.binpb")?,
        compile("service/proto", "data.proto", "openconsensus.data.v1.rs", data)?,
        describe("service/proto", "data.proto", "openconsensus.data.v1.binpb")?,
        compile("examples/kv/proto", "kv.proto", "kv.v1.rs", kv)?,
        describe("examples/kv/proto", "kv.proto", "kv.v1.binpb")?,
        compile("examples/shards/proto", "shards.proto", "shards.v1.rs", builder().bytes("."))?,
        compile("examples/shards/proto", "api.proto", "shards.api.v1.rs", shards)?,
        describe("examples/shards/proto", "api.proto", "shards.api.v1.binpb")?,
    ])
}

fn compile(
    directory: &str,
    schema: &str,
    code: &str,
    builder: Builder,
) -> Result<(PathBuf, Vec<u8>), Box<dyn Error>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(directory);
    let out = tempfile::tempdir()?;
    builder.out_dir(out.path()).compile_fds(protox::compile([schema], [&directory])?)?;
    Ok((directory.join(code), fs::read(out.path().join(code))?))
}

/// The encoded `FileDescriptorSet` that server reflection serves.
fn describe(directory: &str, schema: &str, output: &str) -> Result<(PathBuf, Vec<u8>), Box<dyn Error>> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(directory);
    let mut compiler = protox::Compiler::new([&directory])?;
    compiler.include_imports(true).open_file(schema)?;
    Ok((directory.join(output), compiler.encode_file_descriptor_set()))
}

fn main() -> Result<(), Box<dyn Error>> {
    for (path, code) in generate()? {
        fs::write(path, code)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// kv encodes these types with the code that is generated from `admin.proto`.
    #[test]
    fn shared_types_are_equal_in_both_schemas() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
        let declaration = |directory: &str, schema: &str, name: &str| {
            let file = protox::compile([schema], [root.join(directory)]).unwrap().file.remove(0);
            let message = file.message_type.iter().find(|message| message.name() == name);
            let enumeration = file.enum_type.iter().find(|enumeration| enumeration.name() == name);
            assert!(message.is_some() || enumeration.is_some(), "{schema} lacks {name}");
            format!("{message:?} {enumeration:?}").replace(file.package(), "")
        };
        for name in SHARED_WITH_KV {
            assert_eq!(
                declaration("examples/kv/proto", "kv.proto", name),
                declaration("service/proto", "admin.proto", name)
            );
        }
    }

    #[test]
    fn generated_code_is_up_to_date() {
        for (path, code) in generate().unwrap() {
            let is_equal = fs::read(&path).is_ok_and(|checked_in| checked_in == code);
            assert!(is_equal, "{} is outdated: run `cargo run` in `tests/tools/schemas`", path.display());
        }
    }
}
