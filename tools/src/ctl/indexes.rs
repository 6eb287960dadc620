//! Copies search indexes, with their synonyms, to a server: from an archive or another server.

use std::collections::BTreeMap;
use std::io::Write;

use anyhow::{Context, Result};
use engine::search::Catalog;
use engine::system::Records;

use super::client::{Link, Server, Value, unless_transient};

type CommandArgs = Vec<Vec<u8>>;

/// The options of FT.CREATE, by their names in FT.INFO.
const OPTIONS: [(&str, &str); 9] = [
    ("key_type", "ON"),
    ("prefixes", "PREFIX"),
    ("filter", "FILTER"),
    ("default_language", "LANGUAGE"),
    ("language_field", "LANGUAGE_FIELD"),
    ("default_score", "SCORE"),
    ("score_field", "SCORE_FIELD"),
    ("payload_field", "PAYLOAD_FIELD"),
    ("stopwords_list", "STOPWORDS"),
];

/// Likewise for vectors. Redis uses the first name, and Valkey the second.
const VECTOR_OPTIONS: [(&str, &str); 6] = [
    ("data_type", "TYPE"),
    ("dim", "DIM"),
    ("dimensions", "DIM"),
    ("distance_metric", "DISTANCE_METRIC"),
    ("m", "M"),
    ("ef_runtime", "EF_RUNTIME"),
];

/// Creates the archived indexes and aliases that the server lacks. Adds synonyms and dictionaries.
pub fn restore(records: &Records, server: &Server, out: &mut impl Write) -> Result<()> {
    restore_except(records, |_| false, server, out)
}

/// Like `restore`, without some names and their aliases.
pub(super) fn restore_except(
    records: &Records,
    is_skipped: impl Fn(&[u8]) -> bool,
    server: &Server,
    out: &mut impl Write,
) -> Result<()> {
    let mut link = None;
    for args in Catalog::commands(records) {
        if is_skipped(args[1]) || args[0] == b"FT.ALIASADD" && is_skipped(args[2]) {
            continue;
        }
        let link = match &mut link {
            Some(link) => link,
            None => link.insert(Link::open(server)?),
        };
        let (name, has_words) =
            (args[1].escape_ascii(), matches!(args[0], b"FT.SYNUPDATE" | b"FT.DICTADD"));
        let kind = if args[0] == b"FT.DICTADD" { "dictionary" } else { "index" };
        if create(link, &args).with_context(|| format!("cannot restore the {kind} {name}"))?
            && !has_words
        {
            writeln!(out, "index       {name}")?;
        }
    }
    Ok(())
}

/// The indexes that a migration has copied, as commands.
#[derive(Default)]
pub struct CopiedIndexes(BTreeMap<Vec<u8>, CommandArgs>);

impl CopiedIndexes {
    /// Gives the target the source's indexes. Returns lines for the operator.
    pub fn refresh(&mut self, source: &mut Link, target: &Server) -> Result<Vec<String>> {
        source.send(&["FT._LIST"])?;
        let names = match source.read()? {
            Value::Error(why) if why.0.contains("unknown command") => return Ok(Vec::new()),
            Value::Error(why) => {
                return Ok(vec![format!("search indexes are NOT COPIED: {}", why.0)]);
            }
            names => flatten(&names),
        };
        let mut define = |name: Vec<u8>| {
            Ok((name.clone(), create_command(&name, &source.ask(&[&b"FT.INFO"[..], &name])?)))
        };
        let wanted: BTreeMap<_, _> = names.into_iter().map(&mut define).collect::<Result<_>>()?;
        let (mut target, mut lines) = (Link::open(target)?, Vec::new());
        for name in self.0.keys().filter(|name| self.0.get(*name) != wanted.get(*name)) {
            // A replicated flush may have dropped it already.
            let _ = unless_transient(target.ask(&[&b"FT.DROPINDEX"[..], name]))?;
        }
        self.0 = wanted;
        for (name, args) in &self.0 {
            match (name.escape_ascii(), unless_transient(create(&mut target, args))?) {
                (_, Ok(false)) => {}
                (name, Ok(true)) => {
                    lines.push(format!("the index {name} is copied, without its aliases"))
                }
                (name, Err(why)) => lines.push(format!("the index {name} is NOT COPIED: {why:#}")),
            }
            if let Err(why) = unless_transient(copy_synonyms(name, source, &mut target))? {
                let name = name.escape_ascii();
                lines.push(format!("the synonyms of the index {name} are NOT COPIED: {why:#}"));
            }
        }
        Ok(lines)
    }
}

fn copy_synonyms(index: &[u8], source: &mut Link, target: &mut Link) -> Result<()> {
    let words = match source.ask(&[b"FT.SYNDUMP", index]) {
        Err(why) if format!("{why:#}").contains("unknown command") => return Ok(()),
        reply => reply?.items()?,
    };
    let mut groups = BTreeMap::<_, CommandArgs>::new();
    for [word, its_groups] in words.as_chunks().0 {
        for group in flatten(its_groups) {
            groups.entry(group).or_default().extend(flatten(word));
        }
    }
    for (group, words) in groups {
        let head = [b"FT.SYNUPDATE", index, &group, b"SKIPINITIALSCAN"].map(Vec::from);
        target.ask(&[&head[..], &words].concat())?;
    }
    Ok(())
}

/// False if the name exists.
fn create(link: &mut Link, args: &[impl AsRef<[u8]>]) -> Result<bool> {
    match link.ask(args) {
        Err(why) if format!("{why:#}").ends_with("already exists") => Ok(false),
        reply => reply.map(|_| true),
    }
}

/// Builds FT.CREATE from the reply to FT.INFO. The target refuses it if something is missing.
fn create_command(name: &[u8], info: &Value) -> CommandArgs {
    let mut args: CommandArgs = vec![b"FT.CREATE".into(), name.into()];
    for (field, option) in OPTIONS {
        let Some(value) =
            get(info, "index_definition").and_then(|it| get(it, field)).or(get(info, field))
        else {
            continue;
        };
        args.push(option.into());
        if let Value::Array(list) = value {
            args.push(list.len().to_string().into());
        }
        args.extend(flatten(value));
    }
    args.push(b"SCHEMA".into());
    if let Some(Value::Array(all)) = get(info, "attributes") {
        all.iter().for_each(|it| add_field(&flatten(it), &mut args));
    }
    args
}

/// Redis lists a flag by its name alone. Valkey adds 0 or 1.
fn add_field(parts: &[Vec<u8>], args: &mut CommandArgs) {
    let ([_, identifier, _, name, rest @ ..], is) =
        (parts, |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes()))
    else {
        return;
    };
    let value_after = |name: &str| {
        rest.windows(2)
            .find(|pair| is(&pair[0], name))
            .map(|pair| pair[1].clone())
            .filter(|it| !it.is_empty())
    };
    let options = |names: &[(&str, &str)]| -> CommandArgs {
        names
            .iter()
            .filter_map(|(name, option)| Some([option.as_bytes().into(), value_after(name)?]))
            .flatten()
            .collect()
    };
    args.extend(
        [identifier.clone(), b"AS".into(), name.clone()].into_iter().chain(value_after("type")),
    );
    if let Some(algorithm) = value_after("name").or(value_after("algorithm")) {
        let list = options(&VECTOR_OPTIONS);
        args.extend([algorithm, list.len().to_string().into()].into_iter().chain(list));
    }
    args.extend(value_after("coord_system"));
    args.extend(options(&[("weight", "WEIGHT"), ("separator", "SEPARATOR")]));
    for flag in [
        "CASESENSITIVE",
        "NOSTEM",
        "NO_STEM",
        "INDEXEMPTY",
        "INDEXMISSING",
        "SORTABLE",
        "UNF",
        "NOINDEX",
    ] {
        if rest.iter().any(|word| is(word, flag)) && value_after(flag).is_none_or(|it| it != b"0") {
            args.push(flag.replace('_', "").into());
        }
    }
}

fn get<'a>(map: &'a Value, name: &str) -> Option<&'a Value> {
    let Value::Array(items) = map else { return None };
    items
        .as_chunks()
        .0
        .iter()
        .find(|[key, _]| matches!(key, Value::Text(text) if text == name.as_bytes()))
        .map(|[_, value]| value)
}

fn flatten(value: &Value) -> CommandArgs {
    match value {
        Value::Text(text) => vec![text.clone()],
        Value::Array(items) => items.iter().flat_map(flatten).collect(),
        Value::Null | Value::Error(_) => vec![Vec::new()],
    }
}

#[cfg(test)]
mod tests {
    use engine::command::testing::Fixture;

    use super::*;

    #[test]
    fn definition_round_trips_through_ft_info() {
        let command = "FT.CREATE i ON JSON PREFIX 2 a b FILTER @n>1 LANGUAGE german SCORE 0.5 \
            STOPWORDS 0 SCHEMA $.t AS type TEXT WEIGHT 2 NOSTEM $.g AS g TAG CASESENSITIVE \
            $.v AS v VECTOR FLAT 6 TYPE FLOAT16 DIM 3 DISTANCE_METRIC IP INDEXMISSING \
            $.s AS s GEOSHAPE FLAT";
        let mut fixture = Fixture::new(1);
        fixture.run(command);
        let info =
            crate::ctl::client::read_value(&mut fixture.run("FT.INFO i").as_bytes()).unwrap();
        assert_eq!(String::from_utf8(create_command(b"i", &info).join(&b' ')).unwrap(), command);
    }
}
