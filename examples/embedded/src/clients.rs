//! The clients' protocol: each line of a TCP connection is a command, and gets one line in response.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use openconsensus::engine::driving::Outcome;
use openconsensus::engine::{Input, Reply};
use openconsensus::{ChangeMembershipError, ClusterId, MembershipChange};

use crate::handle::{Event, Handle};
use crate::state::Kv;

const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(20);

pub(crate) fn serve(listener: &TcpListener, handle: &Handle) {
    for (stream, handle) in listener.incoming().flatten().map(|stream| (stream, handle.clone())) {
        thread::spawn(move || converse(&stream, &handle));
    }
}

fn converse(mut stream: &TcpStream, handle: &Handle) -> io::Result<()> {
    BufReader::new(stream).lines().try_for_each(|line| {
        let response = execute(handle, &line?).unwrap_or_else(|error| format!("error: {error:#}"));
        stream.write_all(format!("{}\n", response.trim_end()).as_bytes())
    })
}

fn execute(handle: &Handle, line: &str) -> anyhow::Result<String> {
    let change = |change: MembershipChange<Kv>| {
        let input = |change| |request| Input::ChangeMembership { request, change, expected: None };
        retry(|| handle.request(input(change.clone())))
    };
    let member = |text: &str| {
        let (id, address) = text.split_once('=').context("a member is ID=IP:PORT")?;
        anyhow::Ok((id.parse()?, address.parse()?))
    };
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["put", key, value] => {
            retry(|| handle.call(|caller| Event::Write((key.into(), value.into()), caller)))
        }
        ["get", ref keys @ ..] => {
            retry(|| handle.request(|request| Input::Read { request }))?;
            let keys = keys.join(" ");
            handle.inspect(move |node| format!("ok {}", node.state.show(keys.split(' '))))
        }
        ["init", ref members @ ..] => {
            let nodes = members.iter().map(|text| member(text)).collect::<Result<_, _>>()?;
            let cluster = ClusterId::new(crate::random_bits());
            describe(handle.request(move |request| Input::Initialize { request, cluster, nodes }))
        }
        ["add", text] => {
            let (id, address) = member(text)?;
            change(MembershipChange::AddLearners([(id, address)].into()))?;
            change(MembershipChange::Promote([id].into()))
        }
        ["remove", id] => change(MembershipChange::Remove([id.parse()?].into())),
        ["status"] => handle.inspect(|crate::Node { engine, .. }| {
            let (role, term, voters) = (engine.role(), engine.term(), engine.membership().voters());
            let installed = engine.counters().snapshots_installed;
            format!("ok role={role:?} term={term} snapshots_installed={installed} voters={voters:?}")
        }),
        _ => bail!(
            "the commands are: put KEY VALUE, get KEY..., init MEMBER..., add MEMBER, remove ID, status"
        ),
    }
}

/// Repeats a request until [`RETRY_TIMEOUT`], while that is safe and may help.
fn retry(attempt: impl Fn() -> Outcome<Kv>) -> anyhow::Result<String> {
    use ChangeMembershipError::{AlreadyMember, NoVoters, UnknownNode};
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let outcome = attempt();
        let may_help = match &outcome {
            Outcome::NotApplied(_) | Outcome::NotReadable(_) => true,
            // A repeated change succeeds, so one with an unknown outcome is safe to retry.
            Outcome::Reply(Reply::ChangeMembershipFailed(error)) => {
                !matches!(error, AlreadyMember { .. } | NoVoters | UnknownNode { .. })
            }
            _ => false,
        };
        if !may_help || deadline < Instant::now() {
            return describe(outcome);
        }
        thread::sleep(RETRY_PAUSE);
    }
}

fn describe(outcome: Outcome<Kv>) -> anyhow::Result<String> {
    match outcome {
        Outcome::Applied { response: previous, .. } => Ok(format!("ok {}", previous.unwrap_or_default())),
        Outcome::Committed { .. } => Ok("committed".into()),
        Outcome::Unknown => Ok("unknown".into()),
        Outcome::NotApplied(error) => Err(error.into()),
        Outcome::NotReadable(error) => Err(error.into()),
        Outcome::Reply(Reply::InitializeFailed(error)) => Err(error.into()),
        Outcome::Reply(Reply::ChangeMembershipFailed(error)) => Err(error.into()),
        Outcome::Readable | Outcome::Reply(_) => Ok("ok".into()),
    }
}
