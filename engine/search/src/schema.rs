//! An index definition: the arguments of FT.CREATE after the name.

use std::collections::BTreeSet;

use crate::Result;
use crate::aggregate::expression::Expression;
use crate::limits::{DEFINITION_BYTES_MAX, FIELDS_MAX, PREFIXES_MAX};
use crate::rows::{Cell, Cells};
use crate::tokens::{LANGUAGES, Language, STOPWORDS, Token, lowercase};
use crate::vector::VectorField;
use crate::words::{Words, bad, quote, unsupported};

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
    flags: u8,
}

#[derive(Debug)]
pub enum FieldKind {
    Text { weight: f32 },
    Tag { separator: Option<u8> },
    Numeric,
    Geo,
    Vector(VectorField),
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
        if arguments.iter().fold(name.len(), |sum, it| sum + it.len() + 1) > DEFINITION_BYTES_MAX {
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
        };
        let mut args = Words(arguments);
        while !args.accept("SCHEMA") {
            schema.parse_option(&mut args)?;
        }
        if schema.prefixes.is_empty() {
            schema.prefixes.push(Vec::new());
        }
        while !args.0.is_empty() {
            let field = Field::parse(&mut args, schema.key_type)?;
            if schema.position(&field.name).is_some() {
                return Err(format!("Duplicate field in schema - {}", field.name));
            }
            if schema.fields.len() == FIELDS_MAX {
                return Err(format!("Schema is limited to {FIELDS_MAX} fields"));
            }
            schema.fields.push(field);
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
        self.fields.iter().position(|field| field.name == name)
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

    /// Whether a field's text is sorted in lower case. JSON never is.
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

    /// A bit for each field that passes a test.
    pub(crate) fn mask(&self, test: impl Fn(&Field) -> bool) -> u128 {
        self.fields.iter().rev().fold(0, |mask, field| mask << 1 | u128::from(test(field)))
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
            "TEMPORARY" | "SKIPINITIALSCAN" => return Err(unsupported(&option)),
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
        }
    }

    pub(crate) fn weight(&self) -> f32 {
        if let FieldKind::Text { weight } = self.kind { weight } else { 0.0 }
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
            "GEOSHAPE" => return Err(unsupported(&kind)),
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
        if matches!(kind, FieldKind::Numeric) && flags >> Flag::Sortable as u8 & 1 == 1 {
            flags |= 1 << Flag::Unnormalized as u8;
        }
        Ok(Field { identifier: identifier.into(), name: name.into(), kind, is_phonetic, flags })
    }

    fn next_is_named_weight(args: &Words<'_>) -> bool {
        let mut ahead = args.clone();
        ahead.accept("WEIGHT") && ["AS", "NUMERIC", "TAG", "TEXT"].iter().any(|it| ahead.accept(it))
    }
}
