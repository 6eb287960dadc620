//! An index definition: the arguments of FT.CREATE after the name.

use std::collections::{BTreeMap, BTreeSet};

use crate::Result;
use crate::aggregate::expression::Expression;
use crate::limits::{DEFINITION_BYTES_MAX, FIELDS_MAX, PREFIXES_MAX, TEXT_FIELDS_MAX};
use crate::rows::{Cell, Cells};
use crate::tokens::{LANGUAGES, Language, STOPWORDS, Token, lowercase};
use crate::vector::VectorField;
use crate::words::{Words, bad, quote};

#[derive(Debug)]
pub struct Schema {
    pub name: Vec<u8>,
    /// The stored form: the arguments, as text cells.
    pub record: Vec<u8>,
    /// A hash of the name and the record.
    pub id: u64,
    pub key_type: KeyType,
    pub prefixes: Vec<Vec<u8>>,
    pub filter: Option<Filter>,
    pub(crate) language: Language,
    pub language_field: Option<String>,
    pub score: f32,
    pub score_field: Option<String>,
    pub payload_field: Option<String>,
    pub stopwords: BTreeSet<Token>,
    pub has_custom_stopwords: bool,
    /// Options that only save memory in Redis. They have no effect.
    pub options: Vec<String>,
    pub fields: Vec<Field>,
    positions: BTreeMap<String, usize>,
    /// The position and weight of each TEXT field, by its number among them.
    pub(crate) text_fields: Vec<(usize, f32)>,
    /// From TEMPORARY: the index and its documents are deleted after this time without use.
    pub idle_ms: Option<i64>,
    /// From SKIPINITIALSCAN: some indexed keys may be older than the index, and must outlive it.
    pub spares_documents: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    Hash,
    Json,
}

/// The condition for a key to be indexed.
#[derive(Debug)]
pub struct Filter {
    pub text: String,
    pub(crate) expression: Expression,
    pub(crate) properties: Vec<String>,
}

#[derive(Debug)]
pub struct Field {
    /// The hash field or JSON path.
    pub identifier: String,
    /// The name in queries.
    pub name: String,
    pub kind: FieldKind,
    pub is_phonetic: bool,
    /// The number among the TEXT fields, by which masks and occurrences name it.
    pub(crate) text_number: Option<u8>,
    flags: u8,
}

#[derive(Debug)]
pub enum FieldKind {
    Text { weight: f32 },
    Tag { separator: Option<u8> },
    Numeric,
    Geo,
    Vector(VectorField),
    GeoShape { is_flat: bool },
}

#[derive(Clone, Copy)]
pub enum Flag {
    CaseSensitive,
    Sortable,
    Unnormalized,
    NoStem,
    NoIndex,
    SuffixTrie,
    IndexEmpty,
    IndexMissing,
}

/// In the order of [`Flag`].
const FLAGS: [&str; 8] = [
    "CASESENSITIVE",
    "SORTABLE",
    "UNF",
    "NOSTEM",
    "NOINDEX",
    "WITHSUFFIXTRIE",
    "INDEXEMPTY",
    "INDEXMISSING",
];

impl Schema {
    pub fn parse(name: &[u8], arguments: &[&[u8]]) -> Result<Schema> {
        let bytes = arguments.iter().fold(name.len(), |sum, it| sum + it.len() + 1);
        if bytes > DEFINITION_BYTES_MAX {
            return Err(format!("An index definition is limited to {DEFINITION_BYTES_MAX} bytes"));
        }
        let mut record = Vec::new();
        arguments.iter().for_each(|word| Cell::Text(word).put(&mut record));
        let mut schema = Schema {
            name: name.into(),
            id: xxhash_rust::xxh3::xxh3_64(&[name, &record].concat()),
            record,
            key_type: KeyType::Hash,
            prefixes: Vec::new(),
            filter: None,
            language: Language::English,
            language_field: None,
            score: 1.0,
            score_field: None,
            payload_field: None,
            stopwords: STOPWORDS.split(' ').map(|it| it.as_bytes().into()).collect(),
            has_custom_stopwords: false,
            options: Vec::new(),
            fields: Vec::new(),
            positions: BTreeMap::new(),
            text_fields: Vec::new(),
            idle_ms: None,
            spares_documents: false,
        };
        let mut args = Words(arguments);
        while !args.accept("SCHEMA") {
            schema.parse_option(&mut args)?;
        }
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Vec::new());
        }
        while !args.0.is_empty() {
            // FT.ALTER keeps these words before a name that is also an option. No type is `ADD`.
            let mut ahead = args.clone();
            if !schema.fields.is_empty() && ahead.accept("SCHEMA") && ahead.accept("ADD") {
                args = ahead;
            }
            schema.add_field(Field::parse(&mut args, schema.key_type)?)?;
        }
        if schema.fields.is_empty() {
            Err("Fields arguments are missing".into())
        } else {
            Ok(schema)
        }
    }

    /// The arguments in a stored definition.
    pub fn arguments_of(record: &[u8]) -> Vec<&[u8]> {
        Cells(record).map(Cell::text).collect()
    }

    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| prefix.is_empty() || key.starts_with(prefix))
    }

    pub fn position(&self, name: &str) -> Option<usize> {
        self.positions.get(name).copied()
    }

    pub fn field(&self, name: &str) -> Option<&Field> {
        self.position(name).map(|at| &self.fields[at])
    }

    /// `None` for the default.
    pub fn language_name(&self) -> Option<&'static str> {
        LANGUAGES
            .iter()
            .find(|it| it.1 == self.language && it.1 != Language::English)
            .map(|it| it.0)
    }

    /// Whether a field's text is sorted case-folded. JSON never is.
    pub(crate) fn is_sorted_folded(&self, field: usize) -> bool {
        let field = &self.fields[field];
        let is_text = matches!(field.kind, FieldKind::Text { .. } | FieldKind::Tag { .. });
        let keeps_case = field.has(Flag::Unnormalized) || field.has(Flag::CaseSensitive);
        self.key_type == KeyType::Hash && is_text && field.has(Flag::Sortable) && !keeps_case
    }

    /// The fields of a hash that hold its language, score and payload.
    pub(crate) fn special_fields(&self) -> impl Iterator<Item = &String> + Clone {
        [&self.language_field, &self.score_field, &self.payload_field].into_iter().flatten()
    }

    /// A TEXT field, by its number among them.
    pub(crate) fn text_field(&self, number: usize) -> &Field {
        &self.fields[self.text_fields[number].0]
    }

    /// A bit for each TEXT field that passes a test.
    pub(crate) fn mask(&self, test: impl Fn(&Field) -> bool) -> u128 {
        let fields = self.text_fields.iter().rev().map(|(at, _)| &self.fields[*at]);
        fields.fold(0, |mask, field| mask << 1 | u128::from(test(field)))
    }

    fn add_field(&mut self, mut field: Field) -> Result<()> {
        let at = self.fields.len();
        if self.positions.insert(field.name.clone(), at).is_some() {
            return Err(format!("Duplicate field in schema - {}", field.name));
        }
        if at == FIELDS_MAX {
            return Err(format!("Schema is limited to {FIELDS_MAX} fields"));
        }
        if let FieldKind::Text { weight } = field.kind {
            if self.text_fields.len() == TEXT_FIELDS_MAX {
                return Err(format!("Schema is limited to {TEXT_FIELDS_MAX} TEXT fields"));
            }
            field.text_number = Some(self.text_fields.len() as u8);
            self.text_fields.push((at, weight));
        }

        self.fields.push(field);
        Ok(())
    }

    fn parse_option(&mut self, args: &mut Words<'_>) -> Result<()> {
        let (option, given) = args.keyword().ok_or("No schema found")?;
        match option.as_str() {
            "ON" => {
                self.key_type =
                    args.choice("ON", &[("HASH", KeyType::Hash), ("JSON", KeyType::Json)])?
            }
            "PREFIX" => match args.list(&option)? {
                list if list.0.len() <= PREFIXES_MAX => {
                    self.prefixes = list.map(Vec::from).collect()
                }
                _ => return Err(format!("An index is limited to {PREFIXES_MAX} prefixes")),
            },
            "FILTER" => {
                let (text, mut properties) = (args.text(&option)?, Vec::new());
                let expression = Expression::parse(text, &[], &mut |name| {
                    properties.push(name.into());
                    Ok(properties.len() - 1)
                })?;
                self.filter = Some(Filter {
                    text: text.into(),
                    expression: expression.requiring_operands(),
                    properties,
                });
            }
            "LANGUAGE" => self.language = args.choice(&option, LANGUAGES)?,
            "LANGUAGE_FIELD" => self.language_field = Some(args.text(&option)?.into()),
            "SCORE" => self.score = args.number_in(&option, 0.0, 1.0)?,
            "SCORE_FIELD" => self.score_field = Some(args.text(&option)?.into()),
            "PAYLOAD_FIELD" => self.payload_field = Some(args.text(&option)?.into()),
            "STOPWORDS" => {
                self.stopwords = args.list(&option)?.map(lowercase).collect();
                self.has_custom_stopwords = true;
            }
            "MAXTEXTFIELDS" | "NOOFFSETS" | "NOHL" | "NOFIELDS" | "NOFREQS" => {
                self.options.push(option)
            }
            // These only tune Redis's speed.
            "INDEXALL" => args.choice(&option, &[("ENABLE", ()), ("DISABLE", ())])?,
            "ASYNC" => {}
            // Existing keys are indexed anyway, as Redis does at its next start (ADR 87).
            "SKIPINITIALSCAN" => self.spares_documents = true,
            "TEMPORARY" => {
                // As in Redis, -1 means no limit.
                let seconds = args.number_in(&option, -1, i64::from(u32::MAX))?;
                self.idle_ms = (seconds >= 0).then_some(seconds * 1000);
            }
            _ => return Err(format!("Unknown argument `{given}`")),
        }
        Ok(())
    }
}

impl Field {
    pub fn has(&self, flag: Flag) -> bool {
        self.flags >> flag as u8 & 1 == 1
    }

    pub fn flag_names(&self) -> Vec<&'static str> {
        (0..FLAGS.len()).filter(|bit| self.flags >> bit & 1 == 1).map(|bit| FLAGS[bit]).collect()
    }

    pub fn type_name(&self) -> &'static str {
        match self.kind {
            FieldKind::Text { .. } => "TEXT",
            FieldKind::Tag { .. } => "TAG",
            FieldKind::Numeric => "NUMERIC",
            FieldKind::Geo => "GEO",
            FieldKind::Vector(_) => "VECTOR",
            FieldKind::GeoShape { .. } => "GEOSHAPE",
        }
    }

    /// Whether these arguments would continue the field's definition, instead of starting another.
    pub fn takes_option(&self, arguments: &[&[u8]]) -> bool {
        let own: &[&str] = match self.kind {
            FieldKind::Text { .. } => &["WEIGHT", "PHONETIC"],
            FieldKind::Tag { .. } => &["SEPARATOR"],
            FieldKind::GeoShape { .. } => &["FLAT", "SPHERICAL"],
            _ => &[],
        };
        let words = Words(arguments);
        !Field::next_is_named_weight(&words)
            && FLAGS.iter().chain(own).any(|it| words.clone().accept(it))
    }

    /// The field's bit in a mask. 0 unless it is a TEXT field.
    pub(crate) fn bit(&self) -> u128 {
        self.text_number.map_or(0, |number| 1 << number)
    }

    pub(crate) fn normalize_tag(&self, tag: &[u8]) -> Token {
        if self.has(Flag::CaseSensitive) { tag.into() } else { lowercase(tag) }
    }

    fn parse(args: &mut Words<'_>, key_type: KeyType) -> Result<Field> {
        let identifier = args.text("SCHEMA")?;
        let name = if args.accept("AS") { args.text("AS")? } else { identifier };
        let (kind, _) =
            args.keyword().ok_or_else(|| format!("Field `{name}` does not have a type"))?;
        let mut kind = match kind.as_str() {
            "TEXT" => FieldKind::Text { weight: 1.0 },
            "TAG" => FieldKind::Tag { separator: (key_type == KeyType::Hash).then_some(b',') },
            "NUMERIC" => FieldKind::Numeric,
            "GEO" => FieldKind::Geo,
            "VECTOR" => FieldKind::Vector(VectorField::parse(args)?),
            "GEOSHAPE" => {
                // node-redis 4 sends the name of the option too.
                let mut ahead = args.clone();
                if ahead.accept("COORD_SYSTEM")
                    && (ahead.accept("FLAT") || ahead.accept("SPHERICAL"))
                {
                    args.next();
                }
                FieldKind::GeoShape { is_flat: !args.accept("SPHERICAL") && args.accept("FLAT") }
            }
            _ => return Err(format!("Invalid field type for field `{}`", quote(name.as_bytes()))),
        };
        let (mut flags, mut is_phonetic) = (0, false);
        // The next field may be called `weight`.
        while !Field::next_is_named_weight(args) {
            match &mut kind {
                FieldKind::Text { weight } if args.accept("WEIGHT") => {
                    *weight = args.number_in("WEIGHT", 0.0, 1e9)?
                }
                FieldKind::Text { .. } if args.accept("PHONETIC") => {
                    // As in Redis, all languages use the same rules.
                    let matchers = ["dm:en", "dm:fr", "dm:pt", "dm:es"].map(|it| (it, true));
                    is_phonetic = args.choice("PHONETIC", &matchers)?;
                }
                FieldKind::Tag { separator } if args.accept("SEPARATOR") => match args
                    .value("SEPARATOR")?
                {
                    [byte] => *separator = Some(*byte),
                    _ => return Err(bad("SEPARATOR", "Tag separator must be a single character")),
                },
                _ => match FLAGS.iter().position(|flag| args.accept(flag)) {
                    Some(bit) => flags |= 1 << bit,
                    None => break,
                },
            }
        }
        let keeps_case = matches!(kind, FieldKind::Numeric) || key_type != KeyType::Hash;
        if keeps_case && flags >> Flag::Sortable as u8 & 1 == 1 {
            flags |= 1 << Flag::Unnormalized as u8;
        }
        let (identifier, name) = (identifier.into(), name.into());
        Ok(Field { identifier, name, kind, is_phonetic, text_number: None, flags })
    }

    fn next_is_named_weight(args: &Words<'_>) -> bool {
        let mut ahead = args.clone();
        ahead.accept("WEIGHT") && ["AS", "NUMERIC", "TAG", "TEXT"].iter().any(|it| ahead.accept(it))
    }
}
