//! AUTH and HELLO in a transaction that runs as a job. They apply to its later commands, but the
//! connection keeps its user and protocol until the job can no longer be undone.

use engine::error::CommandError;

use super::{Halt, JobClient, JobSlice};
use crate::admin::hello::apply_login;
use crate::connection::Transaction;
use crate::connection::session::SessionChange;

const USER_DELETED: &str = "NOPERM The user of this transaction has been deleted";

impl JobSlice<'_> {
    /// Runs a slice under the logins that earlier slices have made.
    #[cold]
    pub(super) fn run_with_logins(&mut self, transaction: &Transaction) -> Result<(), Halt> {
        // A delegated job returns to its client's core at its first login.
        let JobClient::Local(connection) = &mut self.client else {
            return self.run_transaction(transaction);
        };
        let before = [
            SessionChange::Login(connection.login.clone()),
            SessionChange::Protocol(connection.protocol),
            SessionChange::Name(connection.name.clone()),
        ];
        let mut made = transaction.logins.iter().filter(|at| self.job.has_succeeded(**at));
        let context = &self.core.context;
        let has_user =
            made.all(|at| apply_login(context, connection, transaction.commands()[*at].as_args()));
        let result = match has_user {
            true => self.run_transaction(transaction),
            false => Err(Halt::Failed(CommandError::new(USER_DELETED))),
        };
        if let JobClient::Local(connection) = &mut self.client {
            before.into_iter().for_each(|change| connection.change_session(change));
        }
        result
    }
}
