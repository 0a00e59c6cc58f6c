//! A network in which each machine has a loopback address of its own, and any pair of machines can be cut.
//!
//! A node advertises a proxy, which finds the calling process in `/proc`. So a cut affects every call between
//! two nodes, also those of discovery, without a flag on either. Clients are never cut.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::{fs, io};

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::scenario::Cut;

/// The ports of each machine: the proxy, the node, and its probes.
pub(super) const PUBLIC_PORT: u16 = 31_400;
pub(super) const LISTEN_PORT: u16 = 31_401;
pub(super) const METRICS_PORT: u16 = 31_402;

#[derive(Debug)]
pub(super) struct Network {
    last_address: Ipv4Addr,
    state: watch::Sender<State>,
}

#[derive(Clone, Debug, Default)]
struct State {
    /// The process that runs on each machine.
    processes: BTreeMap<Ipv4Addr, u32>,
    rule: Option<Rule>,
    /// The machines that the rule calls new.
    new: BTreeSet<Ipv4Addr>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Rule {
    pub(super) cut: Cut,
    /// The machine of [`Cut::FromLast`].
    pub(super) last: Ipv4Addr,
    pub(super) hangs: bool,
}

impl Network {
    /// A random subnet, so that concurrent runs do not meet.
    pub(super) fn new() -> Self {
        let last_address = Ipv4Addr::new(127, fastrand::u8(1..255), fastrand::u8(..), 0);
        Self { last_address, state: watch::Sender::default() }
    }

    /// The address of a new machine.
    pub(super) fn allocate(&mut self) -> Ipv4Addr {
        self.last_address = (self.last_address.to_bits() + 1).into();
        self.last_address
    }

    /// Applies `rule` to the connections that are made from now on by or to `machine`.
    pub(super) fn cut(&self, machine: Ipv4Addr, rule: Rule) {
        self.state.send_modify(|state| {
            state.rule = Some(rule);
            state.new.insert(machine);
        });
    }

    pub(super) fn heal(&self) {
        self.state.send_modify(|state| (state.rule, state.new) = (None, BTreeSet::new()));
    }

    /// Runs `start`, which returns a process id, before any connection of that process is examined.
    pub(super) fn register(
        &self,
        machine: Ipv4Addr,
        start: impl FnOnce() -> io::Result<u32>,
    ) -> io::Result<()> {
        let mut started = Ok(());
        self.state.send_modify(|state| started = start().map(|id| _ = state.processes.insert(machine, id)));
        started
    }

    /// Opens the proxy of `machine`. Shutting the task down closes its port and its connections.
    pub(super) async fn open(&self, machine: Ipv4Addr, tasks: &mut JoinSet<()>) -> io::Result<()> {
        let (listener, state) = (TcpListener::bind((machine, PUBLIC_PORT)).await?, self.state.subscribe());
        tasks.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                tokio::select! {
                    Ok((from, caller)) = listener.accept() => {
                        connections.spawn(connection(from, caller, machine, state.clone()));
                    }
                    Some(_) = connections.join_next() => {}
                    else => {}
                }
            }
        });
        Ok(())
    }
}

impl State {
    fn blocks(&self, from: Ipv4Addr, to: Ipv4Addr) -> bool {
        let Some(Rule { cut, last, .. }) = self.rule.filter(|_| from != to) else { return false };
        let (is_from_new, is_to_new) = (self.new.contains(&from), self.new.contains(&to));
        match cut {
            Cut::FromOld => is_from_new != is_to_new,
            Cut::Inbound => is_to_new,
            Cut::Outbound => is_from_new,
            Cut::AmongNew => is_from_new && is_to_new,
            Cut::FromLast => is_from_new && to == last || is_to_new && from == last,
        }
    }

    /// Whether a cut machine has opened the connection from `caller` to the proxy of `to`.
    fn blocks_connection(&self, caller: SocketAddr, to: Ipv4Addr) -> bool {
        let mut suspects = self.processes.iter().filter(|(from, _)| self.blocks(**from, to)).peekable();
        if suspects.peek().is_none() {
            return false;
        }
        // A socket that is missing has been closed, or the table changed while it was read.
        let Some(socket) = (0..3).find_map(|_| socket_name(caller, to)) else { return true };
        suspects.any(|(_, process)| {
            let mut files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
            files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == &*socket))
        })
    }
}

/// The target of a descriptor's link in `/proc`, for the calling end of a connection.
fn socket_name(caller: SocketAddr, to: Ipv4Addr) -> Option<String> {
    let remote = format!("{:08X}:{PUBLIC_PORT:04X}", u32::from_ne_bytes(to.octets()));
    let ends = format!(":{:04X} {remote} ", caller.port());
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let inode = table.lines().find(|line| line.contains(&ends))?.split_whitespace().nth(9)?;
    Some(format!("socket:[{inode}]"))
}

async fn connection(
    mut from: TcpStream,
    caller: SocketAddr,
    to: Ipv4Addr,
    mut state: watch::Receiver<State>,
) -> Option<()> {
    let now = state.borrow().clone();
    let hangs = now.rule.is_some_and(|rule| rule.hangs);
    if tokio::task::spawn_blocking(move || now.blocks_connection(caller, to)).await.ok()? {
        return state.wait_for(|state| !hangs || state.rule.is_none()).await.ok().map(drop);
    }
    let mut node = TcpStream::connect((to, LISTEN_PORT)).await.ok()?;
    from.set_nodelay(true).and(node.set_nodelay(true)).ok()?;
    copy_bidirectional(&mut from, &mut node).await.ok().map(drop)
}
