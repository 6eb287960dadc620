//! The trusted issuers of login tokens, and their keys. Background threads write them, and the
//! cores read.
//!
//! Invariant: a lock is held only to copy or to replace pointers, never during I/O.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::acl::token::issuers::{Iam, Issuer};
use crate::acl::token::jwks::KeySet;
use crate::limits::KEYS_REFETCH_NS;

#[derive(Default)]
pub struct Keyring(Mutex<Arc<Trust>>);

/// One version of the issuers' file.
#[derive(Default)]
pub struct Trust {
    pub jwt: BTreeMap<String, Arc<KeyCache>>,
    pub iam: Option<Iam>,
}

/// One issuer with its keys.
pub struct KeyCache {
    pub issuer: Issuer,
    state: Mutex<State>,
    fetch_requested: Condvar,
}

#[derive(Default)]
struct State {
    keys: Arc<KeySet>,
    /// The reason why the last fetch has failed.
    failure: Option<String>,
    is_fetching: bool,
    /// Logins trigger no fetch before this time.
    quiet_until_ns: u64,
}

impl Keyring {
    pub fn trust(&self) -> Arc<Trust> {
        Arc::clone(&lock(&self.0))
    }

    pub fn replace(&self, trust: Trust) {
        let before = std::mem::replace(&mut *lock(&self.0), Arc::new(trust));
        drop(before);
    }
}

impl KeyCache {
    /// Starts with the first fetch marked as in flight.
    pub fn new(issuer: Issuer, keys: Arc<KeySet>) -> KeyCache {
        let state = Mutex::new(State { keys, is_fetching: true, ..State::default() });
        KeyCache { issuer, state, fetch_requested: Condvar::new() }
    }

    pub fn keys(&self) -> Arc<KeySet> {
        Arc::clone(&lock(&self.state).keys)
    }

    pub fn failure(&self) -> Option<String> {
        lock(&self.state).failure.clone()
    }

    /// Requests a fetch for an unknown key. Returns whether one is in flight.
    pub fn want_fetch(&self, now_ns: u64) -> bool {
        let mut state = lock(&self.state);
        if !state.is_fetching && now_ns >= state.quiet_until_ns {
            state.is_fetching = true;
            state.quiet_until_ns = now_ns + KEYS_REFETCH_NS;
            self.fetch_requested.notify_one();
        }
        state.is_fetching
    }

    /// Blocks the fetching thread for a pause, or until a login wants a fetch.
    pub fn begin_fetch_after(&self, pause: Duration) {
        let waited =
            self.fetch_requested.wait_timeout_while(lock(&self.state), pause, |it| !it.is_fetching);
        waited.unwrap_or_else(PoisonError::into_inner).0.is_fetching = true;
    }

    /// After a failure the keys stay as they are.
    pub fn end_fetch(&self, result: Result<KeySet, String>) {
        let mut state = lock(&self.state);
        state.is_fetching = false;
        state.failure = result.as_ref().err().cloned();
        if let Ok(keys) = result {
            state.keys = Arc::new(keys);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
