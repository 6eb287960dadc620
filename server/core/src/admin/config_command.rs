//! CONFIG GET, SET, RESET, RESETSTAT and REWRITE.

use std::sync::Arc;

use base::config::rewrite::rewrite;
use base::config::{Config, settings, stored_tls};
use engine::args::Args;
use engine::command::glob;
use engine::reply::Reply;
use replication::version::Version;

use super::audit::audit_admin_command;
use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::routing::fan_out::CoreRequest;
use crate::mesh::system::SettingsChange;
use crate::replica::Replication;

const LOCAL_SETTINGS: &str = "local-settings";

pub(crate) fn config_command(
    context: &Context,
    replication: &Replication,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    subcommand: &str,
    args: Args<'_>,
    in_exec: bool,
) {
    let may_be_revoked = !replication.has_current_users(context)
        && replication.outdated_users_error(context).is_some();
    match subcommand {
        "get" => config_get(context, connection, args, may_be_revoked),
        "set" if may_be_revoked && overrides_access(context, args) => {
            let reason =
                "this node has no leader to confirm its users. Restart it with that setting";
            reply_set_error(connection, LOCAL_SETTINGS, reason)
        }
        "set" => config_set(context, fan_outs, connection, args, in_exec),
        "reset" => match config_reset(args) {
            Ok(change) => {
                audit_admin_command(context, connection, args.iter_from(0));
                fan_outs.ask(CoreRequest::ClusterSettings(Arc::new(change)), ReplyKind::Outcome);
            }
            Err(why) => connection.reply(|reply| reply.error(why)),
        },
        "rewrite" => {
            audit_admin_command(context, connection, args.iter_from(0));
            match config_rewrite(context) {
                Ok(()) => fan_outs.ask(CoreRequest::ConfigRewritten, ReplyKind::Ok),
                failure => connection.reply_result(failure),
            }
        }
        _ => fan_outs.ask(CoreRequest::ResetStats, ReplyKind::Ok),
    }
}

/// Whether CONFIG SET would give this node its own password, or its own rule for stale reads.
fn overrides_access(context: &Context, args: Args<'_>) -> bool {
    let mut candidate = context.config.clone();
    for index in (3..args.len()).step_by(2).filter(|index| args.is(index - 1, LOCAL_SETTINGS)) {
        // `config_set` reports an invalid value.
        let _ = candidate.set_bytes(LOCAL_SETTINGS, args.at(index));
    }
    [settings::PASSWORD, "replica-serve-stale-data"]
        .into_iter()
        .any(|name| candidate.is_local(name) && !context.config.is_local(name))
}

fn config_get(context: &Context, connection: &mut Connection, args: Args<'_>, hides_secrets: bool) {
    let patterns: Vec<Vec<u8>> = args.iter_from(2).map(<[u8]>::to_ascii_lowercase).collect();
    let mut found: Vec<(&str, Vec<u8>)> = settings::all(&context.config)
        .filter(|(name, _)| !hides_secrets || !settings::is_secret(name))
        .filter(|(name, _)| patterns.iter().any(|p| glob::matches(p, name.as_bytes())))
        .collect();
    found.sort_unstable();
    connection.reply(|reply| {
        reply.map(found.len());
        for (name, value) in &found {
            reply.bulk(name.as_bytes());
            reply.bulk(value);
        }
    });
}

/// Applies all settings or none.
fn config_set(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    args: Args<'_>,
    in_exec: bool,
) {
    if !args.len().is_multiple_of(2) {
        let error = engine::error::wrong_arity("config|set");
        return connection.reply(|reply| reply.error(&error.0));
    }
    let mut candidate = context.config.clone();
    candidate.clients_possible /= context.descriptors_per_client;
    let mut changes = Vec::new();
    for index in (2..args.len()).step_by(2) {
        let name = String::from_utf8_lossy(args.at(index)).to_lowercase();
        let value = args.at(index + 1).to_owned();
        if changes.iter().any(|(n, _)| *n == name) {
            return reply_set_error(connection, &name, "duplicate parameter");
        }
        if !settings::is_known(&name) {
            let error =
                format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'");
            return connection.reply(|reply| reply.error(&error));
        }
        if let Err(reason) = candidate.set_bytes(&name, &value) {
            return reply_set_error(connection, &name, &reason);
        }
        changes.push((name, value));
    }
    if changes.iter().any(|(name, _)| name == settings::DATABASES)
        && candidate.databases > context.config.database_count
        && context.lacks_version(Version::DATABASES)
    {
        let reason =
            "more than 16 databases need cluster version 12. See quoring-ctl raise-version";
        return reply_set_error(connection, settings::DATABASES, reason);
    }
    if candidate.proxy_networks.contains(connection.peer)
        && !context.config.proxy_networks.contains(connection.peer)
    {
        let reason = "it includes this client's address, which could then not connect again";
        return reply_set_error(connection, base::proxy::SETTING, reason);
    }
    let (resident_bytes, system_bytes) = context.host.memory_bytes();
    if let Some((name, _)) =
        changes.iter().find(|(name, _)| ["tiering", "incremental-checkpoints"].contains(&&**name))
        && let Err(reason) = candidate
            .check_tiering(context.node_memory_bytes.unwrap_or(resident_bytes), system_bytes)
    {
        return reply_set_error(connection, name, &reason);
    }
    if let Some((name, _)) = changes.iter().find(|(name, _)| settings::is_of_tls(name))
        && let Err(reason) = change_tls(context, &changes, &candidate)
    {
        return reply_set_error(connection, name, &reason);
    }
    let mut change = SettingsChange::default();
    let is_standalone = !context.config.has_port_for_nodes();
    for (name, value) in changes {
        context.audit_client("setting-changed", connection, |line| line.text("name", &name));
        let setting = settings::find_cluster_row(&name)
            .filter(|setting| setting.is_changeable() && !candidate.is_local(setting.name));
        change.cluster.extend(
            setting.map(|setting| (setting.name.into(), Some(setting.shared_value(&candidate)))),
        );
        // The cluster gets only a password's hash. This node keeps the text for CONFIG REWRITE.
        if setting.is_none() || name == settings::PASSWORD || is_standalone {
            change.local.push((name, value));
        } else if in_exec {
            change.previewed.push((name, value));
        }
    }
    let changes_durability = candidate.durability != context.config.durability;
    if !change.cluster.is_empty() || is_standalone && changes_durability {
        return fan_outs.ask(CoreRequest::ClusterSettings(Arc::new(change)), ReplyKind::Outcome);
    }
    change.local.iter().for_each(|(name, value)| context.host.note_setting(name, value));
    fan_outs.ask(CoreRequest::Settings(change.local), ReplyKind::Ok);
}

fn config_reset(args: Args<'_>) -> Result<SettingsChange, String> {
    let reset = |arg: &[u8]| match settings::find_cluster_row(&String::from_utf8_lossy(arg)) {
        Some(setting) => Ok((setting.name.into(), None)),
        None => {
            Err(format!("ERR '{:.128}' is not a cluster setting", arg.escape_ascii().to_string()))
        }
    };
    let resets = args.iter_from(2).map(reset).collect::<Result<_, _>>()?;
    Ok(SettingsChange { cluster: resets, ..SettingsChange::default() })
}

/// Applies the changes to the runtime's TLS settings, which another core may have just changed.
fn change_tls(
    context: &Context,
    changes: &[(String, Vec<u8>)],
    candidate: &Config,
) -> Result<(), String> {
    let is_changed = context.host.change_tls(&|current| {
        let mut config = Config::default();
        config.tls.settings = current.clone();
        for (name, value) in changes.iter().filter(|(name, _)| settings::is_of_tls(name)) {
            // The caller has validated the value.
            let _ = config.set_bytes(name, value);
        }
        *current = config.tls.settings;
    });
    if !is_changed {
        return Err("Unable to update TLS configuration. Check server logs.".into());
    }
    stored_tls::store(&*context.host, &context.config, candidate).inspect_err(|_| {
        context.host.change_tls(&|current| current.clone_from(&context.config.tls.settings));
    })
}

/// Writes the current settings to the configuration file.
fn config_rewrite(context: &Context) -> Result<(), String> {
    let Some(path) = &context.config.file else {
        return Err("ERR The server is running without a config file".into());
    };
    let failed = |why: String| format!("ERR Rewriting config file: {why}");
    let text = context.host.read_text(path).map_err(|e| failed(e.to_string()))?;
    let rewritten = rewrite(&text, &context.config).map_err(failed)?;
    stored_tls::prepare_rewrite(&*context.host, &context.config).map_err(failed)?;
    context.host.replace_text(path, &rewritten).map_err(|e| failed(e.to_string()))
}

fn reply_set_error(connection: &mut Connection, name: &str, reason: &str) {
    let error = format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}");
    connection.reply(|reply: &mut Reply<'_>| reply.error(&error));
}
