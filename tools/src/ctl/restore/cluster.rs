//! The steps that `restore --cluster` adds to `--all`: forming the cluster, settings and users.

use std::io::Write;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use archive::standby::role::TIERING_RECORD;
use base::acl::password::Passwords;
use base::acl::record::Record;
use base::acl::user::sets_passwords;
use base::config::settings::PASSWORD;
use base::config::shared::{ARCHIVE, ARCHIVE_CONNECTION, ClusterSettings, RECORD, TIERING};
use base::refusal::RefusalKind;
use engine::system::{Records, Section};

use crate::ctl::access::is_open;
use crate::ctl::client::{Link, Server, command, escape_controls};
use crate::ctl::nodes;
use crate::ctl::status::Info;

/// Nodes that have just started need a moment to find each other.
const FORM_WAIT: Duration = Duration::from_secs(30);

/// These describe the new nodes and their archive, so their own configuration decides.
const KEPT_SETTINGS: [&str; 3] = [ARCHIVE, "requirepass", "encryption-required"];

pub fn awaits_init(server: &Server) -> Result<bool> {
    Ok(RefusalKind::AwaitsCluster.is_in(&command(server, &["INFO", "server"])?))
}

/// The nodes refuse this if they find an existing cluster.
pub fn form(server: &Server, out: &mut impl Write) -> Result<()> {
    let (began, mut has_reported) = (Instant::now(), false);
    while awaits_init(server)? {
        match nodes::init(server, &mut std::io::sink()) {
            Ok(_) => return Ok(writeln!(out, "cluster     formed")?),
            Err(error) if began.elapsed() > FORM_WAIT => return Err(error),
            Err(why) if !std::mem::replace(&mut has_reported, true) => {
                writeln!(out, "cluster     waiting: {why:#}")?;
                out.flush()?;
            }
            Err(_) => std::thread::sleep(Duration::from_millis(200)),
        }
    }
    bail!("the node has entered a cluster meanwhile, and nothing was restored. Repeat this command")
}

pub fn restore_system(records: &Records, server: &Server, out: &mut impl Write) -> Result<()> {
    let mut link = Link::open(server)?;
    let record = records.get(Section::Settings, RECORD).map(|it| serde_json::from_slice(it));
    let settings: ClusterSettings = record.transpose()?.unwrap_or_default();
    // Tiering goes with the data even if only the old nodes' files named it.
    let had_tiering =
        settings.has_tiering() || records.get(Section::Settings, TIERING_RECORD).is_some();
    let others = settings.config_set_values().filter(|(name, _)| *name != TIERING);
    for (name, value) in had_tiering.then_some((TIERING, "yes")).into_iter().chain(others) {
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
    let default = records.get(Section::Users, b"default").map(|it| Record::decode(b"default", it));
    let had_password = settings.value(PASSWORD).is_some_and(|hash| !hash.is_empty())
        || default.and_then(|it| it.user).is_some_and(|it| it.passwords != Passwords::Any);
    if had_password && is_open(server) {
        writeln!(out, "WARNING     the old cluster required a password, and this one does not")?;
    }
    Ok(out.flush()?)
}

/// Returns false if the archive is failing.
pub fn report_archive(server: &Server, out: &mut impl Write) -> Result<bool> {
    let info = Info::parse(&command(server, &["INFO", "archive"])?);
    let state = match info.text("archive_status") {
        Ok("failing") => format!("FAILS: {}", info.text("archive_last_error")?),
        Ok(_) => "is on; check it with quoring-ctl archive rehearse".into(),
        Err(_) => "is OFF: give the nodes --archive with a new prefix".into(),
    };
    writeln!(out, "The new cluster's archive {state}")?;
    Ok(!matches!(info.text("archive_status"), Ok("failing")))
}
