//! Checks that a server is a suitable target, and finds out what it can store.

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use engine::keyspace::{Entry, ValueRef};
use engine::limits::DATABASES_MAX;
use engine::rdb::Format;
use engine::types::{TYPES, ValueType, bloom, vector_set};

use super::shadow::value_of;
use super::target::MARKER;
use crate::ctl::client::{Link, PASSWORD_REQUIRED, Refusal, Value};
use crate::ctl::status::Info;

pub(super) struct Support {
    pub format: Format,
    pub has_field_ttls: bool,
    pub loads_vector_sets: bool,
    database_count: usize,
    pub arg_bytes_max: usize,
    pub query_bytes_max: usize,
    /// The flag `--skip-unsupported`.
    pub skips_unsupported: bool,
    /// The ids of the extension types that the target has.
    type_ids: Vec<u8>,
    reported: BTreeSet<&'static str>,
}

impl Support {
    pub(super) fn probe(
        link: &mut Link,
        data_id: &str,
        skips_unsupported: bool,
    ) -> Result<Support> {
        let info = match link.ask(&["INFO"]) {
            Err(error) if error.to_string().starts_with("NOAUTH") => bail!(PASSWORD_REQUIRED),
            reply => Info::parse(&reply?.text()?),
        };
        check(&info, data_id)?;
        let mut has =
            |name| anyhow::Ok(link.ask(&["COMMAND", "INFO", name])?.items()? != [Value::Null]);
        ensure!(has("PEXPIRETIME")?, "the target must be Redis 7.0 or newer, or Valkey");
        // Valkey's `bf` module has other formats, and no BF.LOADCHUNK.
        let (has_bloom, has_field_ttls) = (has("BF.LOADCHUNK")?, has("HPEXPIREAT")?);
        let loads_vector_sets = has(vector_set::LOAD_COMMAND)?;
        let mut type_ids = Vec::new();
        for kind in TYPES.iter().filter(|kind| has_bloom || kind.module != bloom::TYPE.module) {
            if let Some(spec) = engine::command::table::of_group(kind.group).next()
                && has(spec.name)?
            {
                type_ids.push(kind.id);
            }
        }
        let format = match has_field_ttls {
            true if info.text("valkey_version").is_ok() && !has_bloom => Format::Valkey9,
            true if has("SPEXPIREAT")? => Format::Redis812,
            true if has("XNACK")? => Format::Redis88,
            true => Format::Redis74,
            false if has("WAITAOF")? => Format::Redis72,
            false => Format::Redis70,
        };
        // A SELECT that fails in a transaction would send later commands to the wrong database.
        let database_count = count_databases(link)?;
        Ok(Support {
            format,
            has_field_ttls,
            loads_vector_sets,
            database_count,
            arg_bytes_max: limit(link, "proto-max-bulk-len")?,
            query_bytes_max: limit(link, "client-query-buffer-limit")?,
            skips_unsupported,
            type_ids,
            reported: BTreeSet::new(),
        })
    }

    pub(super) fn has_type(&self, kind: &ValueType) -> bool {
        self.type_ids.contains(&kind.id)
    }

    /// Whether the mirror may write to this name.
    pub(super) fn may_write(&self, db: u16, key: &[u8]) -> bool {
        usize::from(db) < self.database_count && (db, key) != (0, MARKER.as_bytes())
    }

    /// Whether the key is copied. Fails if data would be lost without `--skip-unsupported`.
    pub(crate) fn should_copy(&mut self, db: u16, entry: &Entry) -> Result<bool> {
        let is_covered = self.may_write(db, entry.key());
        let (feature, is_copied) = match value_of(entry) {
            _ if usize::from(db) >= self.database_count => ("more databases", false),
            ValueRef::Extension(it) if !self.has_type(it.kind()) => (feature_of(it.kind()), false),
            value if self.format.keeps_deadlines_of(value) => return Ok(is_covered),
            ValueRef::ExpiringSet(_) => ("set member TTLs", is_covered),
            _ => ("hash field TTLs", is_covered),
        };
        if self.reported.insert(feature) || !self.skips_unsupported {
            let key = entry.key().escape_ascii();
            let problem =
                format!("the target needs {feature} for keys such as \"{key}\" in db{db}");
            ensure!(self.skips_unsupported, "{problem}. --skip-unsupported continues without them");
            eprintln!("warning: NOT COPIED: {problem}");
        }
        Ok(is_copied)
    }
}

/// Searches by SELECT, since the mirror's user need not have CONFIG.
fn count_databases(link: &mut Link) -> Result<usize> {
    let (mut present, mut absent) = (0, DATABASES_MAX);
    while present + 1 < absent {
        let middle = usize::midpoint(present, absent);
        match link.ask(&["SELECT", &middle.to_string()]) {
            Ok(_) => present = middle,
            Err(error) if error.to_string().contains("out of range") => absent = middle,
            Err(error) => return Err(error),
        }
    }
    Ok(absent)
}

fn feature_of(kind: &ValueType) -> &'static str {
    match kind.label() {
        "json" => "JSON",
        "bloom" => "Redis's Bloom filters",
        "suggestions" => "search suggestions",
        "array" => "arrays",
        "vectorset" => "vector sets",
        label => label,
    }
}

fn check(info: &Info, data_id: &str) -> Result<()> {
    let source_id =
        format!("{:032x}", base::directory::public_id(u128::from_str_radix(data_id, 16)?));
    let field_starts_with =
        |name, start: &str| info.text(name).is_ok_and(|it| it.starts_with(start));
    ensure!(
        !field_starts_with("master_replid", &source_id),
        "the target is the source itself. Check --at"
    );
    ensure!(
        !field_starts_with("cluster_enabled", "1"),
        "the target is in cluster mode, which is not supported"
    );
    ensure!(!info.evicts(), "the target evicts keys. Set maxmemory-policy to noeviction");
    // A running mirror waits for the end of a failover.
    ensure!(
        field_starts_with("role", "master"),
        Refusal("READONLY the target is not a primary".into())
    );
    Ok(())
}

/// Unlimited where CONFIG is forbidden.
fn limit(link: &mut Link, setting: &str) -> Result<usize> {
    link.send(&["CONFIG", "GET", setting])?;
    let bytes = link.read()?.pair().and_then(|[_, value]| value.number());
    Ok(bytes.map_or(usize::MAX, |bytes| bytes as usize))
}
