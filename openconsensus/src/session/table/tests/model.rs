//! Compares the table with a plain model of its rules, on random logs.

use super::*;

const SLOTS_MAX: usize = 40;

#[derive(Default)]
struct ModelSession {
    last_used: LogTime,
    oldest_open: u64,
    responses: BTreeMap<u64, u64>,
}

/// Applies one entry at a time, and searches all sessions for the one to evict.
#[derive(Default)]
struct Model {
    sessions: BTreeMap<SessionId, ModelSession>,
    expired_below: Index,
    commands: Vec<u64>,
    /// How many sessions were evicted when idle, and how many for their responses.
    evictions: [u64; 2],
}

impl Model {
    fn evict(&mut self, id: SessionId, cause: usize) {
        self.sessions.remove(&id);
        self.expired_below = self.expired_below.max(id.after + 1);
        self.evictions[cause] += 1;
    }

    fn oldest_except(&self, spared: Option<SessionId>) -> Option<(LogTime, SessionId)> {
        self.sessions.iter().map(|(id, it)| (it.last_used, *id)).filter(|(_, id)| Some(*id) != spared).min()
    }

    /// Returns the response, if the command is applied.
    fn apply(&mut self, entry: &Entry<U64>) -> Option<u64> {
        let SessionCommand { write: SessionWrite { session: id, number, oldest_open }, command } =
            *in_session(entry);
        while let Some((last_used, idle)) = self.oldest_except(None)
            && last_used + Sessions::<U64>::IDLE <= entry.time
        {
            self.evict(idle, 0);
        }
        let is_expired = !self.sessions.contains_key(&id) && id.after < self.expired_below;
        if number == 0 || entry.log_id.index <= id.after || is_expired {
            return None;
        }
        let session = self.sessions.entry(id).or_default();
        let oldest_open = session.oldest_open.max(oldest_open.min(number));
        if number < oldest_open || session.responses.contains_key(&number) {
            return None;
        }
        (session.last_used, session.oldest_open) = (entry.time.max(session.last_used), oldest_open);
        // A released response stays until its block is written or wholly released.
        let stays = |old: u64| old / BLOCK_WRITES == oldest_open / BLOCK_WRITES;
        let is_written = |old: u64| old / BLOCK_WRITES == number / BLOCK_WRITES;
        session.responses.retain(|old, _| oldest_open <= *old || stays(*old) && !is_written(*old));
        self.commands.push(command);
        let response = self.commands.len() as u64;
        session.responses.insert(number, response);
        while SLOTS_MAX < self.sessions.values().map(|it| it.responses.len()).sum()
            && let Some((_, oldest)) = self.oldest_except(Some(id))
        {
            self.evict(oldest, 1);
        }
        Some(response)
    }

    /// As [`Sessions::recall`], with `None` for its error.
    fn recall(&self, write: &SessionWrite) -> Option<Option<u64>> {
        let Some(session) = self.sessions.get(&write.session) else {
            return (self.expired_below <= write.session.after).then_some(None);
        };
        let response = session.responses.get(&write.number).copied();
        (response.is_some() || session.oldest_open <= write.number).then_some(response)
    }
}

fn in_session(entry: &Entry<U64>) -> &SessionCommand<U64> {
    let Payload::InSession(in_session) = &entry.payload else { panic!("all are in sessions") };
    in_session
}

/// Sessions begin throughout. Their writes are repeated, reordered and sometimes invalid, and the time may
/// stand still or go back.
fn random_log(rng: &mut Rng, entries: Index) -> Entries<U64> {
    let (mut log, mut seconds) = (Vec::new(), 10_000_u64);
    let mut sessions = vec![(SessionId::default(), 0_u64)];
    let lag_max = [1, 4, 40][rng.between(0, 3) as usize];
    for index in 1..=entries {
        seconds = match rng.between(0, 60) {
            0 => seconds + 1800,
            1 => seconds - rng.between(0, 20),
            _ => seconds + rng.between(0, 3) / 2,
        };
        if rng.between(0, 10) == 0 {
            sessions.push((SessionId { after: index - rng.between(0, 2), random: rng.between(0, 99) }, 0));
        }
        let recent = rng.between(1, 12).min(sessions.len() as u64);
        let at = sessions.len() - 1 - rng.between(0, recent) as usize;
        let (session, last) = &mut sessions[at];
        *last += rng.between(0, 4);
        let number = last.saturating_sub(rng.between(0, 3) / 2 * rng.between(0, lag_max + 2));
        let oldest_open = (number + rng.between(0, 20) / 19).saturating_sub(rng.between(0, lag_max));
        log.push(entry(index, seconds, SessionWrite { session: *session, number, oldest_open }, index));
    }
    log.into()
}

#[test]
fn table_equals_its_model_in_any_batches_and_across_restarts() {
    const ENTRIES: Index = 400;
    let mut evictions = [0; 2];
    for seed in 0..150 {
        let mut rng = Rng::new(seed);
        let log = random_log(&mut rng, ENTRIES);
        let (mut node, mut model) = (Node::default(), Model::default());
        while node.applied.last_applied.index < ENTRIES {
            let next = node.applied.last_applied.index + 1;
            let batch = log.slice(next..next + rng.between(1, 40));
            node.sessions.slots_max = SLOTS_MAX;
            let outcomes = node.apply(batch.clone());
            let applied: Vec<_> = batch.iter().map(|entry| model.apply(entry)).collect();
            assert_eq!(node.commands, model.commands, "seed {seed}");
            for ((entry, applied), outcome) in batch.iter().zip(applied).zip(outcomes) {
                let expected = applied.or(model.recall(&in_session(entry).write).flatten());
                assert_eq!(outcome, expected, "seed {seed}, entry {}", entry.log_id);
            }
            for SessionCommand { write, .. } in log.iter().map(in_session) {
                assert_eq!(node.sessions.recall(write).ok(), model.recall(write), "seed {seed}: {write:?}");
            }
            if rng.between(0, 4) == 0 {
                node.restart_from_reversed_rows();
            }
        }
        evictions = [0, 1].map(|cause| evictions[cause] + model.evictions[cause]);
    }
    assert!(evictions.iter().all(|count| 500 < *count), "too few evictions of each kind: {evictions:?}");
}

impl Node {
    fn restart_from_reversed_rows(&mut self) {
        let rows = self.rows.iter().rev().map(|(key, value)| Ok((*key, value.clone().into())));
        let loaded = Sessions::load::<Plain>(rows).unwrap();
        assert!(loaded == self.sessions);
        self.sessions = loaded;
    }
}
