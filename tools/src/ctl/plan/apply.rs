//! `quoring-ctl apply`: brings a running cluster into line with its kit (ADR 110).
//!
//! It keeps no state except the kit. Each run compares anew, so a repeated run resumes.
//!
//! - `nodes`: the members, and the commands that reach their machines.
//! - `secrets`: changes of the password, the token and the key.
//!
//! Invariant: a secret reaches the cluster only from a pending change, never from a difference. So
//! an outdated kit revives none.

mod nodes;
mod secrets;

use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use nodes::{Access, Member, Mismatch};

use super::Changes;
use super::files;
use super::folder::{Folder, ON_CALL};
use super::kit::{APPLYING, DROPPED, ON_CALL_PASSWORD, new_secret};
use super::profile::{self, Profile};
use crate::ctl::client::{Link, Server};
use crate::ctl::operator::{confirm, hint_at_interrupt, require_consent};
use crate::ctl::unfinished;

/// What on-call staff may do: look at the cluster, and drain a node. They can read no key of an
/// application.
const ON_CALL_RIGHTS: &str = "+ping +info +readonly +slowlog|get +nodes|list +nodes|shards \
                              +nodes|settings +nodes|events +nodes|drain +nodes|undrain \
                              +client|drain +client|list";

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    changes: Changes,
    /// Replace the password of the user `default`, by the one in FILE or by a random one
    #[arg(long, value_name = "FILE", num_args = 0..=1)]
    new_password: Option<Option<PathBuf>>,
    /// Replace the encryption key
    #[arg(long)]
    new_key: bool,
    /// Replace the cluster token
    #[arg(long)]
    new_token: bool,
    /// Create the user on-call, and a profile for it without the kit's secrets
    #[arg(long)]
    on_call: bool,
    /// Show the differences, and change nothing; exit with 1 if there are any
    #[arg(long)]
    dry_run: bool,
    /// Also change settings that differ for another reason than --set, without asking
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    access: Access,
}

/// Returns false if differences remain.
pub fn run(options: &Options, out: &mut impl Write) -> Result<bool> {
    let path = profile::applied().context("apply needs --profile, or QUORING_PROFILE")?;
    let mut folder = Folder::beside(&path)?.context("there is no kit beside the profile")?;
    options.changes.edit(&mut folder.plan);
    folder.plan.check()?;
    let given = options.changes.check(&folder.kit, &folder.plan)?;
    let requests = secrets::requests(options, &folder)?;

    let mut login = Profile::load(&path)?.login()?;
    let members = nodes::survey(&folder, &mut login)?;
    let has_split = check_kit(options, &mut folder, &members)?;
    let mut lines =
        Vec::from_iter(has_split.then(|| "kit: takes the cluster's number of shards".into()));
    lines.extend(describe_requests(options, &folder, &members[0].server));
    lines.extend(requests.iter().map(secrets::Request::describe));
    let approved = folder.kit.read(APPLYING).ok();
    lines.extend(approved.iter().map(|_| "kit: an earlier run is unfinished".into()));
    let (mut changed, mut notes) = (Vec::new(), std::collections::BTreeSet::new());
    for member in &members {
        let bundle = folder.bundle(&member.host)?;
        let files = options.access.compare(&bundle)?;
        if !files.is_empty() {
            lines.push(format!("{}: its files differ in {}", member.host, files.join(", ")));
        }
        for mismatch in member.mismatches(&bundle)? {
            lines.push(format!("{}: {mismatch}", member.host));
            changed.push(mismatch.name);
        }
        notes.extend(member.notes(&bundle)?);
    }
    lines.iter().chain(&notes).try_for_each(|line| writeln!(out, "{line}"))?;
    if lines.is_empty() {
        writeln!(out, "The cluster matches the kit.")?;
        writeln!(out, "Settings that the plan has never named were not compared.")?;
    }
    out.flush()?;
    if options.dry_run {
        return Ok(lines.is_empty());
    } else if !lines.is_empty() {
        let is_approved =
            |name: &str| approved.iter().flat_map(|it| it.lines()).any(|it| it == name);
        let unrequested = changed.iter().filter(|name| !options.names(name) && !is_approved(name));
        ask_operator(options, unrequested.cloned().collect())?;
        files::replace(&folder.kit.path(APPLYING), &changed.join("\n"))?;
    }

    hint_at_interrupt("repeat the command to finish")?;
    options.changes.write(&folder.kit, &folder.plan, &given)?;
    requests.iter().try_for_each(|request| request.record(&folder))?;
    if options.on_call {
        files::create(&folder.kit.path(ON_CALL_PASSWORD), new_secret)?;
    }
    folder.write(&mut std::io::sink())?;
    if !lines.is_empty() {
        execute(options, &folder, login, out)
            .context("UNFINISHED; repeat the command to finish")?;
        writeln!(out, "Done: the cluster matches the kit. Renew your copy of the kit.")?;
    }
    if folder.kit.has(DROPPED) {
        std::fs::remove_file(folder.kit.path(DROPPED))?;
    }
    Ok(true)
}

impl Options {
    /// Whether `--set` names this setting, for all hosts or for one.
    fn names(&self, setting: &str) -> bool {
        self.changes.set.iter().any(|(name, _)| name.rsplit('/').next() == Some(setting))
    }
}

/// Refuses a kit that is behind its cluster. Returns whether the plan has followed a split.
fn check_kit(options: &Options, folder: &mut Folder, members: &[Member]) -> Result<bool> {
    let server = &members[0].server;
    let mut faults = folder.recovery_faults(server);
    faults.extend(members.iter().find_map(|member| folder.password_fault(&member.server)));
    faults.extend(nodes::duty_faults(folder, members)?);
    // A new token needs no knowledge of the old one.
    if folder.has_current_token(server) == Some(false) && !options.new_token {
        faults.push(
            "the kit lacks the cluster's token. Use the current kit, or give --new-token".into(),
        );
    }
    if options.changes.archive_credentials.is_none() {
        faults.extend(folder.archive_fault());
    }
    ensure!(faults.is_empty(), "{}. Nothing was changed", faults.join("; "));
    let (running, planned) = (members[0].info.number("shards")?, folder.plan.config()?.shards);
    match planned.map(|count| count as u64) {
        Some(planned) if planned > running || planned < running && options.names("shards") => {
            bail!(
                "the cluster has {running} shards, not {planned}. Only quoring-ctl split adds more"
            )
        }
        _ => folder.set_shards(running),
    }
}

fn describe_requests(options: &Options, folder: &Folder, server: &Server) -> Vec<String> {
    let Changes { renew, certificates, shared_name, archive_credentials, .. } = &options.changes;
    let lacks_user = folder.kit.has(ON_CALL_PASSWORD) && !has_on_call_user(folder, server);
    let requests = [
        (*renew || certificates.is_some() || !shared_name.is_empty(), "new certificates"),
        (archive_credentials.is_some(), "a new key for the store"),
        (options.on_call || lacks_user, "the user on-call"),
    ];
    requests.iter().filter(|it| it.0).map(|(_, what)| format!("all nodes: {what}")).collect()
}

/// An emergency's CONFIG SET, or an outdated kit, must not be undone by a script.
fn ask_operator(options: &Options, mut unrequested: Vec<String>) -> Result<()> {
    unrequested.sort_unstable();
    unrequested.dedup();
    if !unrequested.is_empty() {
        let harm =
            format!("the kit would replace the running values of {}", unrequested.join(", "));
        return require_consent(options.yes, &harm);
    }
    ensure!(options.yes || confirm("Apply these changes?")?, "nothing was changed");
    Ok(())
}

fn execute(
    options: &Options,
    folder: &Folder,
    mut login: Server,
    out: &mut impl Write,
) -> Result<()> {
    let access = &options.access;
    // The nodes must know a new key before the rotation.
    let members = nodes::survey(folder, &mut login)?;
    update_files(access, folder, &members, out)?;
    if secrets::finish_pending(folder, &members[0].server, access.wait, out)? {
        // The login may have changed with the password.
        login = Profile::load(&profile::applied().unwrap_or_default())?.login()?;
        folder.write(&mut std::io::sink())?;
    }
    let members = nodes::survey(folder, &mut login)?;
    update_files(access, folder, &members, out)?;
    if folder.kit.has(ON_CALL_PASSWORD) && !has_on_call_user(folder, &members[0].server) {
        let password = format!(">{}", folder.kit.read(ON_CALL_PASSWORD)?);
        let words = ["ACL", "SETUSER", ON_CALL, "reset", "on", &password];
        let rights = ON_CALL_RIGHTS.split(' ').chain(unfinished::READ_RIGHTS.split(' '));
        let words = Vec::from_iter(words.into_iter().chain(rights));
        Link::open(&members[0].server)?.ask(&words).context("ACL SETUSER")?;
        report(out, &format!("On-call staff need only {}.", folder.path.join(ON_CALL).display()))?;
    }
    for member in &members {
        let bundle = folder.bundle(&member.host)?;
        for Mismatch { name, planned, .. } in
            member.mismatches(&bundle)?.iter().filter(|it| !it.needs_restart)
        {
            member.set(name, planned)?;
            report(out, &format!("{}: set {name} to {planned}", member.host))?;
        }
        if !member.mismatches(&bundle)?.iter().any(|it| it.needs_restart) {
            continue;
        }
        access.restart(member, out)?;
        if let Some(mismatch) = member.mismatches(&bundle)?.first() {
            bail!(
                "{} has restarted, and still differs: {mismatch}. Do its flags set that?",
                member.host
            );
        }
    }
    verify(access, folder, &members)
}

fn update_files(
    access: &Access,
    folder: &Folder,
    members: &[Member],
    out: &mut impl Write,
) -> Result<()> {
    for member in members {
        let bundle = folder.bundle(&member.host)?;
        let files = access.compare(&bundle)?;
        if !files.is_empty() {
            access.reconfigure(&bundle)?;
            member.reload_certificate()?;
            report(out, &format!("{}: wrote {}", member.host, files.join(", ")))?;
        }
    }
    Ok(())
}

/// Observes the result anew.
fn verify(access: &Access, folder: &Folder, members: &[Member]) -> Result<()> {
    for member in members {
        let bundle = folder.bundle(&member.host)?;
        let mut left = access.compare(&bundle)?;
        left.extend(member.mismatches(&bundle)?.iter().map(Mismatch::to_string));
        ensure!(left.is_empty(), "{} still differs: {}", member.host, left.join("; "));
    }
    std::fs::remove_file(folder.kit.path(APPLYING))?;
    let mut faults = folder.faults(&members[0].server);
    faults.extend(folder.archive_fault());
    ensure!(faults.is_empty(), faults.join("; "));
    Ok(())
}

fn has_on_call_user(folder: &Folder, server: &Server) -> bool {
    let password = folder.kit.read(ON_CALL_PASSWORD).ok();
    let login = Server { user: Some(ON_CALL.into()), password, ..server.clone() };
    // Earlier releases have created the user with fewer rights.
    Link::open(&login).is_ok() && unfinished::may_look(&login)
}

fn report(out: &mut impl Write, line: &str) -> Result<()> {
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}
