//! Reads an index's definition from FT.INFO, in the layouts of Redis, Valkey and MemoryDB.

use crate::ctl::client::Value;

pub(super) type CommandArgs = Vec<Vec<u8>>;

/// The options of FT.CREATE, by their names in FT.INFO.
const OPTIONS: [(&str, &str); 10] = [
    ("key_type", "ON"),
    ("prefixes", "PREFIX"),
    ("key_prefixes", "PREFIX"),
    ("filter", "FILTER"),
    ("default_language", "LANGUAGE"),
    ("language_field", "LANGUAGE_FIELD"),
    ("default_score", "SCORE"),
    ("score_field", "SCORE_FIELD"),
    ("payload_field", "PAYLOAD_FIELD"),
    ("stopwords_list", "STOPWORDS"),
];

/// Likewise for vectors.
const VECTOR_OPTIONS: [(&str, &str); 9] = [
    ("data_type", "TYPE"),
    ("dim", "DIM"),
    ("dimensions", "DIM"),
    ("dimension", "DIM"),
    ("distance_metric", "DISTANCE_METRIC"),
    ("m", "M"),
    ("maximum_edges", "M"),
    ("ef_construction", "EF_CONSTRUCTION"),
    ("ef_runtime", "EF_RUNTIME"),
];

/// Builds FT.CREATE from the reply to FT.INFO. The target refuses it if something is missing.
pub(crate) fn create_command(name: &[u8], info: &Value) -> CommandArgs {
    let mut args: CommandArgs = vec![b"FT.CREATE".into(), name.into()];
    for (field, option) in OPTIONS {
        let Some(value) =
            info.field("index_definition").and_then(|it| it.field(field)).or(info.field(field))
        else {
            continue;
        };
        if option == "PREFIX" && flatten(value).is_empty() {
            continue;
        }
        args.push(option.into());
        if let Value::Array(list) = value {
            args.push(list.len().to_string().into());
        }
        args.extend(flatten(value));
    }
    args.push(b"SCHEMA".into());
    if let Some(Value::Array(all)) = info.field("attributes").or(info.field("fields")) {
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
    // MemoryDB's manual has the two names the other way round than its replies.
    let is_swapped = name.starts_with(b"$") && !identifier.starts_with(b"$");
    let is_swapped = is_swapped && is(&parts[2], "field_name");
    let (identifier, name) = if is_swapped { (name, identifier) } else { (identifier, name) };
    let name = if name.is_empty() { identifier } else { name };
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

pub(super) fn flatten(value: &Value) -> CommandArgs {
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
