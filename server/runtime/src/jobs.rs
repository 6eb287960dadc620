//! Background jobs for long blocking work. Each gets a thread, which wakes its core when done. Jobs
//! queue while threads cannot be created (RLIMIT_NPROC, pids.max).

use std::any::Any;
use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, Scope, ScopedJoinHandle};
use std::time::{Duration, Instant};

use super::limits::THREAD_RETRY_NS;
use super::shared::{CoreId, Shared};
use super::{placement, processors};

/// A job and its result, whose type only the machine knows.
pub type Job = Box<dyn FnOnce() -> JobDone + Send>;
pub type JobDone = Box<dyn Any + Send>;

/// A thread waits this long for a further job. Each new thread begins pages of its own, so a series
/// of small jobs would otherwise waste most of their memory.
const IDLE_MAX: Duration = Duration::from_millis(10);
/// A core can reuse a thread's memory only once that has ended.
const REUSE_MAX: Duration = Duration::from_secs(1);

/// The number of idle threads, and the jobs that they have yet to take.
#[derive(Default)]
struct IdleThreads {
    state: Mutex<(usize, VecDeque<Job>)>,
    has_job: Condvar,
}

impl IdleThreads {
    /// Returns the job if no thread is idle.
    fn offer(&self, job: Job) -> Option<Job> {
        let (count, jobs) = &mut *self.lock();
        if jobs.len() >= *count {
            return Some(job);
        }
        jobs.push_back(job);
        self.has_job.notify_one();
        None
    }

    /// The thread counts as idle before `report` tells its core, whose next job may follow at once.
    fn await_job(&self, report: impl FnOnce()) -> Option<Job> {
        self.lock().0 += 1;
        report();
        let waited = self.has_job.wait_timeout_while(self.lock(), IDLE_MAX, |it| it.1.is_empty());
        let (count, jobs) = &mut *waited.unwrap_or_else(PoisonError::into_inner).0;
        *count -= 1;
        jobs.pop_front()
    }

    fn lock(&self) -> MutexGuard<'_, (usize, VecDeque<Job>)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub struct Jobs {
    sender: Sender<JobDone>,
    receiver: Receiver<JobDone>,
    running_count: usize,
    idle: Arc<IdleThreads>,
    /// Jobs without a thread yet, in order.
    waiting: VecDeque<Job>,
    /// When to retry spawning a thread.
    retry_ns: Option<u64>,
}

impl Default for Jobs {
    fn default() -> Self {
        let (sender, receiver) = channel();
        Self {
            sender,
            receiver,
            running_count: 0,
            idle: Arc::default(),
            waiting: VecDeque::new(),
            retry_ns: None,
        }
    }
}

impl Jobs {
    pub fn start(&mut self, job: Job, core: CoreId, shared: &Arc<Shared>, now_ns: u64) {
        self.waiting.push_back(job);
        if self.retry_ns.is_none() {
            self.start_waiting(core, shared, now_ns);
        }
    }

    pub fn retry_ns(&self) -> Option<u64> {
        self.retry_ns
    }

    /// Retries spawning threads, if due.
    pub fn retry(&mut self, core: CoreId, shared: &Arc<Shared>, now_ns: u64) {
        if self.retry_ns.is_some_and(|at| at <= now_ns) {
            self.start_waiting(core, shared, now_ns);
        }
    }

    fn start_waiting(&mut self, core: CoreId, shared: &Arc<Shared>, now_ns: u64) {
        let (sender, idle) = (self.sender.clone(), self.idle.clone());
        let failed = self.spawn_queued(|job| {
            let mut next = idle.offer(job);
            if next.is_none() {
                return Ok(());
            }
            let sender = sender.clone();
            let shared = shared.clone();
            let idle = idle.clone();
            let work = move || {
                let (began, cpus) = (Instant::now(), placement::worker_cpus(core.0.into()));
                placement::allocate_near(core.0.into());
                allocator::allow_adoption();
                while let Some(job) = next.take() {
                    // The last job may have moved the thread.
                    cpus.iter().for_each(|cpus| _ = processors::restrict_thread(cpus));
                    let done = job();
                    let report = || {
                        // The core is gone only if the process ends.
                        let _ = sender.send(done);
                        shared.bells[usize::from(core.0)].ring_event();
                    };
                    if began.elapsed() < REUSE_MAX {
                        next = idle.await_job(report)
                    } else {
                        report()
                    }
                }
            };
            Builder::new().name(format!("job-{}", core.0)).spawn(work).map(drop)
        });
        let was_retrying = self.retry_ns.is_some();
        self.retry_ns = failed.as_ref().map(|_| now_ns + THREAD_RETRY_NS);
        if let Some(error) = failed.filter(|_| !was_retrying) {
            let waiting = self.waiting.len();
            tracing::warn!(
                core = core.0,
                waiting,
                "cannot start a thread; background job delayed: {error}"
            );
        }
    }

    /// Starts queued jobs until a spawn fails, and returns that error.
    fn spawn_queued(&mut self, spawn: impl Fn(Job) -> io::Result<()>) -> Option<io::Error> {
        while let Some(job) = self.waiting.pop_front() {
            // A failed spawn drops its closure, so keep the job outside it.
            let slot = Arc::new(Mutex::new(Some(job)));
            let thread_slot = slot.clone();
            match spawn(Box::new(move || take(&thread_slot)())) {
                Ok(()) => self.running_count += 1,
                Err(error) => {
                    self.waiting.push_front(take(&slot));
                    return Some(error);
                }
            }
        }
        None
    }

    /// The results of finished jobs.
    #[inline]
    pub(crate) fn take_done(&mut self) -> Vec<JobDone> {
        if self.running_count == 0 {
            return Vec::new();
        }
        let done: Vec<JobDone> = self.receiver.try_iter().collect();
        self.running_count -= done.len();
        done
    }
}

/// Spawns a scoped thread, retrying until it succeeds. Blocks the caller.
pub fn spawn_scoped<'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    work: impl FnOnce() -> T + Send + 'scope,
) -> ScopedJoinHandle<'scope, T> {
    let slot = Arc::new(Mutex::new(Some(work)));
    let mut warned = false;
    loop {
        let thread_slot = slot.clone();
        match Builder::new().spawn_scoped(scope, move || take(&thread_slot)()) {
            Ok(thread) => return thread,
            Err(error) if !std::mem::replace(&mut warned, true) => {
                tracing::warn!("cannot start a thread; retrying: {error}");
            }
            Err(_) => {}
        }
        std::thread::sleep(Duration::from_nanos(THREAD_RETRY_NS));
    }
}

/// Takes the work, either in the new thread or in the caller if the spawn failed.
fn take<T>(slot: &Mutex<Option<T>>) -> T {
    let taken = slot.lock().ok().and_then(|mut slot| slot.take());
    taken.unwrap_or_else(|| unreachable!("it is taken once, and nothing panics meanwhile"))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn an_idle_thread_takes_exactly_one_job() {
        let idle = IdleThreads::default();
        let is_taken = || idle.offer(Box::new(|| Box::new(()))).is_none();
        assert!(idle.await_job(|| assert!(is_taken() && !is_taken())).is_some());
        assert!(idle.await_job(|| {}).is_none());
        assert!(!is_taken());
    }

    #[test]
    fn jobs_wait_in_order_until_there_are_threads() {
        let mut jobs = Jobs::default();
        for number in 0..4u32 {
            jobs.waiting.push_back(Box::new(move || Box::new(number)));
        }
        let (done, left) = (Mutex::new(Vec::new()), Cell::new(0));
        let spawn = |job: Job| {
            let count = left.get();
            if count == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            left.set(count - 1);
            done.lock().unwrap().push(*job().downcast::<u32>().unwrap());
            Ok(())
        };
        for (threads, expected) in [(0, 0), (1, 1), (0, 1), (2, 3), (5, 4)] {
            left.set(threads);
            assert_eq!(jobs.spawn_queued(spawn).is_some(), expected < 4, "{threads}");
            assert_eq!(*done.lock().unwrap(), (0..expected).collect::<Vec<u32>>());
        }
    }
}
