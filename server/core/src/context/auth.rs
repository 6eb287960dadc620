//! A core's authentication state: ACL users, tokens, failed logins and the ACL LOG.

use std::sync::Arc;

use base::acl::failures::Failures;
use base::acl::lines::UserLines;
use base::acl::log::Log;
use base::acl::table::Users;
use base::acl::user::User;

use super::tokens::Tokens;
use crate::connection::Connection;
use crate::connection::login::Login;

pub struct Auth {
    pub users: Users,
    /// This node's configured users, until the committed records remember them.
    pub unrecorded_lines: Option<UserLines>,
    /// Lines that the records seem to remember. After a start, those records may be outdated.
    pub unconfirmed_lines: Option<UserLines>,
    /// The number of this start of the node.
    pub start: u64,
    pub failed_logins: Failures,
    pub acl_log: Log,
    pub tokens: Tokens,
}

impl Auth {
    pub(super) fn new(users: Users) -> Auth {
        Auth {
            users,
            unrecorded_lines: None,
            unconfirmed_lines: None,
            start: 0,
            failed_logins: Failures::default(),
            acl_log: Log::default(),
            tokens: Tokens::default(),
        }
    }

    /// Whether a client still has to authenticate. As in Redis, removing the password admits it.
    #[inline]
    pub(crate) fn is_unauthenticated(&self, connection: &Connection) -> bool {
        !connection.login.is_proven && !self.users.is_open()
    }
}

impl super::Context {
    pub(crate) fn login_as(&self, user: &Arc<User>) -> Login {
        Login::new(user, self.shared.accounts.open(&user.name), true)
    }

    /// The login of a new connection.
    pub(crate) fn initial_login(&self) -> Login {
        let mut login = self.login_as(self.auth.users.default_user());
        login.is_proven = self.auth.users.is_open();
        login.set_bars(self.bars.as_ref());
        login
    }
}
