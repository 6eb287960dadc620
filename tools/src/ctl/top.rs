//! `quoring-ctl top`: the busiest users, clients, commands and keys of all nodes, and the newest
//! slow commands. [`load`] gathers them.

pub(super) mod load;

use std::io::{IsTerminal, Write};
use std::time::Duration;

use anyhow::{Result, ensure};
use console::Term;
use load::{Load, Sampler};

use super::archive::time;
use super::client::Server;
use super::console::nodes::Nodes;
use super::console::plots::{microseconds, thousands};
use super::members::Addresses;
use super::status::bytes;

/// Moves the cursor home, and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[2J";

#[derive(clap::Args)]
pub struct Options {
    /// Seconds over which each view is measured
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    interval: u64,
    /// Rows of each table
    #[arg(long, value_name = "N", default_value_t = 5)]
    rows: u16,
    /// Print one view and exit; implied if the output is not a terminal
    #[arg(long)]
    once: bool,
    /// Print one view as JSON and exit
    #[arg(long)]
    json: bool,
    /// Do not start HOTKEYS, which times every command and replaces its earlier results
    #[arg(long)]
    no_keys: bool,
    #[command(flatten)]
    addresses: Addresses,
}

/// Returns false if a member is missing from the view.
pub fn run(options: &Options, server: Server, out: &mut impl Write) -> Result<bool> {
    let is_live = !options.once && !options.json && std::io::stdout().is_terminal();
    let mut nodes = Nodes::open(server, &options.addresses.overrides())?;
    let mut sampler = Sampler::default();
    let sample = |sampler: &mut Sampler, nodes: &mut Nodes| {
        ensure!(nodes.refresh(&options.addresses), "the login is no longer valid");
        Ok(sampler.sample(nodes, options.rows.into()))
    };
    sample(&mut sampler, &mut nodes)?;
    loop {
        if !options.no_keys {
            sampler.track_keys(&mut nodes, options.interval);
        }
        std::thread::sleep(Duration::from_secs(options.interval));
        let load = sample(&mut sampler, &mut nodes)?;
        match options.json {
            true => writeln!(out, "{}", serde_json::to_string_pretty(&load)?)?,
            false if is_live => write!(out, "{CLEAR}{}", fit(&load, Term::stdout().size()))?,
            false => write!(out, "{}", render(&load, usize::MAX))?,
        }
        out.flush()?;
        if !is_live {
            return Ok(load.missing.is_empty());
        }
    }
}

/// The view with as many rows of each table as the terminal holds. Long lines are cut.
fn fit(load: &Load, (height, width): (u16, u16)) -> String {
    let lines_max = usize::from(height).saturating_sub(1);
    let mut views = (2..lines_max).rev().map(|rows_max| render(load, rows_max));
    let view = views.find(|it| it.lines().count() <= lines_max).unwrap_or_else(|| render(load, 1));
    let cut = |line: &str| String::from_iter(line.chars().take(width.into()).chain(['\n']));
    view.lines().take(lines_max).map(cut).collect()
}

fn render(load: &Load, rows_max: usize) -> String {
    let nodes = Vec::from_iter(load.nodes.iter().map(u64::to_string)).join(", ");
    let mut text = format!("{}  rates per second, of nodes {nodes}\n", time::utc(time::now_ms()));
    text.extend(load.missing.iter().map(|(node, why)| format!("node {node} is missing: {why}\n")));
    text.extend(load.notes.iter().map(|note| format!("not shown: {note}\n")));
    let time = |usec: u64| microseconds(usec as f64);
    let users = load.users.iter().map(|it| {
        let rules = [("maxclients", it.maxclients), ("maxrate", it.maxrate)].into_iter();
        let rules = rules.filter(|rule| rule.1 > 0).map(|(name, value)| format!("{name}={value}"));
        let [input, output] = [it.input_bytes, it.output_bytes].map(bytes);
        let [calls, delayed, connections] =
            [it.calls, it.delayed_calls, it.connections].map(thousands);
        let limits = Vec::from_iter(rules).join(" ");
        [it.user.clone(), time(it.usec), calls, input, output, delayed, connections, limits]
    });
    text += &table("USER >TIME >CALLS >IN >OUT >DELAYED >CONNECTIONS LIMITS", users.take(rows_max));
    let clients = load.clients.iter().map(|it| {
        let [address, name, user, command] =
            [&it.address, &it.name, &it.user, &it.last_command].map(String::clone);
        let [input, output] = [it.input_bytes, it.output_bytes].map(bytes);
        [address, thousands(it.calls), input, output, it.node.to_string(), user, name, command]
    });
    text += &table("CLIENT >CALLS >IN >OUT >NODE USER NAME LAST", clients.take(rows_max));
    let commands = load.commands.iter();
    let commands = commands.map(|it| [it.command.clone(), time(it.usec), thousands(it.calls)]);
    text += &table("COMMAND >TIME >CALLS", commands.take(rows_max));
    let keys = load.keys.iter().map(|it| [it.key.clone(), time(it.usec), bytes(it.bytes)]);
    text += &table("KEY >TIME >TRAFFIC", keys.take(rows_max));
    let slow = load.slow.iter().map(|it| {
        let (entry, user) = (&it.entry, it.user.clone().unwrap_or_default());
        let [client, name, command] =
            [&entry.client, &entry.client_name, &entry.command].map(String::clone);
        let (at, took) = (time::utc(entry.unix_s * 1000), time(entry.duration_us as u64));
        [at, took, entry.node.to_string(), client, user, name, command]
    });
    text + &table("SLOW >TIME >NODE CLIENT USER NAME COMMAND", slow.take(rows_max))
}

/// A title with `>` aligns its column to the right. A table without rows is left out.
fn table<const N: usize>(titles: &str, rows: impl Iterator<Item = [String; N]>) -> String {
    let titles = Vec::from_iter(titles.split(' '));
    let head = std::array::from_fn(|column| titles[column].trim_start_matches('>').to_owned());
    let rows = Vec::from_iter([head].into_iter().chain(rows));
    if rows.len() == 1 {
        return String::new();
    }
    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0)
    });
    let line = |row: &[String; N]| {
        let cells = row.iter().zip(widths).zip(&titles).map(|((cell, width), title)| {
            if title.starts_with('>') {
                format!("{cell:>width$}")
            } else {
                format!("{cell:width$}")
            }
        });
        Vec::from_iter(cells).join("  ").trim_end().to_owned() + "\n"
    };
    "\n".to_owned() + &String::from_iter(rows.iter().map(line))
}

#[cfg(test)]
mod tests {
    use super::load::{CommandLoad, KeyLoad};
    use super::*;

    #[test]
    fn a_live_view_keeps_the_first_rows_of_all_tables_on_a_small_screen() {
        let key = |number| KeyLoad { key: format!("key{number:0<100}"), ..KeyLoad::default() };
        let command = |number| CommandLoad { command: format!("c{number}"), ..Default::default() };
        let (keys, commands) = ((1..9).map(key).collect(), (1..9).map(command).collect());
        let view = fit(&Load { keys, commands, ..Load::default() }, (10, 40));
        let starts = view.lines().skip(1).filter_map(|line| line.get(..2));
        assert_eq!(Vec::from_iter(starts), ["CO", "c1", "c2", "KE", "ke", "ke"]);
        assert_eq!(view.lines().map(str::len).max(), Some(40));
    }
}
