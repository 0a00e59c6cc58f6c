//! What the ports of a host process admit.

use std::path::Path;
use std::process::Command;

use clap::Parser;
use openconsensus_service::unstable::cli::{CertsArgs, certs};

use crate::host::{Host, SHARDS};

/// Writes the certificates of `kv certs` for host 1.
pub(crate) fn write_certificates(dir: &Path) {
    #[derive(Parser)]
    struct Certs {
        #[command(flatten)]
        args: CertsArgs<shards::cli::TlsVariables>,
    }
    certs(&Certs::parse_from(["certs", "--cluster", "shards", dir.to_str().unwrap(), "1"]).args).unwrap();
}

fn command(dir: &Path, line: &str) -> Command {
    let mut command = Command::new(SHARDS);
    command.current_dir(dir).args(line.split_whitespace());
    command
}

fn tls(name: &str) -> String {
    format!("--tls-ca ca.pem --tls-cert {name}.pem --tls-key {name}-key.pem")
}

#[test]
fn client_certificate_administers_only_by_an_explicit_word() {
    for word in ["", "--tls-clients-administer"] {
        let dir = tempfile::tempdir().unwrap();
        write_certificates(dir.path());
        let serve = format!("serve 1 --listen 127.0.0.1:0 --data-dir data {} {word}", tls("node-1"));
        let host = Host::spawn(&mut command(dir.path(), &serve));
        let run = |name: &str, line: &str| {
            let line = format!("{line} --timeout 60 --hosts {} {}", host.address(), tls(name));
            let output = command(dir.path(), &line).output().unwrap();
            (output.status.code(), String::from_utf8(output.stderr).unwrap())
        };
        for line in ["put a 1", "txn b=1 c=2", "get a", "export", "status", "regions"] {
            assert_eq!(run("client", line).0, Some(0), "{line}");
        }
        assert_eq!(run("admin", "balance").0, Some(0));
        if !word.is_empty() {
            assert_eq!(run("client", "balance").0, Some(0));
            continue;
        }
        for line in ["balance", "drain 1", "split m", "merge 1", "lead 1 1", "move 1 1 2"] {
            let (code, error) = run("client", line);
            assert!(
                code == Some(5) && error.contains("admin.shards.openconsensus"),
                "{line}: {code:?}, {error}"
            );
        }
    }
}

#[tokio::test]
async fn exposing_the_metrics_opens_no_other_port() {
    let dir = tempfile::tempdir().unwrap();
    let serve =
        |flags: &str| Host::spawn(&mut command(dir.path(), &format!("serve 1 --data-dir data {flags}")));
    let error = serve("--listen 127.0.0.1:0 --metrics 0.0.0.0:0").exits_with(2).await;
    assert!(error.contains("--expose-monitoring"), "{error}");
    let error = serve("--listen 0.0.0.0:0 --metrics 0.0.0.0:0 --expose-monitoring").exits_with(2).await;
    assert!(error.contains("configure TLS or pass --insecure"), "{error}");
    assert!(serve("--listen 127.0.0.1:0 --metrics 0.0.0.0:0 --expose-monitoring").ready.is_some());
}
