//! A workload: operations with their weights, keys and values. It comes from TOML and from flags.

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::{Deserialize, Deserializer};
use sha1::{Digest, Sha1};

use crate::keys::{Distribution, Keys, Random, Zipf};
use crate::load::template::{Filling, POOL_PLACES, Template};
use crate::options::{Options, parse_count, parse_share, quantity};

pub(crate) const PRESETS: &str = include_str!("presets.toml");

/// A key's number has twelve digits, and inserts need room.
const KEYS_MAX: u64 = 100_000_000_000;

/// The longest string of Redis.
const VALUE_BYTES_MAX: f64 = (512 << 20) as f64;

/// Settings of both the file and the flags. A flag overrides the file.
#[derive(Clone, Default, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Settings {
    /// Number of keys, as 5000 or 1m; 100k unless the workload says otherwise
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    #[serde(default, deserialize_with = "read_count")]
    keys: Option<u64>,
    /// Key prefix [default: the workload's, or bench:]
    #[arg(long)]
    prefix: Option<String>,
    /// Key distribution [default: the workload's, or uniform]
    #[arg(long)]
    distribution: Option<Distribution>,
    /// Skew of zipfian and latest, between 0 and 1; 0.99 if left out
    #[arg(long, value_name = "NUMBER")]
    zipf_exponent: Option<f64>,
    /// With --distribution hot: share of the keys that are hot, as 0.2 or 20%; 20% if left out
    #[arg(long, value_name = "SHARE", value_parser = parse_share)]
    #[serde(default, deserialize_with = "read_share")]
    hot_keys: Option<f64>,
    /// Share of the operations that use hot keys [default: 80%]
    #[arg(long, value_name = "SHARE", value_parser = parse_share)]
    #[serde(default, deserialize_with = "read_share")]
    hot_operations: Option<f64>,
    /// Bytes of a value, as 100, 4kb or the range 16-1kb; 32 unless the workload says otherwise
    #[arg(long, value_name = "SIZE", value_parser = Size::parse)]
    value_size: Option<Size>,
    /// Let the operations of an open loop arrive independently, instead of evenly spaced
    #[arg(long)]
    #[serde(skip)]
    pub(crate) poisson: bool,
    #[arg(skip)]
    #[serde(default)]
    load: Vec<String>,
    #[arg(skip)]
    #[serde(default)]
    operation: Vec<OperationSpec>,
    #[arg(skip)]
    #[serde(default)]
    scripts: BTreeMap<String, String>,
    #[arg(skip)]
    #[serde(default)]
    tags: bool,
    #[arg(skip)]
    extends: Option<String>,
}

/// An operation as written in the file.
#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
struct OperationSpec {
    name: Option<String>,
    weight: Option<f64>,
    command: Option<String>,
    commands: Vec<String>,
    value_size: Option<Size>,
    inserts: bool,
    scan: u32,
    transaction: u16,
}

/// Minimum and maximum bytes.
#[derive(Clone, Copy)]
pub struct Size(pub (u64, u64));

pub struct Operation {
    pub name: String,
    /// Each is sent once the one before it is answered, except in a transaction.
    pub commands: Vec<Template>,
    pub value_size: Size,
    /// The operation creates a new key.
    pub inserts: bool,
    /// Above 0: the last command runs for 1 to this many consecutive keys.
    pub scan: u32,
    /// Above 0: the commands run for 1 to this many keys, between MULTI and EXEC.
    pub transaction: u16,
}

pub struct Workload {
    pub name: String,
    pub key_count: u64,
    pub keys: Keys,
    /// The text before and after the digits of a key.
    pub prefix: String,
    pub suffix: &'static str,
    /// The sources of the scripts that the server must have.
    pub scripts: Vec<String>,
    /// The mix; then the one that loads a key, and the one that reads it back.
    pub operations: Vec<Operation>,
    /// Cumulative shares of the mix.
    pub bounds: Vec<f64>,
    pub description: String,
}

impl Workload {
    pub fn new(options: &Options) -> Result<Workload> {
        let (name, mut file) = load_definition(options)?;
        if options.verify {
            file.load = vec!["SET <key> <value>".into()];
        }
        Workload::of(&name, file, &options.settings).with_context(|| format!("workload {name}"))
    }

    /// A preset or a file.
    pub fn named(name: &str, flags: &Settings) -> Result<Workload> {
        Workload::of(name, read_settings(name)?, flags).with_context(|| format!("workload {name}"))
    }

    fn of(name: &str, mut file: Settings, flags: &Settings) -> Result<Workload> {
        file.inherit()?;
        let key_count = flags.keys.or(file.keys).unwrap_or(100_000);
        ensure!((1..=KEYS_MAX).contains(&key_count), "keys must be from 1 to {KEYS_MAX}");
        let size = flags.value_size.or(file.value_size).unwrap_or(Size((32, 32)));
        let distribution = flags.distribution.or(file.distribution);
        let distribution = distribution.unwrap_or(Distribution::Uniform);
        flags.reject_unused(distribution)?;
        // A flag may replace the file's distribution, and its settings with it.
        file.reject_unused(file.distribution.unwrap_or(distribution))?;
        let share = |name: &str, value: Option<f64>, default: f64| match value.unwrap_or(default) {
            share if share > 0.0 && share < 1.0 => Ok(share),
            _ => Err(anyhow!("{name} must lie between 0 and 1")),
        };
        let exponent = share("zipf-exponent", flags.zipf_exponent.or(file.zipf_exponent), 0.99)?;
        let hot = share("hot-keys", flags.hot_keys.or(file.hot_keys), 0.2)?;
        let hot_share = share("hot-operations", flags.hot_operations.or(file.hot_operations), 0.8)?;
        let keys = match distribution {
            Distribution::Uniform => Keys::Uniform,
            Distribution::Zipfian => Keys::Zipfian(Zipf::new(key_count, exponent)),
            Distribution::Latest => Keys::Latest(Zipf::new(key_count, exponent)),
            Distribution::Hot => {
                Keys::Hot { count: ((key_count as f64 * hot) as u64).max(1), share: hot_share }
            }
        };
        let weights: Vec<f64> = file.operation.iter().map(|it| it.weight.unwrap_or(1.0)).collect();
        let total: f64 = weights.iter().sum();
        ensure!(!weights.is_empty(), "it has no [[operation]]");
        let is_valid = weights.iter().all(|it| *it >= 0.0) && total > 0.0 && total.is_finite();
        ensure!(is_valid, "weights must not be negative, and one must be above 0");
        let bounds = (1..=weights.len()).map(|end| weights[..end].iter().sum::<f64>() / total);
        let is_empty = |it: &OperationSpec| it.command.is_some() != it.commands.is_empty();
        ensure!(!file.operation.iter().any(is_empty), "an operation has `command` or `commands`");
        let built_in = [file.load, vec!["GET <key>".into()]];
        let built_in =
            built_in.map(|commands| OperationSpec { commands, ..OperationSpec::default() });
        let operations = file.operation.into_iter().chain(built_in);
        let operations = operations.map(|it| Operation::of(it, size, &file.scripts));
        let (opening, suffix) = if file.tags { ("{", "}") } else { ("", "") };
        let bytes = match size.0 {
            (min, max) if min == max => min.to_string(),
            (min, max) => format!("{min} to {max}"),
        };
        Ok(Workload {
            name: name.into(),
            key_count,
            keys,
            prefix: flags.prefix.clone().or(file.prefix).unwrap_or("bench:".into()) + opening,
            suffix,
            scripts: file.scripts.values().cloned().collect(),
            operations: operations.collect::<Result<_>>()?,
            bounds: bounds.collect(),
            description: format!("{key_count} keys, {distribution:?}, values of {bytes} bytes")
                .to_lowercase(),
        })
    }

    /// The index of a random operation of the mix.
    pub fn draw_operation(&self, random: &mut Random) -> usize {
        let share = random.share();
        self.bounds.partition_point(|bound| *bound <= share).min(self.bounds.len() - 1)
    }

    /// Random letters and digits, of which values are slices.
    pub fn value_pool(&self, seed: u64) -> Vec<u8> {
        let longest = self.operations.iter().map(|it| it.value_size.0.1).max().unwrap_or(0);
        let mut random = Random(seed);
        let letter = |_| b"abcdefghijklmnopqrstuvwxyz0123456789"[random.below(36) as usize];
        (0..longest + POOL_PLACES).map(letter).collect()
    }

    /// The index of the operation that loads a key. It may have no command.
    pub fn loader(&self) -> usize {
        self.bounds.len()
    }

    /// The index of the operation that reads a key back.
    pub(crate) fn checker(&self) -> usize {
        self.bounds.len() + 1
    }
}

impl Settings {
    /// Adds the commands and scripts of the preset that `extends` names.
    fn inherit(&mut self) -> Result<()> {
        while let Some(name) = self.extends.take() {
            let base = presets()?.remove(&name);
            let mut base =
                base.with_context(|| format!("it extends {name}, which is not built in"))?;
            self.load.splice(..0, base.load);
            self.operation.splice(..0, base.operation);
            base.scripts.append(&mut self.scripts);
            self.scripts = base.scripts;
            self.extends = base.extends;
        }
        Ok(())
    }

    /// Refuses a setting that this distribution would ignore.
    fn reject_unused(&self, distribution: Distribution) -> Result<()> {
        let is_hot = matches!(distribution, Distribution::Hot);
        let is_zipf = matches!(distribution, Distribution::Zipfian | Distribution::Latest);
        for (name, value, is_used, needed) in [
            ("hot-keys", self.hot_keys, is_hot, "hot"),
            ("hot-operations", self.hot_operations, is_hot, "hot"),
            ("zipf-exponent", self.zipf_exponent, is_zipf, "zipfian or latest"),
        ] {
            ensure!(value.is_none() || is_used, "{name} needs --distribution {needed}");
        }
        Ok(())
    }
}

/// The name of the workload, and what its file says.
fn load_definition(options: &Options) -> Result<(String, Settings)> {
    if !options.commands.is_empty() {
        let one = |text: &String| OperationSpec {
            command: Some(text.clone()),
            ..OperationSpec::default()
        };
        let operation = options.commands.iter().map(one).collect();
        return Ok((options.commands.join("; "), Settings { operation, ..Settings::default() }));
    }
    Ok((options.workload.clone(), read_settings(&options.workload)?))
}

fn presets() -> Result<BTreeMap<String, Settings>> {
    Ok(toml::from_str(PRESETS)?)
}

fn read_settings(name: &str) -> Result<Settings> {
    let mut presets = presets()?;
    if let Some(preset) = presets.remove(&name.to_lowercase()) {
        return Ok(preset);
    }
    let text = crate::read_text(name.as_ref()).with_context(|| {
        let names: Vec<String> = presets.into_keys().collect();
        format!("workload {name} is none of {}, and no file that can be read", names.join(", "))
    })?;
    let file = toml::from_str(&text);
    file.with_context(|| format!("workload {name}"))
}

impl Operation {
    /// Without the repetitions of a scan.
    pub fn round_trips(&self) -> usize {
        if self.transaction > 0 { 1 } else { self.commands.len() }
    }

    /// Appends the request of one round trip, and returns the number of its replies. `value`
    /// replaces `<value>`, and `word` is a scratch buffer.
    pub fn write(
        &self,
        step: usize,
        filling: &Filling<'_>,
        value: Option<&[u8]>,
        word: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> usize {
        if self.transaction == 0 {
            self.commands[step].write(filling, value, word, out);
            return 1;
        }
        let (mut filling, mut random) = (*filling, Random(filling.seed));
        let key_count = random.within((1, self.transaction.into())) as usize;
        out.extend_from_slice(b"*1\r\n$5\r\nMULTI\r\n");
        for _ in 0..key_count {
            for command in &self.commands {
                command.write(&filling, value, word, out);
                filling.seed = random.next();
            }
            filling.key = filling.workload.keys.draw(&mut random, filling.workload.key_count);
        }
        out.extend_from_slice(b"*1\r\n$4\r\nEXEC\r\n");
        key_count * self.commands.len() + 2
    }

    fn of(
        spec: OperationSpec,
        default: Size,
        scripts: &BTreeMap<String, String>,
    ) -> Result<Operation> {
        let OperationSpec {
            name, command, commands, value_size, inserts, scan, transaction, ..
        } = spec;
        ensure!(scan == 0 || transaction == 0, "an operation cannot have `scan` and `transaction`");
        let texts: Vec<String> = command.into_iter().chain(commands).collect();
        let parse = |text: &String| {
            Template::parse(&insert_hashes(text, scripts)).with_context(|| format!("`{text}`"))
        };
        let commands = texts.iter().map(parse).collect::<Result<Vec<_>>>()?;
        if scan > 1_000_000 {
            bail!("scan must be 1000000 at most");
        }
        let verbs: Vec<&str> = texts.iter().filter_map(|it| it.split_whitespace().next()).collect();
        let name = name.unwrap_or_else(|| verbs.join("+").to_uppercase());
        Ok(Operation {
            name,
            commands,
            value_size: value_size.unwrap_or(default),
            inserts,
            scan,
            transaction,
        })
    }
}

/// Replaces each `<script-NAME>` with the SHA-1 of that script.
fn insert_hashes(command: &str, scripts: &BTreeMap<String, String>) -> String {
    scripts.iter().fold(command.into(), |command, (name, source)| {
        let digits = Sha1::digest(source).into_iter().map(|byte| format!("{byte:02x}"));
        command.replace(&format!("<script-{name}>"), &digits.collect::<String>())
    })
}

impl Size {
    fn parse(text: &str) -> Result<Size, &'static str> {
        let units = [("", 1.0), ("b", 1.0), ("kb", 1024.0), ("mb", 1_048_576.0)];
        let bytes = |text| quantity(text, &units).filter(|it| *it <= VALUE_BYTES_MAX);
        let (min, max) = text.split_once('-').unwrap_or((text, text));
        match (bytes(min), bytes(max)) {
            (Some(min), Some(max)) if min <= max => Ok(Size((min as u64, max as u64))),
            _ => Err("a size looks like 100, 4kb or 16-1kb, and is 512mb at most"),
        }
    }
}

impl<'de> Deserialize<'de> for Size {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Size, D::Error> {
        read(deserializer, Size::parse)
    }
}

fn read_count<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    read(deserializer, parse_count).map(Some)
}

fn read_share<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<f64>, D::Error> {
    read(deserializer, parse_share).map(Some)
}

/// A number, or a string in the form of the flag.
fn read<'de, D: Deserializer<'de>, T>(
    deserializer: D,
    parse: fn(&str) -> Result<T, &'static str>,
) -> Result<T, D::Error> {
    let text = match toml::Value::deserialize(deserializer)? {
        toml::Value::String(text) => text,
        toml::Value::Integer(number) => number.to_string(),
        toml::Value::Float(number) => number.to_string(),
        _ => String::new(),
    };
    parse(&text).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn workload(flags: &str) -> Result<Workload> {
        Workload::new(&Options::try_parse_from(format!("bench {flags}").split(' '))?)
    }

    #[test]
    fn counts_and_shares_take_units_in_flags_and_files() {
        let hot = workload("--keys 1.1k -c 1k --distribution hot --hot-keys 20%").unwrap();
        assert!(hot.key_count == 1_100 && matches!(hot.keys, Keys::Hot { count: 220, .. }));
        let file: Settings =
            toml::from_str("keys = '2m'\nhot-keys = '5%'\nhot-operations = 0.5").unwrap();
        assert_eq!(file.keys, Some(2_000_000));
        assert_eq!((file.hot_keys, file.hot_operations), (Some(0.05), Some(0.5)));
    }

    #[test]
    fn random_values_have_their_size_and_all_bytes() {
        let (workload, size) = (&workload("--keys 1").unwrap(), Size((9_999, 9_999)));
        let [first, second] = [1, 2].map(|seed| {
            let filling = Filling { workload, pool: &[], key: 0, length: 0, seed, size };
            let mut word = Vec::new();
            Template::parse("ECHO <random>").unwrap().write_routing(&filling, &mut word);
            word
        });
        assert!(first.len() == 9_999 && first != second);
        assert!((0..=255).all(|byte| first.contains(&byte)));
    }

    #[test]
    fn wrong_and_idle_settings_are_refused() {
        for (flags, part) in [
            ("--keys 1.5", "a count is"),
            ("-c 0", "from 1 to 100000"),
            ("--distribution hot --hot-keys 20", "a share lies"),
            ("--hot-keys 0.1", "needs --distribution hot"),
            ("-w ycsb-a --hot-operations 0.1", "needs --distribution hot"),
            ("--zipf-exponent 0.5", "needs --distribution zipfian"),
        ] {
            let error = format!("{:#}", workload(flags).err().unwrap());
            assert!(error.contains(part), "{error}");
        }
    }
}
