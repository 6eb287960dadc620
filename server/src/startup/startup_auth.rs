//! Authenticates clients during startup, when only the configured users are known.

use std::net::IpAddr;
use std::sync::Arc;

use base::acl::check::Request;
use base::acl::lines::UserLines;
use base::acl::table::{Users, WRONG_PASSWORD};
use base::acl::user::{DEFAULT, User};
use base::config::Config;
use base::config::disabled_commands::DisabledCommands;
use base::config::shared::node::NodeSettings;
use base::directory::{identity, public_id};
use engine::args::OwnedArgs;
use engine::command::table::{find_command, unknown_command};
use engine::system::Records;
use replication::log::LogIdentity;

const NOT_LOADED: &str = "LOADING This node has yet to load its users";

pub(crate) struct StartupAuth {
    users: Users,
    /// The directory may hold users that overrule those of the configuration.
    has_data: bool,
    disabled: DisabledCommands,
}

impl StartupAuth {
    pub(crate) fn new(config: &Config) -> StartupAuth {
        let has_data = config.dir.join(identity::FILE).exists();
        StartupAuth { users: config.users(), has_data, disabled: config.disabled_commands.clone() }
    }

    /// The default user, if it needs no login.
    pub(crate) fn anonymous(&self) -> Option<Arc<User>> {
        Some(self.users.default_user()).filter(|user| user.is_open()).cloned()
    }

    /// If no password is set, accepts any, so that tools can always send one. Clients retry after
    /// LOADING and give up after WRONGPASS.
    pub(crate) fn log_in(
        &self,
        name: Option<&[u8]>,
        password: &[u8],
    ) -> Result<Arc<User>, &'static str> {
        let name = name.unwrap_or(DEFAULT);
        let user = self.users.authenticate(name, password).cloned().or_else(|| self.anonymous());
        let may_be_right =
            self.has_data || self.users.get(name).is_none_or(|it| it.method.takes_token());
        user.ok_or(if may_be_right { NOT_LOADED } else { WRONG_PASSWORD })
    }

    /// The error for a command that this client may not run.
    pub(crate) fn refusal(
        &self,
        user: Option<&User>,
        peer: IpAddr,
        raw_args: &[&[u8]],
    ) -> Option<String> {
        let Some(user) = user else { return Some("NOAUTH Authentication required.".into()) };
        let command = OwnedArgs::from_words(raw_args.iter().copied());
        let args = command.as_args();
        let spec = find_command(args).ok().filter(|spec| spec.arity_fits(args.len()))?;
        if self.disabled.has(spec) {
            return Some(String::from_utf8_lossy(&unknown_command(args).0).into());
        }
        let request = Request { spec, args, db: 0 };
        match request.check(user) {
            Err(_) if self.has_data => Some(NOT_LOADED.into()),
            Err(denial) => {
                Some(format!("NOPERM {}", String::from_utf8_lossy(&request.explain(user, denial))))
            }
            // The stored ACL may have revoked this permission.
            Ok(()) if spec.name == "shutdown" && self.has_data => {
                (!peer.to_canonical().is_loopback()).then(|| NOT_LOADED.into())
            }
            Ok(()) => None,
        }
    }
}

/// Compares the stored users with the configuration, once the data are loaded. Returns all.
pub(crate) fn check_users(
    config: &Config,
    records: &Records,
    identity: LogIdentity,
) -> Result<Users, String> {
    let (mut users, mut effective) = (config.users(), config.clone());
    let mut settings = NodeSettings::new(config);
    let (public_id, node) = (public_id(identity.cluster), identity.node);
    settings.load(&mut effective, records, public_id, node);
    settings.apply_password(&mut effective, &mut users);
    let lines = UserLines::new(&config.access.users, public_id, node, 0);
    users.preview(&lines.with_file(config.access.file.is_some()), records);
    users.set_records(records);
    let names = users.overruled_names().join(", ");
    if !names.is_empty() {
        tracing::warn!(
            "commands have changed or deleted these configured ACL users, and stay in effect: \
             {names}. An edit of their lines, ACL SETUSER or ACL LOAD changes them"
        );
    }
    if users.is_open() {
        config.check_protection()?;
    }
    Ok(users)
}

#[cfg(test)]
mod tests {
    use engine::hash::Hasher64;
    use engine::keyspace::Shard;
    use engine::system::Section;

    use super::*;
    use base::acl::record::Record;

    #[test]
    fn replies_loading_if_stored_users_may_differ() {
        let startup_auth = |has_data| {
            let users = Users::new(&[], Some(b"p"), None);
            StartupAuth { users, has_data, disabled: Default::default() }
        };
        assert_eq!(startup_auth(false).log_in(None, b"q"), Err(WRONG_PASSWORD));
        assert_eq!(startup_auth(true).log_in(None, b"q"), Err(NOT_LOADED));
        let user = startup_auth(true).log_in(None, b"p").ok();
        let stop = |peer: [u8; 4]| {
            startup_auth(true).refusal(user.as_deref(), peer.into(), &[b"SHUTDOWN"])
        };
        assert_eq!([[127, 0, 0, 1], [192, 0, 2, 1]].map(stop), [None, Some(NOT_LOADED.into())]);
    }

    #[test]
    fn stored_default_user_satisfies_protected_mode() {
        let config = Config { bind: vec![[0; 4].into()], ..Config::default() };
        let node = identity::Identity::default().log(0);
        let mut shard = Shard::new(0, Hasher64::new([1; 4]));
        assert!(check_users(&config, shard.system.records(), node).is_err());
        let off = Record::of(User::new(DEFAULT, Default::default())).edit(DEFAULT);
        shard.edit_system(&config.engine_settings(), Section::Users, vec![off]).unwrap();
        assert!(check_users(&config, shard.system.records(), node).is_ok());
    }
}
