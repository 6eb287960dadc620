//! The steps that `restore --cluster` adds to `--all`: forming the cluster, settings and users.

use std::io::Write;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use archive::standby::role::TIERING_RECORD;
use base::acl::password::Hash;
use base::acl::record::Record;
use base::acl::user::sets_passwords;
use base::config::archive::{EVERY_MS_DEFAULT, EVERY_RECORD, parse_duration};
use base::config::settings::DATABASES;
use base::config::shared::{
    ARCHIVE, ARCHIVE_CONNECTION, ClusterSettings, RECORD, TIERING, password,
};
use base::refusal::RefusalKind;
use engine::system::{Records, Section};

use crate::ctl::access::needs_no_login;
use crate::ctl::client::{Link, Server, command, escape_controls, refusal_of};
use crate::ctl::console::random_token;
use crate::ctl::failover::Failover;
use crate::ctl::nodes;
use crate::ctl::operator::require_consent;
use crate::ctl::plan::folder::Folder;
use crate::ctl::status::Info;
use crate::ctl::wait::wait_until;

/// Nodes that have just started need a moment to find each other.
const FORM_WAIT: Duration = Duration::from_secs(30);

/// These describe the new nodes and their archive, so their own configuration decides.
const KEPT_SETTINGS: [&str; 3] = [ARCHIVE, "requirepass", "encryption-required"];

pub(crate) fn awaits_init(server: &Server) -> Result<bool> {
    Ok(RefusalKind::AwaitsCluster.is_in(&command(server, &["INFO", "server"])?))
}

/// The nodes refuse this if they find an existing cluster, or an archive with data.
pub(crate) fn form(server: &Server, out: &mut impl Write) -> Result<()> {
    form_by(server, &["NODES", "INIT"], out)
}

/// Forms a cluster that serves no application until its restore ends.
pub(crate) fn form_for_restore(server: &Server, out: &mut impl Write) -> Result<()> {
    form_by(server, &["NODES", "INIT", "RESTORE"], out)
}

fn form_by(server: &Server, order: &[&str], out: &mut impl Write) -> Result<()> {
    let mut has_reported = false;
    wait_until(Duration::from_millis(100), |waited| {
        if !awaits_init(server)? {
            bail!(
                "the node has entered a cluster meanwhile, and nothing was restored. Repeat this \
                 command"
            );
        }
        let Err(why) = command(server, order) else { return Ok(Some(())) };
        let cause = refusal_of(&why).unwrap_or_default();
        let is_final = [RefusalKind::ArchiveInUse, RefusalKind::AwaitsRestore];
        if waited > FORM_WAIT || is_final.iter().any(|kind| kind.is_in(cause)) {
            return Err(why);
        } else if !RefusalKind::Busy.is_in(cause) && !std::mem::replace(&mut has_reported, true) {
            writeln!(out, "cluster     waiting: {why:#}")?;
            out.flush()?;
        }
        Ok(None)
    })?;
    nodes::await_formed(server)?;
    Ok(writeln!(out, "cluster     formed")?)
}

pub(crate) fn archived_settings(records: &Records) -> Result<ClusterSettings> {
    let record = records.get(Section::Settings, RECORD).map(|it| serde_json::from_slice(it));
    Ok(record.transpose()?.unwrap_or_default())
}

/// The longest time between two uploads of a source that takes writes.
pub(crate) fn upload_period(records: &Records) -> Result<Duration> {
    let record = records.get(Section::Settings, EVERY_RECORD);
    let recorded = record.and_then(|it| str::from_utf8(it).ok()?.parse().ok());
    let shared = archived_settings(records)?.value("archive-every").map(parse_duration);
    Ok(Duration::from_millis(recorded.or(shared.and_then(Result::ok)).unwrap_or(EVERY_MS_DEFAULT)))
}

/// The new nodes keep their own password, which an outdated kit or file may have given them.
pub(crate) fn check_password(
    records: &Records,
    server: &Server,
    has_yes_flag: bool,
    out: &mut impl Write,
) -> Result<()> {
    let Some(archived) = password::hash_of(records) else { return Ok(()) };
    let folder = Folder::of_profile()?;
    let password = match &folder {
        Some(folder) => Some(folder.password()?),
        None => server
            .password
            .clone()
            .filter(|_| server.user.as_deref().is_none_or(|it| it == "default")),
    };
    if password.is_none_or(|it| Hash::of(it.as_bytes()).to_string() == archived) {
        return Ok(());
    }
    let harm =
        "the new nodes have another password than the old cluster had, perhaps a revoked one";
    if folder.is_some() {
        let remedy = "Put the current one into kit/password, and repeat plan and install";
        require_consent(has_yes_flag, &format!("{harm}. {remedy}"))?;
    }
    Ok(writeln!(out, "WARNING     {harm}")?)
}

/// Gives the old cluster's password to nodes that have none, and then runs `work`. Only its hash is
/// known, so `default` has a second, random password for as long as this command needs one.
pub(crate) fn with_password<W: Write>(
    records: &Records,
    target: &mut Failover,
    out: &mut W,
    work: impl FnOnce(&mut Failover, &mut W) -> Result<bool>,
) -> Result<bool> {
    let Some(hashes) = password::default_hashes(records) else { return work(target, out) };
    let (is_open, user) = target.retry(|server| {
        let mut link = Link::open(server)?;
        Ok((needs_no_login(&mut link)?, link.ask(&["ACL", "WHOAMI"])?.bytes()?))
    })?;
    if !is_open {
        return work(target, out);
    }
    let own = (user == b"default").then(random_token).transpose()?;
    // While `default` has no password, it accepts this one too.
    own.iter().for_each(|password| target.log_in_as("default", password));
    let own = own.map(|password| Hash::of(password.as_bytes()));
    let set_rules = |server: &Server, rules: &[String]| {
        let args = ["ACL", "SETUSER", "default"].into_iter().chain(rules.iter().map(|it| &**it));
        Link::open(server)?.ask(&Vec::from_iter(args)).map(drop)
    };
    let added = hashes.iter().chain(&own).map(|hash| format!("#{hash}"));
    let rules = Vec::from_iter(["resetpass".into()].into_iter().chain(added));
    target.retry(|server| set_rules(server, &rules)).context("cannot set the password")?;
    writeln!(out, "password    that of the old cluster; later commands need its credentials")?;
    let outcome = work(target, out);
    if let Some(own) = own
        && let Err(error) = set_rules(target.server(), &[format!("!{own}")])
    {
        eprintln!(
            "warning: the user default keeps a random password that nobody knows: {error:#}. \
             ACL SETUSER default !{own} removes it"
        );
    }
    outcome
}

pub(crate) fn restore_system(
    records: &Records,
    server: &Server,
    out: &mut impl Write,
) -> Result<()> {
    let mut link = Link::open(server)?;
    let settings = archived_settings(records)?;
    // Tiering goes with the data even if only the old nodes' files named it.
    let had_tiering =
        settings.has_tiering() || records.get(Section::Settings, TIERING_RECORD).is_some();
    let [_, running] = link.ask(&["CONFIG", "GET", TIERING])?.pair()?;
    let lacks_tiering = had_tiering && running.text()? == "no";
    let others =
        settings.config_set_values().filter(|(name, _)| ![DATABASES, TIERING].contains(name));
    crate::ctl::databases::raise(server, engine::system::databases::count(records))?;
    for (name, value) in lacks_tiering.then_some((TIERING, "yes")).into_iter().chain(others) {
        if KEPT_SETTINGS.contains(&name) || ARCHIVE_CONNECTION.contains(&name) {
            writeln!(out, "setting     {name} stays as the new nodes have it")?;
            continue;
        }
        link.ask(&["CONFIG", "SET", name, value]).with_context(|| format!("cannot set {name}"))?;
        writeln!(out, "setting     {name} {value:?}")?;
    }
    let current_user = link.ask(&["ACL", "WHOAMI"])?.bytes()?;
    for (name, record) in records.table(Section::Users).iter() {
        let Some(rules) = Record::decode(name, record).user.map(|it| it.describe()) else {
            continue;
        };
        let (rules, shown) = (rules.split(|byte| *byte == b' '), name.escape_ascii());
        // Changing the current user could lock this command out, and changing `default` could lose
        // `requirepass`.
        if **name == *current_user || **name == *b"default" {
            let rules = rules.filter(|rule| !sets_passwords(rule)).collect::<Vec<_>>().join(&b' ');
            let rules = escape_controls(&String::from_utf8_lossy(&rules));
            writeln!(out, "user        {shown} is NOT CHANGED; in the archive it has: {rules}")?;
            continue;
        }
        let args: Vec<&[u8]> =
            [&b"ACL"[..], b"SETUSER", name, b"reset"].into_iter().chain(rules).collect();
        link.ask(&args).with_context(|| format!("cannot restore the user {shown}"))?;
        writeln!(out, "user        {shown}")?;
    }
    Ok(out.flush()?)
}

/// Returns false if the archive is failing.
pub(crate) fn report_archive(server: &Server, out: &mut impl Write) -> Result<bool> {
    let info = Info::parse(&command(server, &["INFO", "archive"])?);
    let state = match info.text("archive_status") {
        Ok("failing") => format!("FAILS: {}", info.text("archive_last_error")?),
        Ok(_) => "is on; check it with quoring-ctl archive rehearse".into(),
        Err(_) => "is OFF: give the nodes --archive with a new prefix".into(),
    };
    writeln!(out, "The new cluster's archive {state}")?;
    Ok(!matches!(info.text("archive_status"), Ok("failing")))
}
