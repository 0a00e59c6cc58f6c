//! Starts `kv` processes in a temporary directory.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;

use kv::client::{Client, ClientOptions, Command};
use kv::process::{Process, free_addresses};
use openconsensus_bench::{Failure, Link};
use tempfile::TempDir;

/// A build of `kv`.
pub(crate) struct Program {
    pub(crate) name: String,
    path: PathBuf,
    is_smoke: bool,
}

impl Program {
    /// The builds that are given as `NAME=PATH`, or else this executable.
    pub(crate) fn all(named: &[String], is_smoke: bool) -> Result<Vec<Self>, Failure> {
        if named.is_empty() {
            return Ok(vec![Self { name: "kv".into(), path: std::env::current_exe()?, is_smoke }]);
        }
        let program = |named: &String| {
            let (name, path) = named.split_once('=').ok_or("--kv should be NAME=PATH")?;
            Ok(Self { name: name.into(), path: path.into(), is_smoke })
        };
        named.iter().map(program).collect()
    }
}

/// A cluster that has accepted a write. Dropping it kills its processes.
pub(crate) struct Cluster {
    pub(crate) processes: Vec<Process>,
    addresses: Vec<String>,
    _directory: TempDir,
}

impl Cluster {
    /// With a `link`, the nodes reach each other through it. Clients connect directly.
    pub(crate) async fn start(program: &Program, nodes: usize, link: Option<Link>) -> Result<Self, Failure> {
        let directory = tempfile::tempdir()?;
        let addresses: Vec<_> = free_addresses(nodes)?.iter().map(ToString::to_string).collect();
        let members: Vec<_> = (1..).zip(&addresses).map(|(id, address)| format!("{id}={address}")).collect();
        let mut processes = Vec::new();
        for (id, address) in (1..).zip(&addresses) {
            let mut args: Vec<OsString> = vec!["serve".into(), "--data-dir".into()];
            args.push(directory.path().join(format!("node-{id}")).into());
            args.extend(
                ["--id", &format!("{id}"), "--listen", address, "--init", &members.join(",")].map(Into::into),
            );
            if let Some(link) = link {
                let peers = (1..).zip(&addresses).filter(|(peer, _)| *peer != id);
                let routes = peers.map(|(peer, address)| Ok(format!("{peer}={}", link.to(address.clone())?)));
                args.extend(
                    ["--peer-via", &routes.collect::<io::Result<Vec<_>>>()?.join(",")].map(Into::into),
                );
            }
            if program.is_smoke {
                // An unoptimized leader on a busy machine misses the default timeout.
                args.extend(["--election-timeout-ms", "1000"].map(Into::into));
            }
            let mut process = Process::new(&program.path, directory.path().join(format!("node-{id}.log")));
            process.start(&args)?;
            processes.push(process);
        }
        let cluster = Self { processes, addresses, _directory: directory };
        cluster.client().apply(put(0, &[])).await?;
        Ok(cluster)
    }

    /// A client with connections of its own.
    pub(crate) fn client(&self) -> Client {
        Client::new(self.addresses.clone(), ClientOptions::default())
    }
}

pub(crate) fn key(number: u64) -> String {
    format!("key-{number:08}")
}

pub(crate) fn put(number: u64, value: &[u8]) -> Command {
    Command::Put { key: key(number), value: value.to_vec() }
}

/// Bytes that cannot be compressed.
pub(crate) fn value(bytes: usize) -> Vec<u8> {
    std::iter::repeat_with(|| fastrand::u8(..)).take(bytes).collect()
}
