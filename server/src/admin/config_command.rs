//! CONFIG GET, SET, RESETSTAT and REWRITE.

use engine::args::Args;
use engine::command::glob;
use engine::reply::Reply;

use super::audit::audit_order;
use crate::config::rewrite::rewrite;
use crate::config::{Config, settings};
use crate::connection::Connection;
use crate::context::Context;
use crate::crossing::inquiries::{Inquiries, Purpose};
use crate::mesh::question::Question;

pub(crate) fn config_command(
    context: &Context,
    inquiries: &mut Inquiries,
    connection: &mut Connection,
    sub: &str,
    args: Args<'_>,
) {
    match sub {
        "get" => config_get(context, connection, args),
        "set" => config_set(context, inquiries, connection, args),
        "rewrite" => {
            audit_order(context, connection, args.iter_from(0));
            let result = config_rewrite(context);
            connection.reply_result(result);
        }
        _ => inquiries.ask(Question::ResetStats, Purpose::Ok),
    }
}

fn config_get(context: &Context, connection: &mut Connection, args: Args<'_>) {
    let patterns: Vec<Vec<u8>> = args.iter_from(2).map(<[u8]>::to_ascii_lowercase).collect();
    let mut found: Vec<(&str, Vec<u8>)> = settings::all(&context.config)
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

/// All settings are taken, or none.
fn config_set(
    context: &Context,
    inquiries: &mut Inquiries,
    connection: &mut Connection,
    args: Args<'_>,
) {
    if !args.len().is_multiple_of(2) {
        let error = engine::error::wrong_arity("config|set");
        return connection.reply(|reply| reply.error(&error.0));
    }
    let mut tried = context.config.clone();
    let mut changes = Vec::new();
    for at in (2..args.len()).step_by(2) {
        let name = String::from_utf8_lossy(args.at(at)).to_lowercase();
        let value = args.at(at + 1).to_owned();
        if changes.iter().any(|(n, _)| *n == name) {
            return refuse_set(connection, &name, "duplicate parameter");
        }
        if !settings::is_known(&name) {
            let error =
                format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'");
            return connection.reply(|reply| reply.error(&error));
        }
        if let Err(reason) = tried.set_bytes(&name, &value) {
            return refuse_set(connection, &name, &reason);
        }
        changes.push((name, value));
    }
    if let Some((name, _)) = changes.iter().find(|(name, _)| settings::is_of_tls(name))
        && !change_tls(context, &changes)
    {
        let reason = "Unable to update TLS configuration. Check server logs.";
        return refuse_set(connection, name, reason);
    }
    for (name, value) in &changes {
        context.host.note_setting(name, value);
        context.audit_client("setting-changed", connection, |line| line.text("name", name));
    }
    inquiries.ask(Question::Settings(changes), Purpose::Ok);
}

/// The changes go onto the runtime's settings, which another core may have just changed.
fn change_tls(context: &Context, changes: &[(String, Vec<u8>)]) -> bool {
    context.host.change_tls(&|present| {
        let mut config = Config::default();
        config.tls.settings = present.clone();
        for (name, value) in changes.iter().filter(|(name, _)| settings::is_of_tls(name)) {
            // The caller has checked it.
            let _ = config.set_bytes(name, value);
        }
        *present = config.tls.settings;
    })
}

/// Writes what holds now into the configuration file.
fn config_rewrite(context: &Context) -> Result<(), String> {
    let Some(path) = &context.config.file else {
        return Err("ERR The server is running without a config file".into());
    };
    let failed = |why: String| format!("ERR Rewriting config file: {why}");
    let text = context.host.read_text(path).map_err(|e| failed(e.to_string()))?;
    let new = rewrite(&text, &context.config).map_err(failed)?;
    context.host.replace_text(path, &new).map_err(|e| failed(e.to_string()))
}

fn refuse_set(connection: &mut Connection, name: &str, reason: &str) {
    let error = format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}");
    connection.reply(|reply: &mut Reply<'_>| reply.error(&error));
}
