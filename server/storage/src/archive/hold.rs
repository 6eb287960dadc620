//! A hold keeps a base backup from deletion during a restore. A thread renews it until dropped.

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, UNIX_EPOCH};

use archive::catalogue::{Base, Catalogue};
use archive::limits::HOLD_MS;
use archive::store::ObjectStore;
use archive::{Result, expiry};

pub struct Hold(Option<(Sender<()>, JoinHandle<()>)>);

impl Hold {
    pub fn take(store: &Arc<dyn ObjectStore>, base: &Base) -> Result<Hold> {
        let (sender, ended) = channel();
        let thread_store = Arc::clone(store);
        let held = base.clone();
        let mut name = write(&*thread_store, &held)?;
        // A hold that cannot be deleted expires.
        let renewer = std::thread::spawn(move || {
            let pause = Duration::from_millis(HOLD_MS as u64 / 6);
            while ended.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                let _ = write(&*thread_store, &held)
                    .and_then(|new| thread_store.delete(&std::mem::replace(&mut name, new)));
            }
            let _ = thread_store.delete(&name);
        });
        let hold = Hold(Some((sender, renewer)));
        match Catalogue::fetch(&**store)?.is_some_and(|newest| newest.bases.contains(base)) {
            true => Ok(hold),
            false => Err(format!("{} has just expired", base.name).into()),
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if let Some((sender, renewer)) = self.0.take() {
            drop(sender);
            let _ = renewer.join();
        }
    }
}

fn write(store: &dyn ObjectStore, base: &Base) -> Result<String> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    expiry::hold(store, base, now.as_millis() as i64, now.subsec_nanos().into())
}
