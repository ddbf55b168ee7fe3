//! The queue from the engine's thread to that of a sink. A part of its room is reserved for failures.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};

/// The room for any records. A busy node produces that many in a second, and the export's summaries come all at once.
const SHARED: usize = 4096;
/// The room with the reserve. A full queue takes a few MB.
pub(super) const CAPACITY: usize = SHARED + 1024;

#[derive(Debug)]
pub(super) struct SinkQueue<T> {
    sender: SyncSender<Queued<T>>,
    /// Each waiting message holds a reference, so the reference count shows the length of the queue.
    places: Arc<()>,
}

#[derive(Debug)]
pub(super) struct Queued<T> {
    pub(super) message: T,
    _place: Arc<()>,
}

impl<T> SinkQueue<T> {
    pub(super) fn new() -> (Self, Receiver<Queued<T>>) {
        let (sender, receiver) = sync_channel(CAPACITY);
        (Self { sender, places: Arc::default() }, receiver)
    }

    pub(super) fn try_send(&self, message: T, is_failure: bool) -> Result<(), TrySendError<()>> {
        if !is_failure && Arc::strong_count(&self.places) > SHARED {
            return Err(TrySendError::Full(()));
        }
        self.sender.try_send(self.place(message)).map_err(|error| match error {
            TrySendError::Full(_) => TrySendError::Full(()),
            TrySendError::Disconnected(_) => TrySendError::Disconnected(()),
        })
    }

    /// Waits for room. Returns `false` if the sink has ended.
    pub(super) fn send(&self, message: T) -> bool {
        self.sender.send(self.place(message)).is_ok()
    }

    fn place(&self, message: T) -> Queued<T> {
        Queued { message, _place: Arc::clone(&self.places) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn healthy_records_leave_the_reserve_to_failures() {
        let (queue, receiver) = SinkQueue::new();
        let fill = |is_failure| (0..2 * CAPACITY).filter(|_| queue.try_send((), is_failure).is_ok()).count();
        for _ in 0..2 {
            assert_eq!([fill(false), fill(true)], [SHARED, CAPACITY - SHARED]);
            assert_eq!(receiver.try_iter().count(), CAPACITY);
        }
    }
}
