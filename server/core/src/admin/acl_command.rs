//! ACL and its subcommands.

use std::path::Path;

use base::acl::changes::{Changes, CurrentUsers};
use base::acl::check::Request;
use base::acl::commands::{all_categories, categories};
use base::acl::error::quoting;
use base::acl::file;
use base::acl::lines::UserLines;
use base::acl::method::Method;
use base::acl::selector::Selector;
use base::acl::table::Users;
use base::acl::user::User;
use engine::args::Args;
use engine::command::parse::integer;
use engine::command::table::{self, find_command, unknown_or_arity};
use engine::error::{CommandError, CommandResult, wrong_arity};
use engine::keyspace::Shards;
use engine::reply::Reply;

use super::audit::audit_admin_command;
use super::command_command::shown_subcommands;
use super::permissions::{FORBIDDEN_DESTINATION, check_indirect_keys, forbidden_destination};
use super::tokens::warn_if_unknown_issuer;
use super::users::applied_lines;
use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse};

/// The subcommands that change no user.
pub(crate) fn acl_command(
    context: &Context,
    shards: &Shards,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    subcommand: &str,
    args: Args<'_>,
) {
    let (current_user, db) = (connection.login.user().clone(), connection.db);
    // A transaction sees its own changes.
    let draft_users = context.system.draft.as_ref().map(|records| {
        let mut users = context.auth.users.clone();
        users.set_records(records);
        users
    });
    let users = draft_users.as_ref().unwrap_or(&context.auth.users);
    if subcommand == "save" || subcommand == "log" && args.len() == 3 && args.is(2, "reset") {
        audit_admin_command(context, connection, args.iter_from(0).take(3));
    }
    connection.reply(|reply| {
        let result = match subcommand {
            "cat" | "genpass" | "log" if args.len() > 3 => Err(unknown_or_arity(args)),
            "cat" => acl_cat(reply, args.get(2)),
            "dryrun" => dry_run(context, shards, users, reply, args, db),
            "genpass" => generate_password(context, reply, args.get(2)),
            "log" => acl_log(fan_outs, args.get(2)),
            "save" => save(context, users).map(|()| {
                let saved = Vec::from_iter(users.all().into_iter().map(|user| (**user).clone()));
                let lines = applied_lines(context, &saved).into();
                fan_outs.ask(CoreRequest::UsersSaved(lines), ReplyKind::Ok)
            }),
            "getuser" => match users.get(args.at(2)) {
                Some(user) => return write_user(reply, user),
                None => return reply.null(),
            },
            "list" => return write_bulk_array(reply, users.all().iter().map(|user| user.line())),
            "users" => return write_bulk_array(reply, users.all().iter().map(|user| &user.name)),
            _ => return reply.bulk(&current_user.name),
        };
        if let Err(CommandError(text)) = result {
            reply.error(text);
        }
    });
}

/// The records that SETUSER, DELUSER or LOAD has to write, and the lines that LOAD has read.
pub(crate) fn changes_of(
    context: &Context,
    subcommand: &str,
    args: Args<'_>,
) -> Result<(Changes, Option<UserLines>), CommandError> {
    let current = CurrentUsers { users: &context.auth.users, records: context.system.records() };
    match subcommand {
        "setuser" => {
            let (name, rules) = (args.at(2), args.tail(3));
            let changes = current.set_user(name, rules, context.config.access.reading)?;
            let method = rules.iter_from(0).filter_map(parse_login_rule).last();
            method.iter().for_each(|method| warn_if_unknown_issuer(context, name, method));
            Ok((changes, None))
        }
        "deluser" => Ok((current.delete_users(args.iter_from(2))?, None)),
        _ => {
            let users = read_file(context)?;
            users.iter().for_each(|user| warn_if_unknown_issuer(context, &user.name, &user.method));
            let lines = applied_lines(context, &users);
            Ok((current.load(users)?, Some(lines)))
        }
    }
}

/// Parses a `login=` rule.
fn parse_login_rule(rule: &[u8]) -> Option<Method> {
    let (prefix, method) = rule.split_at_checked("login=".len())?;
    prefix.eq_ignore_ascii_case(b"login=").then(|| Method::parse(method).ok())?
}

pub(crate) fn write_acl_log(context: &Context, reply: &mut Reply<'_>, responses: &[CoreResponse]) {
    let entries = responses.iter().flat_map(|answer| match answer {
        CoreResponse::AclLog(entries) => entries.as_slice(),
        _ => &[],
    });
    reply.array(entries.clone().count());
    entries.for_each(|entry| entry.write(reply, context.now.unix_us / 1000));
}

fn acl_cat(reply: &mut Reply<'_>, name: Option<&[u8]>) -> CommandResult {
    let mut names: Vec<_> = all_categories().map(|(name, ..)| name).collect();
    if let Some(name) = name {
        let category = names.iter().find(|it| it.as_bytes().eq_ignore_ascii_case(name));
        let category = category.ok_or_else(|| quoting("ERR Unknown category '", name, "'"))?;
        let specs =
            table::all().flat_map(|parent| [parent].into_iter().chain(shown_subcommands(parent)));
        names = specs
            .filter(|spec| categories(spec).contains(category))
            .map(|spec| spec.full_name)
            .collect();
    }
    write_bulk_array(reply, names.iter());
    Ok(())
}

fn dry_run(
    context: &Context,
    shards: &Shards,
    users: &Users,
    reply: &mut Reply<'_>,
    args: Args<'_>,
    db: u16,
) -> CommandResult {
    let (name, args) = (args.at(2), args.tail(3));
    let user = users.get(name).ok_or_else(|| quoting("ERR User '", name, "' not found"))?;
    let spec = find_command(args).ok().filter(|it| !context.config.disabled_commands.has(it));
    let spec = spec.ok_or_else(|| quoting("ERR Command '", args.at(0), "' not found"))?;
    if !spec.arity_fits(args.len()) {
        return Err(wrong_arity(spec.full_name));
    }
    let request = Request { spec, args, db };
    match request.check(user) {
        Ok(()) if forbidden_destination(shards, request, user).is_some() => {
            reply.bulk(FORBIDDEN_DESTINATION.as_bytes())
        }
        // The rights that a label query needs depend on the series that it finds.
        Ok(()) if spec.group == "timeseries" => reply.ok(),
        Ok(()) => match check_indirect_keys(context, &request, user) {
            Ok(()) => reply.ok(),
            Err(CommandError(text)) => {
                reply.bulk(text.splitn(2, |byte| *byte == b' ').last().unwrap_or_default())
            }
        },
        Err(denial) => reply.bulk(&request.explain_fully(user, denial)),
    }
    Ok(())
}

fn generate_password(
    context: &Context,
    reply: &mut Reply<'_>,
    bits: Option<&[u8]>,
) -> CommandResult {
    let bits @ 1..=4096 = bits.map_or(Ok(256), integer)? else {
        return Err(CommandError::new(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a \
             positive number up to 4096",
        ));
    };
    let mut digits = vec![0; (bits as usize).div_ceil(4)];
    let result = context.host.fill_secret(&mut digits);
    result.map_err(|error| CommandError::from_text(format!("ERR No random bytes: {error}")))?;
    digits.iter_mut().for_each(|digit| *digit = b"0123456789abcdef"[usize::from(*digit & 15)]);
    reply.bulk(&digits);
    Ok(())
}

fn acl_log(fan_outs: &mut FanOuts, arg: Option<&[u8]>) -> CommandResult {
    if arg.is_some_and(|arg| arg.eq_ignore_ascii_case(b"reset")) {
        fan_outs.ask(CoreRequest::ResetAclLog, ReplyKind::Ok);
    } else {
        let count = arg.map_or(Ok(10), integer)?.max(0) as usize;
        fan_outs.ask(CoreRequest::AclLog { count }, ReplyKind::AclLog);
    }
    Ok(())
}

fn acl_file_path(context: &Context) -> Result<&Path, CommandError> {
    context.config.access.file.as_deref().ok_or(CommandError::new(
        "ERR This Redis instance is not configured to use an ACL file. It needs none: ACL SETUSER \
         stores users with the data.",
    ))
}

fn read_file(context: &Context) -> Result<Vec<User>, CommandError> {
    let path = acl_file_path(context)?;
    let source = path.display().to_string();
    let text = context.host.read_text(path).map_err(|error| {
        CommandError::from_text(format!("ERR Error loading ACLs, opening file '{source}': {error}"))
    })?;
    file::parse(&source, &text, context.config.access.reading).map_err(|why| {
        CommandError::from_text(format!(
            "ERR {why}. WARNING: ACL errors detected, no change to the previously active ACL \
             rules was performed"
        ))
    })
}

fn save(context: &Context, users: &Users) -> CommandResult {
    const FAILED: &str = "ERR There was an error trying to save the ACLs: ";
    let (path, mut text) = (acl_file_path(context)?, String::new());
    for user in users.all() {
        let line = String::from_utf8(user.line());
        text += &line.map_err(|_| quoting(FAILED, &user.name, " has a rule that is not UTF-8"))?;
        text.push('\n');
    }
    let saved = context.host.replace_text(path, &text);
    saved.map_err(|error| CommandError::from_text(format!("{FAILED}{error}")))
}

fn write_bulk_array(reply: &mut Reply<'_>, texts: impl ExactSizeIterator<Item = impl AsRef<[u8]>>) {
    reply.array(texts.len());
    texts.for_each(|text| reply.bulk(text.as_ref()));
}

fn write_user(reply: &mut Reply<'_>, user: &User) {
    let (flags, root) = (user.flags(), selector_fields(&user.root));
    let method = user.method.describe();
    reply.map(3 + root.len() + usize::from(method.is_some()) + user.limits.rules().count());
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    write_bulk_array(reply, user.passwords.hashes().iter().map(ToString::to_string));
    root.iter().flatten().for_each(|text| reply.bulk(text));
    reply.bulk(b"selectors");
    reply.array(user.selectors.len());
    for fields in user.selectors.iter().map(selector_fields) {
        reply.map(fields.len());
        fields.iter().flatten().for_each(|text| reply.bulk(text));
    }
    if let Some(method) = method {
        reply.bulk(b"login");
        reply.bulk(&method);
    }
    for (name, value) in user.limits.rules() {
        reply.bulk(name.as_bytes());
        reply.integer(value.into());
    }
}

/// Redis's clients do not expect `databases`, so only a selector with such a rule has it.
fn selector_fields(selector: &Selector) -> Vec<[Vec<u8>; 2]> {
    let mut fields = vec![
        ["commands".into(), selector.commands.describe()],
        ["keys".into(), selector.describe_keys()],
        ["channels".into(), selector.describe_channels()],
    ];
    fields.extend(selector.describe_databases().map(|text| ["databases".into(), text]));
    fields
}
