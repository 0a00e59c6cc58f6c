//! The processes of a rollout: their flags, volumes and readiness.

use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use openconsensus_harness::{Process, tail};
use openconsensus_service::{ClientOptions, Tls, TlsConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::Rollout;
use super::network::{LISTEN_PORT, METRICS_PORT, Network, PUBLIC_PORT};
use super::scenario::{Mistake, Scenario};
use crate::Error;
use crate::processes::{STOP_TIMEOUT, message};

/// The position of the witness, if there is one.
const WITNESS: usize = 2;
const CLUSTER: &str = "lease";
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Frequent snapshots make an empty node catch up from one.
const SETTINGS: &str = "--log info --election-timeout-ms 1000 --snapshot-after 100 --log-keep-entries 10 \
    --log-hold-entries 100 --log-segment-bytes 65536 --disk-reserve-bytes 0";
const AUTOPILOT: &str = "--autopilot 3 --autopilot-stable-seconds 0.5 --autopilot-dead-seconds 2";

/// A node, as its orchestrator knows it.
#[derive(Debug)]
pub(super) struct Node {
    /// Which of the three nodes it is, or replaces. That decides its zone and kind.
    pub(super) position: usize,
    pub(super) machine: Ipv4Addr,
    /// The machine that it has left with its volume.
    pub(super) former_machine: Option<Ipv4Addr>,
    /// The mistake of its last start.
    pub(super) mistake: Option<Mistake>,
    /// Whether its volume has recorded a mistake.
    pub(super) is_marked: bool,
    /// Whether it has been ready since its last start.
    pub(super) was_ready: bool,
    /// The machine that it advertises and those in its list, unless the fleet decides them.
    pub(super) claims: Option<(Ipv4Addr, Vec<Ipv4Addr>)>,
    pub(super) volume: PathBuf,
    is_witness: bool,
    process: Process,
    proxy: JoinSet<()>,
}

#[derive(Debug)]
pub(super) struct Fleet<'a> {
    rollout: &'a Rollout,
    scenario: Scenario,
    pub(super) network: Network,
    /// Those that should run.
    pub(super) nodes: Vec<Node>,
    /// Those of all nodes so far.
    logs: Vec<PathBuf>,
}

pub(super) fn address(machine: Ipv4Addr) -> String {
    format!("{machine}:{PUBLIC_PORT}")
}

impl<'a> Fleet<'a> {
    pub(super) fn new(rollout: &'a Rollout, scenario: Scenario) -> Result<Self, Error> {
        for name in ["certs", "other-certs"] {
            let mut command = Command::new(&rollout.program);
            command.arg("certs").arg(rollout.folder.join(name)).args(["--cluster", CLUSTER]);
            let output = command.output().map_err(message)?;
            if !output.status.success() {
                return Err(format!("cannot create certificates: {output:?}"));
            }
        }
        Ok(Self { rollout, scenario, network: Network::new(), nodes: Vec::new(), logs: Vec::new() })
    }

    /// Adds a stopped, empty node on a new machine, and returns its index.
    pub(super) fn add(&mut self, position: usize) -> usize {
        let machine = self.network.allocate();
        let log = self.rollout.folder.join(format!("{machine}.log"));
        self.logs.push(log.clone());
        self.nodes.push(Node {
            position,
            machine,
            former_machine: None,
            mistake: None,
            is_marked: false,
            was_ready: false,
            claims: None,
            is_witness: false,
            volume: self.rollout.folder.join(machine.to_string()),
            process: Process::new(&self.rollout.program, log),
            proxy: JoinSet::new(),
        });
        self.nodes.len() - 1
    }

    /// Starts a node with the addresses of all current nodes, unless `mistake` says otherwise.
    pub(super) async fn start(
        &mut self,
        index: usize,
        mistake: Option<Mistake>,
        more: &[&str],
    ) -> Result<(), Error> {
        let node = &mut self.nodes[index];
        node.mistake = mistake;
        node.is_marked |= !node.volume.exists() && mistake.is_some_and(Mistake::marks_volume);
        node.is_witness = match mistake {
            Some(Mistake::AllWitnesses) => true,
            Some(Mistake::NoWitness) => false,
            _ => self.scenario.has_witness && node.position == WITNESS,
        };
        let mut args = self.flags(index);
        args.extend(more.iter().map(OsString::from));
        let Node { machine, process, proxy, .. } = &mut self.nodes[index];
        self.network.open(*machine, proxy).await.map_err(message)?;
        let start = || process.start(&args).map(|()| process.id().expect("it has just started"));
        self.network.register(*machine, start).map_err(message)
    }

    fn flags(&mut self, index: usize) -> Vec<OsString> {
        let Node { position, machine, mistake, is_witness, .. } = self.nodes[index];
        let (own, mut nowhere) = (address(machine), || address(self.network.allocate()));
        let advertise = match mistake {
            Some(Mistake::AdvertiseNowhere) => nowhere(),
            Some(Mistake::AdvertiseOther) => address(self.nodes[(index + 1) % self.nodes.len()].machine),
            _ => own.clone(),
        };
        let peers = match mistake {
            Some(Mistake::PeersNowhere) => vec![own, nowhere(), nowhere()],
            Some(Mistake::PeersSelf | Mistake::PeersSelfAndCut) => vec![own],
            _ => self.nodes.iter().map(|node| address(node.machine)).collect(),
        };
        let (advertise, peers) = match &self.nodes[index].claims {
            Some((advertised, listed)) => {
                (address(*advertised), listed.iter().copied().map(address).collect())
            }
            None => (advertise, peers),
        };
        let mut line = format!(
            "serve --listen {machine}:{LISTEN_PORT} --metrics {machine}:{METRICS_PORT} --advertise {advertise} --peers {} \
             --cluster {} {SETTINGS} {} {}",
            peers.join(","),
            if mistake == Some(Mistake::OtherCluster) { "other" } else { CLUSTER },
            if self.scenario.has_autopilot { AUTOPILOT } else { "" },
            if is_witness { "--witness" } else { "" },
        );
        if self.scenario.commit_zones.is_some() {
            line += &format!(" --zone zone{}", if mistake == Some(Mistake::SameZone) { 0 } else { position });
        }
        let mut args: Vec<OsString> = line.split_whitespace().map(OsString::from).collect();
        args.extend(["--data-dir".into(), self.nodes[index].volume.clone().into()]);
        if self.scenario.has_tls != (mistake == Some(Mistake::Tls)) {
            let certs = if mistake == Some(Mistake::OtherCa) { "other-certs" } else { "certs" };
            args.extend(self.tls_flags(certs));
        }
        args
    }

    fn tls_flags(&self, certs: &str) -> impl Iterator<Item = OsString> {
        let files = [("--tls-cert", "node.pem"), ("--tls-key", "node-key.pem"), ("--tls-ca", "ca.pem")];
        let certs = self.folder().join(certs);
        files.into_iter().flat_map(move |(flag, file)| [flag.into(), certs.join(file).into()])
    }

    pub(super) fn folder(&self) -> &Path {
        &self.rollout.folder
    }

    /// Runs a command of the program to its end. It gets a certificate if it `is_client` of a cluster with
    /// TLS.
    pub(super) fn run(&self, args: &[&str], is_client: bool) -> Result<(), Error> {
        let tls = self.tls_flags("certs").filter(|_| is_client && self.scenario.has_tls);
        // The proxies run on other threads of the runtime meanwhile.
        let output = Command::new(&self.rollout.program).args(args).args(tls).output().map_err(message)?;
        output.status.success().ok_or_else(|| format!("{args:?} has failed: {output:?}"))
    }

    pub(super) fn client_options(&self) -> Result<ClientOptions, Error> {
        let [cert, key, ca] =
            ["admin.pem", "admin-key.pem", "ca.pem"].map(|file| self.rollout.folder.join("certs").join(file));
        let tls = self.scenario.has_tls.then(|| Tls::new(TlsConfig::new(CLUSTER, cert, key, ca)));
        Ok(ClientOptions {
            timeout: Duration::from_secs(4),
            tls: tls.transpose().map_err(|error| error.to_string())?,
            ..ClientOptions::default()
        })
    }

    /// Where a load balancer sends clients: to the full replicas that have been ready.
    pub(super) fn endpoints(&self) -> Vec<String> {
        let serving = self.nodes.iter().filter(|node| node.was_ready && !node.is_witness);
        serving.map(|node| address(node.machine)).collect()
    }

    /// Probes all nodes at once. The error has the responses of those that are not ready.
    pub(super) async fn probe(&mut self) -> Result<(), Error> {
        let route = &self.rollout.route;
        let responses = futures::future::join_all(self.nodes.iter_mut().map(|node| node.probe(route))).await;
        let unready: Vec<Error> = responses.into_iter().filter_map(Result::err).collect();
        unready.is_empty().ok_or_else(|| unready.join("; "))
    }

    pub(super) fn has_panicked(&self) -> bool {
        self.logs
            .iter()
            .any(|log| std::fs::read_to_string(log).is_ok_and(|text| text.contains("panicked at")))
    }

    pub(super) fn log_tails(&self) -> String {
        let tail = |log: &PathBuf| format!("\n--- {}\n{}", log.display(), tail(log, 8).unwrap_or_default());
        self.logs.iter().map(tail).collect()
    }
}

impl Node {
    /// Ends the process with SIGTERM, or else with SIGKILL.
    pub(super) async fn stop(&mut self, is_graceful: bool) -> Result<(), Error> {
        self.was_ready = false;
        if is_graceful && self.is_running() {
            self.process.terminate(STOP_TIMEOUT).await.map_err(message)?;
        }
        self.process.kill().await.map_err(message)?;
        self.proxy.shutdown().await;
        Ok(())
    }

    /// Sets the volume aside, for diagnosis.
    pub(super) fn wipe(&mut self) {
        self.volume.as_mut_os_string().push("+");
        self.is_marked = false;
    }

    pub(super) fn is_running(&mut self) -> bool {
        self.process.ended().is_ok() && self.process.is_started()
    }

    pub(super) async fn probe(&mut self, route: &str) -> Result<(), Error> {
        let machine = self.machine;
        if !self.is_running() {
            self.proxy.shutdown().await;
            return Err(format!("{machine} has exited"));
        }
        let get = async {
            let (mut stream, mut response) =
                (TcpStream::connect((machine, METRICS_PORT)).await?, String::new());
            stream.write_all(format!("GET {route} HTTP/1.0\r\n\r\n").as_bytes()).await?;
            stream.read_to_string(&mut response).await.map(|_| response)
        };
        let response = tokio::time::timeout(PROBE_TIMEOUT, get).await.unwrap_or_else(|late| Err(late.into()));
        let response = response.map_err(|error| format!("{machine}: {error}"))?;
        if response.split(' ').nth(1) != Some("200") {
            return Err(format!(
                "{machine}: {}",
                response.rsplit("\r\n\r\n").next().unwrap_or_default().trim()
            ));
        }
        self.was_ready = true;
        Ok(())
    }
}
