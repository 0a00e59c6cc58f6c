//! A real-time timer that works on any executor.

use std::sync::mpsc;
use std::time::Duration;

use futures::channel::oneshot;

/// Fires after `limit`. Dropping the second value cancels it.
pub(super) fn timer(limit: Duration) -> (oneshot::Receiver<()>, mpsc::Sender<()>) {
    let (fire, fired) = oneshot::channel();
    let (running, stopped) = mpsc::channel();
    std::thread::spawn(move || {
        if stopped.recv_timeout(limit) == Err(mpsc::RecvTimeoutError::Timeout) {
            // The check may have finished at this very moment.
            let _ = fire.send(());
        }
    });
    (fired, running)
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;

    use super::*;

    #[test]
    fn fires_unless_cancelled() {
        let (fired, running) = timer(Duration::from_millis(1));
        assert_eq!(block_on(fired), Ok(()));
        drop(running);
        let (fired, running) = timer(Duration::from_secs(1000));
        drop(running);
        assert!(block_on(fired).is_err());
    }
}
