//! The databases that take incoming data: their number (ADR 132), and `--map-db` (ADR 133).

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use engine::limits::{DATABASES_MAX, DATABASES_MIN};
use replication::version::Version;

use super::client::{Server, command};
use super::status::Info;

/// The target's database for each of the source's. Without pairs, each keeps its number.
#[derive(clap::Args, Clone, Default)]
pub struct DatabaseMap {
    /// Put the source's database FROM into the empty database TO of a server that is in use
    #[arg(id = "map_db", long = "map-db", value_name = "FROM=TO")]
    #[arg(value_delimiter = ',', value_parser = parse_pair)]
    pairs: Vec<(u16, u16)>,
}

impl DatabaseMap {
    /// Whether the target has other users, whose data must stay untouched.
    pub(super) fn is_given(&self) -> bool {
        !self.pairs.is_empty()
    }

    pub(super) fn pairs(&self) -> &[(u16, u16)] {
        &self.pairs
    }

    /// The flag as it is typed.
    pub(super) fn flag(&self) -> String {
        let pairs = Vec::from_iter(self.pairs.iter().map(|(from, to)| format!("{from}={to}")));
        format!("--map-db {}", pairs.join(","))
    }

    pub(super) fn target_of(&self, source: impl TryInto<u16>) -> Option<u16> {
        let source = source.try_into().ok()?;
        let pair = self.pairs.iter().find(|(from, _)| *from == source);
        if self.is_given() { pair.map(|(_, to)| *to) } else { Some(source) }
    }

    /// `None` stands for all databases.
    pub(super) fn targets(&self) -> Option<Vec<u16>> {
        self.is_given().then(|| self.pairs.iter().map(|(_, to)| *to).collect())
    }

    /// The target's database for the tool's markers.
    pub(super) fn home(&self) -> u16 {
        self.pairs.iter().map(|(_, to)| *to).min().unwrap_or(0)
    }

    /// Indexes cover only database 0, at the source and at the target.
    pub(super) fn keeps_indexes(&self) -> bool {
        self.target_of(0) == Some(0)
    }

    /// Fails unless the pairs are one to one, and a target could take them as it is.
    pub(super) fn check(&self, target: Option<&Info>) -> Result<()> {
        let (mut sources, mut targets) = (BTreeSet::new(), BTreeSet::new());
        for (from, to) in &self.pairs {
            ensure!(sources.insert(from), "--map-db names the source's database {from} twice");
            ensure!(targets.insert(to), "--map-db names the target's database {to} twice");
        }
        let (Some(info), Some(last)) = (target, targets.last()) else { return Ok(()) };
        if let Some(work) = info.unfinished_work() {
            bail!("the target is incomplete as a whole: {work}");
        }
        ensure!(
            info.possible_database_count() == DATABASES_MAX,
            "--map-db needs cluster version 12: upgrade the target, or see \
             quoring-ctl raise-version"
        );
        let count = usize::from(**last) + 1;
        ensure!(
            count <= info.database_count(),
            "the target has no database {last}: send it CONFIG SET databases {count}"
        );
        Ok(())
    }
}

fn parse_pair(text: &str) -> Result<(u16, u16)> {
    let pair = text.split_once('=').and_then(|(from, to)| from.parse().ok().zip(to.parse().ok()));
    pair.context("expected two numbers from 0 to 65535, such as 0=5")
}

impl Info {
    pub(super) fn database_count(&self) -> usize {
        self.number("quoring_databases").map_or(DATABASES_MIN, |count| count as usize)
    }

    /// The databases that the server has, or that [`raise`] can give it.
    pub(super) fn possible_database_count(&self) -> usize {
        let is_too_old = |version| version < u64::from(Version::DATABASES.0);
        let is_fixed = self.number("quoring_databases").is_err()
            || self.number("quoring_cluster_version").is_ok_and(is_too_old);
        if is_fixed { self.database_count() } else { DATABASES_MAX }
    }
}

/// Gives the server at least this many databases.
pub(super) fn raise(server: &Server, count: usize) -> Result<()> {
    let present =
        || command(server, &["INFO", "server"]).map(|it| Info::parse(&it).database_count());
    if count > DATABASES_MIN && count > present()? {
        command(server, &["CONFIG", "SET", "databases", &count.to_string()])
            .with_context(|| format!("the data needs CONFIG SET databases {count}"))?;
        eprintln!("setting: databases is now {count}");
    }
    Ok(())
}
