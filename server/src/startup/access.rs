//! Starts token authentication and the audit log: opens their files and spawns their threads.

use std::sync::Arc;

use base::acl::method::Method;
use base::acl::table::Users;
use base::config::Config;
use base::machine::keyring::Keyring;
use runtime::host::Machine;
use storage::audit_log::AuditLog;
use storage::issuers;

/// Must outlive the cores.
pub(super) struct AccessStart {
    keyring: Option<Arc<Keyring>>,
    audit: Option<AuditLog>,
}

impl AccessStart {
    /// The issuers' keys are fetched in the background during recovery.
    pub(super) fn load(config: &Config) -> Result<AccessStart, String> {
        let keyring = config.access.issuers_file.as_deref().map(issuers::start).transpose();
        let keyring = keyring.map_err(|why| format!("token-issuers-file: {why}"))?;
        Ok(AccessStart { keyring, audit: None })
    }

    /// Call after locking the data directory, which may contain the audit log.
    pub(crate) fn open_audit_log(&mut self, config: &Config) -> Result<(), String> {
        let settings = &config.access.audit;
        let started = settings.file.as_deref().map(|path| AuditLog::start(path, settings));
        self.audit = started.transpose()?;
        Ok(())
    }

    /// Gives a core's host the token issuers' keys and the audit queue.
    pub(crate) fn attach_to_host(&self, machine: Machine) -> Machine {
        machine.with_access(self.keyring.clone(), self.audit.as_ref().map(|log| log.queue.clone()))
    }

    /// Warns of conflicting passwords, and of replicated users whose issuer this node lacks.
    pub(crate) fn warn_of_users(&self, users: &Users) {
        if let Some(warning) = users.password_conflict() {
            tracing::warn!("{warning}");
        }
        let trust = self.keyring.as_deref().map(Keyring::trust).unwrap_or_default();
        let locked_out = users.all().into_iter().filter(|user| match &user.method {
            Method::Jwt { issuer, .. } => !trust.jwt.contains_key(issuer),
            Method::Iam => trust.iam.is_none(),
            _ => false,
        });
        let names: Vec<_> = locked_out.map(|user| user.name.escape_ascii().to_string()).collect();
        if !names.is_empty() {
            let names = names.join(", ");
            tracing::warn!(
                "token-issuers-file lacks the issuers of these users: {names}. They cannot log in"
            );
        }
    }
}
