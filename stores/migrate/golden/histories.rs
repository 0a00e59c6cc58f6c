//! Writes random write-ahead logs of format 1. Build it against the crates of commit e46b31e, and run it as
//! `histories DIR COUNT`. Next to each log it writes what that release reads from it.

use futures::executor::block_on;
use openconsensus::{
    Entry, HardState, LogId, LogState, Payload, PostcardCodec, RaftLogReader, RaftLogStorage, TypeConfig,
};
use openconsensus_wal::{Identity, WalLog, WalOptions};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Texts;

impl TypeConfig for Texts {
    type Command = String;
    type Response = ();
    type NodeId = u64;
    type Node = ();

    fn command_bytes(command: &String) -> u64 {
        command.len() as u64
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().collect();
    for seed in 0..args[2].parse()? {
        let dir = format!("{}/{seed}", args[1]);
        let options = WalOptions { segment_bytes: 65_536, ..WalOptions::default() };
        let open = || WalLog::<Texts, PostcardCodec>::open(&dir, &Identity::new("texts", 1), &options);
        let (mut random, mut log) = (fastrand::Rng::with_seed(seed), open()?);
        for term in 1..random.u64(20..60) {
            let LogState { purged, last, .. } = block_on(log.load())?;
            let index = random.u64(purged.index + 1..last.index + 4);
            let there = block_on(log.reader().read(index..index + 1, 0))?.first();
            match random.u8(..10) {
                0 | 1 => block_on(log.truncate(index))?,
                2 => block_on(log.purge(there.unwrap_or(LogId::new(term, index))))?,
                3 => {
                    let voted_for = random.bool().then_some(term);
                    block_on(log.save_hard_state(HardState { term, voted_for, commit: purged.index }))?;
                }
                4 => {
                    drop(log);
                    log = open()?;
                }
                _ => {
                    let entries = (1..random.u64(2..9)).map(|n| {
                        let length = if random.u8(..60) == 0 { 70_000 } else { random.usize(..3000) };
                        Entry {
                            log_id: LogId::new(term, last.index + n),
                            payload: Payload::Command("x".repeat(length)),
                        }
                    });
                    block_on(log.append(entries.collect::<Vec<_>>().into(), purged.index))?;
                }
            }
        }
        drop(log);
        let mut log = open()?;
        let LogState { hard_state: HardState { term, voted_for, commit }, purged, last } =
            block_on(log.load())?;
        let mut text = format!("{term} {voted_for:?} {commit} {purged} {last}\n");
        for entry in block_on(log.reader().read(purged.index + 1..last.index + 1, u64::MAX))?.iter() {
            if let Payload::Command(command) = &entry.payload {
                text += &format!("{} {}\n", entry.log_id, command.len());
            }
        }
        std::fs::write(format!("{dir}.txt"), text)?;
    }
    Ok(())
}
