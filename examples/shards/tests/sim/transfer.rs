//! Bulk transfers to and from a host process.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::Duration;

use openconsensus_harness::{Proxy, Shape};
use shards::grpc::Grpc;

use crate::host::{Host, SHARDS};

fn shards(dir: &Path, args: &str) -> Command {
    let mut command = Command::new(SHARDS);
    command.args(args.split(' ')).current_dir(dir);
    command
}

fn serve(dir: &Path, data_dir: &str, listen: &str) -> (Host, String) {
    let host = Host::spawn(&mut shards(dir, &format!("serve 1 --listen {listen} --data-dir {data_dir}")));
    let address = host.address();
    (host, address)
}

#[track_caller]
fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs a long run"]
fn any_keys_survive_export_import_and_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let run = |address: &str, args: &str| shards(dir, args).env("SHARDS_HOSTS", address).output().unwrap();
    let lines = "\tempty\n \t \na\t1\\r\n\\xef\\xbb\\xbfa\t\n\\xff\t\\x00\\xfe\n";
    fs::write(dir.join("windows.tsv"), format!("\u{feff}{}\r\n", lines.replace('\n', "\r\n"))).unwrap();
    let ((_source, from), (target, to)) = (serve(dir, "a", "127.0.0.1:0"), serve(dir, "b", "127.0.0.1:0"));
    assert_eq!(succeeded(run(&from, "import windows.tsv --escaped")), "5 pairs\n");
    succeeded(run(&from, "export pairs.jsonl"));
    succeeded(run(&to, "import pairs.jsonl"));
    assert_eq!(run(&to, "compact --data-dir b").status.code(), Some(5));
    drop(target);
    succeeded(run(&to, "compact --data-dir b"));
    let _target = serve(dir, "b", &to);
    assert_eq!(succeeded(run(&to, "export")).replace("\t#escaped\n", "\n"), lines);
    #[cfg(unix)]
    for name in ["pairs.jsonl", "b", "b/regions.redb"] {
        assert_eq!(
            std::os::unix::fs::MetadataExt::mode(&dir.join(name).metadata().unwrap()) & 0o77,
            0,
            "{name}"
        );
    }
}

#[tokio::test]
#[ignore = "needs a long run"]
async fn a_value_that_takes_seconds_to_transfer_can_be_written_and_read() {
    let dir = tempfile::tempdir().unwrap();
    let (_host, address) = serve(dir.path(), "a", "127.0.0.1:0");
    let shape = Shape { per_byte: Duration::from_secs(1) / 400_000, backpressure: true, ..Shape::default() };
    let link = Proxy::shaped(&address, shape).await.unwrap();
    let transport = Grpc::new(None).via([(address.clone(), link.address.clone())].into());
    let client = transport.client(vec![address]).with_timeout(Duration::from_mins(1));
    let value = Some(vec![7; 900_000]);
    client.put(b"k", value.clone()).await.unwrap();
    assert!(client.get(b"k").await.unwrap() == value);
}
