//! One directed link: the messages in flight, and the task that delivers them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use openconsensus::wire::Body;
use openconsensus::{AsyncRuntime, Message, TypeConfig};
use tokio::sync::mpsc;

use super::summary::Summaries;
use super::{Hub, LinkFaults, LinkId};

/// The capacity of a link's queue. Further messages are dropped.
const MESSAGES_MAX: usize = 100_000;

/// The same for a link with limited bandwidth, as the time that it needs to send its queue.
pub(crate) const BACKLOG_MAX: Duration = Duration::from_secs(10);

/// The size of a message without its entries.
const HEADER_BYTES: u64 = 32;

/// Spawns the delivery task of `link`.
pub(super) fn spawn<C: TypeConfig>(
    hub: Arc<Hub<C>>,
    link: LinkId<C>,
) -> mpsc::UnboundedSender<Vec<Message<C>>> {
    let (sender, arriving) = mpsc::unbounded_channel();
    let random = fastrand::Rng::with_seed(hub.link_seed(link));
    let queue = Queue { random, ..Queue::new(hub.runtime.now()) };
    let runtime = hub.runtime.clone();
    runtime.spawn(deliver_loop(hub, link, arriving, queue));
    sender
}

async fn deliver_loop<C: TypeConfig>(
    hub: Arc<Hub<C>>,
    link: LinkId<C>,
    mut arriving: mpsc::UnboundedReceiver<Vec<Message<C>>>,
    mut queue: Queue<C>,
) {
    let runtime = hub.runtime.clone();
    loop {
        let next = queue.next_at();
        tokio::select! {
            biased;
            messages = arriving.recv() => {
                let Some(messages) = messages else { return };
                let mut state = hub.lock();
                let count = messages.len() as u64;
                state.traffic.dropped += match queue.transmit(runtime.now(), state.byte_time(link), &messages) {
                    Some(sent) => queue.add(sent, &state.faults_of(link), messages),
                    None => count,
                };
                state.busy_until = state.busy_until.max(queue.busy_until);
            }
            () = runtime.sleep_until(next.unwrap_or_else(|| runtime.now())), if next.is_some() => {}
        }
        // Deliver sequentially, to preserve order and to respect the receiver's backpressure.
        while let Some(messages) = queue.take_due(runtime.now()) {
            deliver(&hub, link, messages).await;
        }
    }
}

pub(super) async fn deliver<C: TypeConfig>(hub: &Hub<C>, link: LinkId<C>, messages: Vec<Message<C>>) {
    let (from, to) = link;
    let count = messages.len() as u64;
    let (receiver, sender) = {
        let mut state = hub.lock();
        let receiver = if state.is_cut(link) {
            None
        } else {
            Some(state.nodes.get(&to).map(|node| node.receiver.clone()))
        };
        let traffic = &mut state.traffic;
        match &receiver {
            Some(Some(_)) => traffic.delivered += count,
            Some(None) | None => traffic.dropped += count,
        }
        let event = if let Some(Some(_)) = &receiver { "arrives" } else { "is lost" };
        hub.runtime.note(format_args!("{from} -> {to}: {} {event}", Summaries(&messages)));
        (receiver, state.nodes.get(&from).map(|node| node.receiver.clone()))
    };
    match receiver {
        // A stopped receiver returns an error. The messages are lost, as if it were disconnected.
        Some(Some(receiver)) => drop(receiver.receive(from, messages).await),
        Some(None) => {
            if let Some(sender) = sender {
                sender.report_unreachable(to);
            }
        }
        None => {}
    }
}

pub(super) fn size_bytes<C: TypeConfig>(messages: &[Message<C>]) -> u64 {
    let size = |message: &Message<C>| match &message.body {
        Body::Append { entries, .. } | Body::WriteRequest { commands: entries, .. } => {
            HEADER_BYTES + entries.size_bytes()
        }
        _ => HEADER_BYTES,
    };
    messages.iter().map(size).sum()
}

/// The messages in flight, ordered by arrival time.
struct Queue<C: TypeConfig> {
    random: fastrand::Rng,
    waiting: BTreeMap<(Instant, u64), Vec<Message<C>>>,
    /// A sequence number that breaks ties between equal arrival times.
    added: u64,
    /// The arrival time of the last in-order message. Later in-order messages arrive no earlier.
    latest: Instant,
    /// When a link with limited bandwidth has sent its queue.
    busy_until: Instant,
}

impl<C: TypeConfig> Queue<C> {
    fn new(now: Instant) -> Self {
        Self {
            random: fastrand::Rng::with_seed(0),
            waiting: BTreeMap::new(),
            added: 0,
            latest: now,
            busy_until: now,
        }
    }

    fn next_at(&self) -> Option<Instant> {
        self.waiting.first_key_value().map(|((at, _), _)| *at)
    }

    fn take_due(&mut self, now: Instant) -> Option<Vec<Message<C>>> {
        let first = self.waiting.first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }

    /// Occupies the link with `messages`, and returns when their last byte is sent. `None` if the queue is
    /// full.
    fn transmit(&mut self, now: Instant, byte_time: Duration, messages: &[Message<C>]) -> Option<Instant> {
        if byte_time.is_zero() {
            return Some(now);
        }
        if now + BACKLOG_MAX <= self.busy_until {
            return None;
        }
        self.busy_until = self.busy_until.max(now) + byte_time.mul_f64(size_bytes(messages) as f64);
        Some(self.busy_until)
    }

    /// Enqueues messages sent at `now`, and returns how many were dropped.
    fn add(&mut self, now: Instant, faults: &LinkFaults, messages: Vec<Message<C>>) -> u64 {
        if MESSAGES_MAX < self.waiting.len() {
            return messages.len() as u64;
        }
        if *faults == LinkFaults::default() {
            self.latest = self.latest.max(now);
            self.insert(self.latest, messages);
            return 0;
        }
        let mut lost = 0;
        for message in messages {
            if self.random.f64() < faults.drop {
                lost += 1;
                continue;
            }
            let at = now + self.between(faults.delay.start, faults.delay.end);
            if self.random.f64() < faults.duplicate {
                let later = at + self.between(Duration::ZERO, faults.hold);
                self.insert(later, vec![message.clone()]);
            }
            if self.random.f64() < faults.reorder {
                let later = at + self.between(Duration::ZERO, faults.hold);
                self.insert(later, vec![message]);
            } else {
                self.latest = self.latest.max(at);
                self.insert(self.latest, vec![message]);
            }
        }
        lost
    }

    fn insert(&mut self, at: Instant, messages: Vec<Message<C>>) {
        self.added += 1;
        self.waiting.insert((at, self.added), messages);
    }

    fn between(&mut self, min: Duration, max: Duration) -> Duration {
        min + max.saturating_sub(min).mul_f64(self.random.f64())
    }
}

#[cfg(test)]
mod tests {
    use openconsensus_memstore::kv::Kv;

    use super::*;

    fn messages(rounds: std::ops::Range<u64>) -> Vec<Message<Kv>> {
        rounds
            .map(|round| {
                Message::new(
                    1,
                    Body::HeartbeatResponse { round, promise_ms: 0, election_timeout_ms: 0, log_time: None },
                )
            })
            .collect()
    }

    /// Sends `total` messages a millisecond apart. Returns their rounds in arrival order, and the number
    /// dropped.
    fn arrivals(seed: u64, faults: &LinkFaults, total: u64) -> (Vec<u64>, u64) {
        let start = Instant::now();
        let mut queue = Queue { random: fastrand::Rng::with_seed(seed), ..Queue::new(start) };
        let mut lost = 0;
        let mut arrived = Vec::new();
        for step in 0..total + 1000 {
            let now = start + Duration::from_millis(step);
            if step < total {
                lost += queue.add(now, faults, messages(step..step + 1));
            }
            while let Some(due) = queue.take_due(now) {
                arrived.extend(due.iter().map(|message| match message.body {
                    Body::HeartbeatResponse { round, .. } => round,
                    _ => panic!("only heartbeat responses were sent"),
                }));
            }
        }
        (arrived, lost)
    }

    #[test]
    fn faultless_link_delivers_once_in_order() {
        let (arrived, lost) = arrivals(1, &LinkFaults::default(), 500);
        assert_eq!((arrived, lost), ((0..500).collect(), 0));
    }

    #[test]
    fn latency_preserves_order() {
        let delay = Duration::from_millis(2)..Duration::from_millis(50);
        let (arrived, lost) = arrivals(2, &LinkFaults { delay, ..LinkFaults::default() }, 500);
        assert_eq!((arrived, lost), ((0..500).collect(), 0));
    }

    #[test]
    fn thin_link_queues_messages_and_drops_the_excess() {
        let (start, byte_time) = (Instant::now(), Duration::from_millis(125));
        let mut queue = Queue::new(start);
        let mut send_at = |second| {
            let sent = queue.transmit(start + Duration::from_secs(second), byte_time, &messages(0..1));
            sent.map(|sent| (sent - start).as_secs())
        };
        assert_eq!(
            [0, 0, 0, 0, 3, 60].map(&mut send_at),
            [Some(4), Some(8), Some(12), None, Some(16), Some(64)]
        );
    }

    #[test]
    fn faults_match_their_probability_and_seed() {
        let (arrived, lost) = arrivals(3, &LinkFaults::rough(), 2000);
        assert!((100..300).contains(&lost), "{lost} lost");
        let mut once = arrived.clone();
        once.sort_unstable();
        once.dedup();
        assert_eq!(once.len() as u64, 2000 - lost);
        let repeated = arrived.len() - once.len();
        assert!((100..300).contains(&repeated), "{repeated} repeated");
        let overtaken = arrived.array_windows().filter(|[first, second]| second < first).count();
        assert!(100 < overtaken, "{overtaken} overtaken");
        assert_eq!(arrivals(3, &LinkFaults::rough(), 2000), (arrived.clone(), lost));
        assert_ne!(arrivals(4, &LinkFaults::rough(), 2000).0, arrived);
    }
}
