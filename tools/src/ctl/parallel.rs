//! Runs work on several threads.

use std::sync::Mutex;

pub(crate) fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The results keep the order of the items.
pub(crate) fn map<T: Send, R: Send>(
    items: impl Iterator<Item = T> + Send,
    threads: usize,
    work: impl Fn(T) -> R + Sync,
) -> impl Iterator<Item = R> {
    let items = Mutex::new(items.enumerate());
    let worker = || {
        let claimed = std::iter::from_fn(|| items.lock().ok()?.next());
        claimed.map(|(at, item)| (at, work(item))).collect::<Vec<_>>()
    };
    let mut results: Vec<_> = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        workers
            .into_iter()
            .flat_map(|handle| handle.join().expect("a worker does not panic"))
            .collect()
    });
    results.sort_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result)
}
