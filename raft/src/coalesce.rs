//! Coalesces concurrent calls of an operation into shared executions, called rounds.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

/// Runs one round at a time. Callers that arrive during a round share the next one.
pub struct Coalescer<T>(Mutex<CoalescerState<T>>);

struct CoalescerState<T> {
    callers: Vec<oneshot::Sender<T>>,
    is_running: bool,
}

impl<T> Coalescer<T> {
    fn lock(&self) -> MutexGuard<'_, CoalescerState<T>> {
        self.0.lock()
    }
}

impl<T: Clone + Send + 'static> Coalescer<T> {
    pub fn new() -> Arc<Coalescer<T>> {
        Arc::new(Coalescer(Mutex::new(CoalescerState {
            callers: Vec::new(),
            is_running: false,
        })))
    }

    /// Returns the result of a round that starts after this call, or `None` if it panicked or was cancelled.
    pub async fn join<R, F>(self: &Arc<Self>, round: R) -> Option<T>
    where
        R: Fn() -> F + Send + 'static,
        F: Future<Output = T> + Send,
    {
        let (caller, outcome) = oneshot::channel();
        let starts_runner = {
            let mut state = self.lock();
            state.callers.push(caller);
            !std::mem::replace(&mut state.is_running, true)
        };
        if starts_runner {
            let mut runner = RunnerGuard(Some(self.clone()));
            tokio::spawn(async move {
                while let Some(callers) = runner.next_callers() {
                    let outcome = round().await;
                    for caller in callers {
                        // The caller may have stopped waiting.
                        let _ = caller.send(outcome.clone());
                    }
                }
            });
        }
        outcome.await.ok()
    }
}

/// Guard held by the task that runs rounds until no caller is waiting.
struct RunnerGuard<T>(Option<Arc<Coalescer<T>>>);

impl<T> RunnerGuard<T> {
    /// Takes the callers of the next round. Returns `None`, and marks the coalescer idle, if there are none.
    fn next_callers(&mut self) -> Option<Vec<oneshot::Sender<T>>> {
        let coalescer = self.0.take()?;
        let mut state = coalescer.lock();
        state.is_running = !state.callers.is_empty();
        let callers = state.is_running.then(|| std::mem::take(&mut state.callers));
        drop(state);
        self.0 = callers.is_some().then_some(coalescer);
        callers
    }
}

impl<T> Drop for RunnerGuard<T> {
    /// If the task panics or is cancelled mid-round, fails the waiting callers and lets the next caller start a new task.
    fn drop(&mut self) {
        if let Some(coalescer) = &self.0 {
            let mut state = coalescer.lock();
            state.is_running = false;
            state.callers.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_in_one_round_does_not_block_later_rounds() {
        let coalescer = Coalescer::new();
        let broken = || async { panic!("as a test wants it") };
        assert_eq!(coalescer.join(broken).await, None::<u32>);
        assert_eq!(coalescer.join(|| async { 7 }).await, Some(7));
    }
}
