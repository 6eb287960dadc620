//! The user that a connection acts as.

use std::sync::Arc;

use base::acl::user::User;

#[derive(Clone, Debug)]
pub struct Login {
    /// Replaced whenever the core's users change.
    user: Arc<User>,
    is_limited: bool,
    /// The database is incomplete.
    is_barred: bool,
    /// Whether the client has authenticated. If not, the user is `default`.
    pub is_proven: bool,
    /// The delay of its next login is over.
    pub has_waited: bool,
    /// The deadline until which the next login waits for a token issuer's public keys.
    pub awaits_keys_until_ns: Option<u64>,
    /// When its token expires, by the monotonic clock. `u64::MAX` without one.
    pub expires_ns: u64,
}

impl Login {
    pub fn new(user: &Arc<User>, is_proven: bool) -> Login {
        Login {
            user: Arc::clone(user),
            is_limited: user.is_limited(),
            is_barred: false,
            is_proven,
            has_waited: false,
            awaits_keys_until_ns: None,
            expires_ns: u64::MAX,
        }
    }

    pub fn user(&self) -> &Arc<User> {
        &self.user
    }

    /// Whether commands need an ACL check.
    #[inline]
    pub fn is_limited(&self) -> bool {
        self.is_limited
    }

    pub(crate) fn set_user(&mut self, user: &Arc<User>) {
        self.user = Arc::clone(user);
        self.is_limited = user.is_limited() || self.is_barred;
    }

    #[inline]
    pub(crate) fn is_barred(&self) -> bool {
        self.is_barred
    }

    pub(crate) fn set_barred(&mut self, is_barred: bool) {
        self.is_barred = is_barred;
        self.is_limited = is_barred || self.user.is_limited();
    }
}
