//! `quoring-ctl events`: prints the cluster's event history.

use std::collections::VecDeque;
use std::io::Write;
use std::time::Duration;

use anyhow::Result;
use base::config::archive::parse_duration;

use super::archive::time;
use super::client::{Server, command};
use super::nodes::field;

pub(super) const KINDS: [&str; 5] = ["leader", "member", "setting", "flush", "archive"];
const POLL_PERIOD: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub struct Options {
    /// Show only these kinds
    #[arg(long, value_parser = KINDS, value_delimiter = ',')]
    kind: Vec<String>,
    /// Show only events of this last period, such as 2h
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    since: Option<u64>,
    /// Keep printing new events
    #[arg(long, short)]
    follow: bool,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
}

#[derive(serde::Serialize)]
pub(super) struct Event {
    number: u64,
    pub unix_ms: i64,
    kind: String,
    pub message: String,
}

pub fn print(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let since_ms = options.since.map_or(i64::MIN, |ms| time::now_ms().saturating_sub_unsigned(ms));
    let mut reply = fetch(server)?;
    let mut last = 0;
    let mut has_warned = false;
    let mut members = VecDeque::from([server.clone()]);
    loop {
        for event in parse(&reply) {
            let is_wanted = options.kind.is_empty() || options.kind.contains(&event.kind);
            if event.number <= last || event.unix_ms < since_ms || !is_wanted {
                continue;
            }
            last = event.number;
            match options.json {
                true => writeln!(out, "{}", serde_json::to_string(&event)?)?,
                false => writeln!(
                    out,
                    "{}  {:<7}  {}",
                    time::utc(event.unix_ms),
                    event.kind,
                    event.message
                )?,
            }
        }
        if !options.follow {
            return Ok(true);
        }
        out.flush()?;
        if let Ok(nodes) = command(&members[0], &["NODES"]) {
            members.truncate(1);
            members.extend(nodes.lines().filter_map(|line| server.at(field(line, "clients")?)));
        }
        std::thread::sleep(POLL_PERIOD);
        match fetch_from_any(&mut members) {
            Ok(text) => (reply, has_warned) = (text, false),
            Err(_) if std::mem::replace(&mut has_warned, true) => {}
            Err(error) => eprintln!("quoring-ctl: {error:#}; retrying"),
        }
    }
}

/// Reads a reply of NODES EVENTS, oldest first.
pub(super) fn parse(reply: &str) -> impl DoubleEndedIterator<Item = Event> {
    reply.lines().filter_map(|line| {
        let mut words = line.splitn(4, ' ');
        let (number, unix_ms) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(Event { number, unix_ms, kind: words.next()?.into(), message: words.next()?.into() })
    })
}

fn fetch(server: &Server) -> Result<String> {
    command(server, &["NODES", "EVENTS"])
}

/// Leaves the member that has answered in front.
fn fetch_from_any(members: &mut VecDeque<Server>) -> Result<String> {
    for _ in 1..members.len() {
        match fetch(&members[0]) {
            Ok(reply) => return Ok(reply),
            Err(_) => members.rotate_left(1),
        }
    }
    fetch(&members[0])
}
