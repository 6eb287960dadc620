//! A parsed command that reads an index on all shards.

use std::any::Any;
use std::sync::{Arc, LazyLock};

use crate::Result;
use crate::aggregate::Pipeline;
use crate::highlight::Highlighting;
use crate::hybrid::{COMBINED, Hybrid, skip_fusion};
use crate::index::scoring::{SCORERS, Scorer};
use crate::limits::{
    CLAUSES_MAX, COLUMNS_MAX, CURSOR_IDLE_MS_MAX, RESULTS_MAX, TIMEOUT_MS_DEFAULT,
};
use crate::meter::Control;
use crate::profile::Profile;
use crate::query::{Expansions, Node, Options, Query};
use crate::schema::{FieldKind, KeyType, Schema};
use crate::spelling::Spelling;
use crate::tokens::LANGUAGES;
use crate::valkey;
use crate::words::{Words, bad, unsupported};

#[derive(Debug)]
pub struct Request {
    pub schema: Arc<Schema>,
    pub command: Command,
    pub query: Query,
    pub timeout_ms: u64,
    /// The properties that shards load for each row.
    pub columns: Vec<Column>,
    pub loads_all: bool,
    pub(crate) scorer: Scorer,
    /// The divisor of BM25STD.TANH, and the PAYLOAD of HAMMING.
    pub(crate) tanh_factor: f64,
    pub(crate) payload: Vec<u8>,
    /// The column of EXPLAINSCORE.
    pub explanation: Option<usize>,
    pub(crate) highlighting: Highlighting,
    pub profile: Option<Profile>,
    pub spelling: Spelling,
    pub(crate) defaults: Defaults,
    /// The column to sort by, and whether the order is descending.
    pub sort: Option<(usize, bool)>,
    pub offset: usize,
    pub limit: usize,
    pub shape: Shape,
    pub pipeline: Pipeline,
    pub cursor: Option<CursorOptions>,
    /// From dialect 3 on, a JSON path returns all its matches.
    pub(crate) returns_arrays: bool,
    pub(crate) hybrid: Option<Box<Hybrid>>,
    pub(crate) control: Control,
    /// The database and the parsed form of a [`Command::Labels`].
    pub(crate) labels: Option<(u16, Box<dyn Any + Send + Sync>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Search,
    Aggregate,
    Hybrid,
    Info,
    TagValues,
    SpellCheck,
    /// Its request has the command that it profiles.
    Profile,
    /// A query of time series. It shares the route of search, and the engine evaluates it.
    Labels,
}

/// The parts of each result of FT.SEARCH.
#[derive(Debug, Default)]
pub struct Shape {
    pub omits_content: bool,
    pub has_score: bool,
    pub has_sort_key: bool,
    /// The column of the payload.
    pub payload: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
pub struct CursorOptions {
    pub count: usize,
    pub idle_ms: u64,
}

#[derive(Clone, Debug)]
pub struct Column {
    pub name: String,
    pub is_hidden: bool,
    pub(crate) origin: Origin,
    /// LOAD or RETURN names it.
    pub(crate) is_loaded: bool,
    /// Steps see its text case-folded.
    pub(crate) is_folded: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Origin {
    Key,
    Score,
    Distance,
    /// The distance of a further VECTOR_RANGE clause.
    Range(usize),
    Field(usize),
    /// A hash field or JSON path outside the schema.
    Identifier(String),
    Computed,
    /// One of the scores of FT.HYBRID.
    Fused(usize),
    /// The lines of EXPLAINSCORE, as cells: each has its text, and the number of its children.
    Explanation,
}

/// The settings of a server that apply to all queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defaults {
    pub dialect: u8,
    /// 0 for none.
    pub timeout_ms: u32,
    /// The bound of LIMIT in FT.SEARCH, at most [`RESULTS_MAX`].
    pub results_max: usize,
    pub cursor_idle_ms_max: u32,
}

impl Default for Defaults {
    fn default() -> Defaults {
        Defaults {
            dialect: 1,
            timeout_ms: TIMEOUT_MS_DEFAULT as u32,
            results_max: RESULTS_MAX,
            cursor_idle_ms_max: CURSOR_IDLE_MS_MAX as u32,
        }
    }
}

/// 0 stands for no limit, and becomes the time after the longest one.
fn timeout_of(ms: u32) -> u64 {
    u64::from(ms.wrapping_sub(1)) + 1
}

/// Options that can be resolved only after the query.
type Deferred<'a> = Vec<(String, Words<'a>)>;

impl Request {
    /// Its schema is a placeholder that no catalog contains.
    pub fn for_labels(db: u16, payload: impl Any + Send + Sync) -> Request {
        static SCHEMA: LazyLock<Arc<Schema>> = LazyLock::new(|| {
            Schema::parse(b"", &[b"SCHEMA", b"labels", b"TAG"]).expect("it is valid").into()
        });
        let request = Request::new(SCHEMA.clone(), Command::Labels);
        Request { labels: Some((db, Box::new(payload))), ..request }
    }

    /// The payload of [`Request::for_labels`].
    pub fn payload<T: Any>(&self) -> Option<&T> {
        self.labels.as_ref()?.1.downcast_ref()
    }

    pub(crate) fn new(schema: Arc<Schema>, command: Command) -> Request {
        Request {
            schema,
            command,
            labels: None,
            query: Query::default(),
            timeout_ms: TIMEOUT_MS_DEFAULT,
            columns: Vec::new(),
            loads_all: command == Command::Search,
            scorer: Scorer::Bm25,
            tanh_factor: 4.0,
            payload: Vec::new(),
            explanation: None,
            highlighting: Highlighting::default(),
            profile: None,
            spelling: Spelling::default(),
            defaults: Defaults::default(),
            sort: None,
            offset: 0,
            limit: 10,
            shape: Shape::default(),
            pipeline: Pipeline::default(),
            cursor: None,
            returns_arrays: false,
            hybrid: None,
            control: Control::default(),
        }
    }

    /// Parses the arguments after the index name.
    pub fn parse(schema: Arc<Schema>, command: Command, arguments: &[&[u8]]) -> Result<Request> {
        Request::parse_in(Defaults::default(), schema, command, arguments)
    }

    /// As [`Request::parse`], with a server's settings.
    pub fn parse_in(
        defaults: Defaults,
        schema: Arc<Schema>,
        command: Command,
        arguments: &[&[u8]],
    ) -> Result<Request> {
        let timeout_ms = timeout_of(defaults.timeout_ms);
        let mut request = Request { defaults, timeout_ms, ..Request::new(schema, command) };
        let mut words = Words(arguments);
        match command {
            _ if arguments.len() > 2 * CLAUSES_MAX => {
                return Err(format!("A query is limited to {} arguments", 2 * CLAUSES_MAX));
            }
            Command::Info => valkey::skip_info_options(words)?,
            Command::TagValues => {
                let name = words.text("FT.TAGVALS")?;
                let FieldKind::Tag { .. } = request.schema.field(name).ok_or("No such field")?.kind
                else {
                    return Err("Not a tag field".into());
                };
                request.add_column(name, request.origin_of(name))?;
            }
            Command::Search | Command::Aggregate => request.parse_query(words)?,
            Command::Hybrid => request.hybrid = Some(Hybrid::parse(&mut request, words)?.into()),
            Command::SpellCheck => Spelling::parse(&mut request, words)?,
            Command::Labels => return Err("A label query has no index".into()),
            Command::Profile => return Profile::parse(request, words),
        }
        Ok(request)
    }

    /// Lets each word of the query match the words that `of` returns for it.
    pub fn add_synonyms<'a>(&mut self, of: &dyn Fn(&[u8]) -> Vec<&'a [u8]>) -> Result<()> {
        let mut parts = self.hybrid.iter_mut().flat_map(|it| &mut it.queries);
        parts.try_for_each(|it| it.query.add_synonyms(of))?;
        self.query.add_synonyms(of)
    }

    /// Nodes read the same arguments alike if they have the same value.
    pub fn parser_id(&self) -> u64 {
        let db = self.labels.as_ref().map(|(db, _)| u64::from(*db));
        let reading = u64::from(self.defaults.dialect - 1) | u64::from(self.scores_tags()) << 8;
        db.unwrap_or(self.schema.id ^ reading)
    }

    /// Whether the reply depends on the scores of tags.
    fn scores_tags(&self) -> bool {
        self.query.has_scored_tags && self.uses_scores()
    }

    /// Whether the reply includes the time that the query took.
    pub fn is_timed(&self) -> bool {
        self.command == Command::Hybrid || self.profile.is_some()
    }

    /// The requests that a shard scans for in one pass. Only the first uses the statistics.
    pub fn scans(&self, statistics: &[f64]) -> &[Request] {
        match &self.hybrid {
            Some(hybrid) if self.needs_statistics() && statistics.is_empty() => {
                &hybrid.queries[..1]
            }
            Some(hybrid) => &hybrid.queries,
            None => std::slice::from_ref(self),
        }
    }

    /// Whether scores depend on term statistics, which a first pass over all shards collects.
    pub fn needs_statistics(&self) -> bool {
        if let Some(hybrid) = &self.hybrid {
            return hybrid.queries[0].needs_statistics();
        }
        self.query.scored_count() > 0 && self.uses_scores() && !self.is_ranked_by_one_tag()
    }

    /// Any statistics then give the same order, which saves the first pass.
    pub(crate) fn is_ranked_by_one_tag(&self) -> bool {
        self.scores_tags()
            && self.query.scored_count() == 1
            && !self.shape.has_score
            && self.schema.score_field.is_none()
    }

    fn uses_scores(&self) -> bool {
        let is_ranked = self.command == Command::Search
            && self.sort.is_none()
            && self.limit > 0
            && self.query.vector.is_none();
        self.scorer.weighs_terms() && (is_ranked || self.shape.has_score)
    }

    /// The number of best rows that each shard returns. `None` for all.
    pub(crate) fn wanted(&self) -> Option<usize> {
        let page = if self.limit == 0 { 0 } else { self.offset + self.limit };
        let page = (self.command == Command::Search).then_some(page);
        self.query.neighbors().or(page).or(self.pipeline.wanted)
    }

    /// Whether stored values arrive as JSON arrays.
    pub(crate) fn prints_arrays(&self) -> bool {
        self.returns_arrays && self.schema.key_type == KeyType::Json
    }

    pub fn is_numeric(&self, column: &Column) -> bool {
        let Origin::Field(field) = column.origin else { return false };
        matches!(self.schema.fields[field].kind, FieldKind::Numeric)
    }

    pub(crate) fn origin_of(&self, name: &str) -> Origin {
        let alias = self.query.vector.as_ref().and_then(|it| it.alias.as_deref());
        match self.schema.position(name) {
            Some(field) => Origin::Field(field),
            None if alias == Some(name) => Origin::Distance,
            None if name == "__key" => Origin::Key,
            None if name == "__score" && self.command == Command::Hybrid => Origin::Fused(COMBINED),
            None => self
                .query
                .further_ranges()
                .position(|it| it.alias.as_deref() == Some(name))
                .map_or_else(|| Origin::Identifier(name.into()), Origin::Range),
        }
    }

    /// Returns its position. A name that exists keeps its column.
    pub(crate) fn add_column(&mut self, name: &str, origin: Origin) -> Result<usize> {
        if let Some(at) = self.columns.iter().position(|it| it.name == name) {
            self.columns[at].is_hidden = false;
            return Ok(at);
        }
        if self.columns.len() == COLUMNS_MAX {
            return Err(format!("A query is limited to {COLUMNS_MAX} properties"));
        }
        self.columns.push(Column::new(name, origin));
        Ok(self.columns.len() - 1)
    }

    /// The list of RETURN or LOAD.
    pub(crate) fn add_columns(&mut self, option: &str, mut list: Words<'_>) -> Result<()> {
        while !list.0.is_empty() {
            let property = list.text(option)?.trim_start_matches('@');
            let name = if list.accept("AS") { list.text("AS")? } else { property };
            let at = self.add_column(name, self.origin_of(property))?;
            self.columns[at].is_loaded = true;
        }
        Ok(())
    }

    pub(crate) fn parse_options<'a>(
        &mut self,
        mut words: Words<'a>,
    ) -> Result<(Options<'a>, Deferred<'a>)> {
        let (mut deferred, count) = (Deferred::new(), words.0.len());
        let mut options = Options {
            dialect: if self.command == Command::Hybrid { 2 } else { self.defaults.dialect },
            is_dialect_explicit: false,
            parameters: Vec::new(),
            language: self.schema.language,
            expansions: Expansions::ALL,
            keeps_stopwords: false,
            fields: u128::MAX,
            slop: None,
            in_order: false,
        };
        while let Some((option, given)) = words.keyword() {
            let before = words.clone();
            if self.parse_common_option(&option, &mut words, &mut options)? {
                continue;
            }
            let is_known = match self.command {
                Command::Search => skip_search_option(&option, &mut words)?,
                Command::Hybrid if option == "COMBINE" => skip_fusion(&mut words).map(|()| true)?,
                _ => Pipeline::skip_step(&option, &mut words)?,
            };
            if !is_known {
                return Err(format!(
                    "Unknown argument `{given}` at position {} for <main>",
                    count - words.0.len()
                ));
            }
            deferred.push((option, Words(&before.0[..before.0.len() - words.0.len()])));
        }
        options.parameters.sort_unstable_by_key(|(name, _)| *name);
        self.returns_arrays = options.dialect >= 3;
        Ok((options, deferred))
    }

    fn parse_query(&mut self, mut words: Words<'_>) -> Result<()> {
        let text = words.value("the query")?;
        let (mut options, mut deferred) = self.parse_options(words)?;
        self.query = self.parse_query_text(text, &mut options)?;
        let vectors = self.query.further_ranges().chain(&self.query.vector);
        for alias in vectors.filter_map(|it| it.alias.clone()).collect::<Vec<_>>() {
            self.add_column(&alias, self.origin_of(&alias))?;
        }
        if self.command == Command::Aggregate {
            return Pipeline::parse(self, deferred, &options.parameters);
        }
        // RETURN hides the columns of the other options.
        deferred.sort_by_key(|(option, _)| option == "RETURN");
        deferred
            .into_iter()
            .try_for_each(|(option, words)| self.parse_search_option(&option, words))?;
        self.loads_all &= !self.shape.omits_content;
        self.highlighting.language = Some(options.language);
        Highlighting::check(self)
    }

    /// Without DIALECT, a query with a vector clause has at least dialect 2. Redis has no such
    /// clauses in dialect 1, and Valkey has only dialect 2, so its clients need not name one.
    fn parse_query_text(&mut self, text: &[u8], options: &mut Options<'_>) -> Result<Query> {
        let has_vector = |it: &Query| it.vector.is_some() || !it.nested_ranges.is_empty();
        let first = Query::parse(&self.schema, text, options);
        if options.dialect > 1
            || options.is_dialect_explicit
            || first.as_ref().is_ok_and(|it| !has_vector(it))
        {
            return first;
        }
        options.dialect = 2;
        let second = Query::parse(&self.schema, text, options);
        if first.is_err() && !second.as_ref().is_ok_and(has_vector) {
            return first;
        }
        // A node with another default dialect must refuse a query whose meaning differs.
        let plan = |it: &Query| format!("{:?}{:?}{:?}", it.root, it.terms, it.tags);
        if first.as_ref().map(plan) != second.as_ref().map(plan) {
            self.defaults.dialect = 2;
        }
        second
    }

    fn parse_common_option<'a>(
        &mut self,
        option: &str,
        words: &mut Words<'a>,
        options: &mut Options<'a>,
    ) -> Result<bool> {
        match option {
            "DIALECT" => {
                options.dialect = words.number_in(option, 1, 4)?;
                options.is_dialect_explicit = true;
            }
            "PARAMS" => match words.list(option)?.0.as_chunks() {
                (pairs, []) => {
                    options.parameters.extend(pairs.iter().map(|[name, value]| (*name, *value)))
                }
                _ => return Err("Parameters must be specified in PARAM VALUE pairs".into()),
            },
            "VERBATIM" => options.expansions = Expansions::NONE,
            "EXPANDER" => {
                options.expansions =
                    options.expansions.and(words.choice(option, Expansions::NAMED)?)
            }
            "NOSTOPWORDS" => options.keeps_stopwords = true,
            "LANGUAGE" => options.language = words.choice(option, LANGUAGES)?,
            "SLOP" => options.slop = u32::try_from(words.number::<i32>(option)?).ok(),
            "INORDER" => options.in_order = true,
            "INFIELDS" => {
                let Words(names) = words.list(option)?;
                options.fields =
                    self.schema.mask(|it| names.is_empty() || names.contains(&it.name.as_bytes()));
            }
            "SCORER" => self.scorer = words.choice(option, SCORERS)?,
            "BM25STD_TANH_FACTOR" => self.tanh_factor = words.number_in(option, 1, 10_000)?.into(),
            "PAYLOAD" => self.payload = words.value(option)?.into(),
            "TIMEOUT" => self.timeout_ms = timeout_of(words.number(option)?),
            "NOSORT" if self.command == Command::Hybrid => {}
            "ADDSCORES" | "WITHSCORES" | "WITHCURSOR" if self.command == Command::Hybrid => {
                return Err(unsupported(&format!("{option} in FT.HYBRID")));
            }
            "WITHSCORES" | "ADDSCORES" => self.shape.has_score = true,
            "WITHSORTKEYS" => self.shape.has_sort_key = true,
            "NOCONTENT" => self.shape.omits_content = true,
            // Counts are always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            _ if valkey::SHARD_OPTIONS.contains(&option) => {}
            "FORMAT" => words.choice(option, &[("STRING", ())])?,
            "WITHCURSOR" if self.command == Command::Aggregate => {
                self.cursor =
                    Some(CursorOptions::parse(words, self.defaults.cursor_idle_ms_max.into())?)
            }
            "HIGHLIGHT" | "SUMMARIZE" | "EXPLAINSCORE" if self.command != Command::Search => {
                let is_hybrid = self.command == Command::Hybrid;
                let command = if is_hybrid { "FT.HYBRID" } else { "FT.AGGREGATE" };
                return Err(format!("{option} is not supported on {command}"));
            }
            "HIGHLIGHT" | "SUMMARIZE" => self.highlighting.parse(&self.schema, option, words)?,
            "WITHSCHEMA" => return Err(unsupported(option)),
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn parse_search_option(&mut self, option: &str, mut words: Words<'_>) -> Result<()> {
        match option {
            // MemoryDB's name for LIMIT 0 0.
            "COUNT" => (self.offset, self.limit) = (0, 0),
            "LIMIT" => {
                (self.offset, self.limit) = words.limit()?;
                let is_search = self.command == Command::Search;
                let most = if is_search { self.defaults.results_max } else { RESULTS_MAX };
                if self.offset.max(self.limit) > most {
                    return Err(format!("LIMIT exceeds maximum of {most}"));
                }
            }
            "RETURN" => {
                let list = words.list(option)?;
                self.shape.omits_content |= list.0.is_empty();
                if std::mem::take(&mut self.loads_all) {
                    self.columns.iter_mut().for_each(|it| it.is_hidden = true);
                }
                self.add_columns(option, list)?;
            }
            "SORTBY" => {
                let name = words.text(option)?.trim_start_matches('@');
                if let Origin::Identifier(_) = self.origin_of(name) {
                    return Err(format!("Property `{name}` not loaded nor in schema"));
                }
                self.sort =
                    Some((self.add_column(name, self.origin_of(name))?, words.accept("DESC")));
            }
            "EXPLAINSCORE" if !self.shape.has_score => {
                return Err("EXPLAINSCORE must be accompanied with WITHSCORES".into());
            }
            "EXPLAINSCORE" => {
                let column = self.add_column("\0explanation", Origin::Explanation)?;
                self.columns[column].is_hidden = true;
                self.explanation = Some(column);
            }
            "WITHPAYLOADS" => {
                let origin =
                    self.schema.payload_field.clone().map_or(Origin::Computed, Origin::Identifier);
                let column = self.add_column("__payload", origin)?;
                self.columns[column].is_hidden = true;
                self.shape.payload = Some(column);
            }
            _ => {
                let filter = self.parse_filter(option, words)?;
                self.query.root = std::mem::take(&mut self.query.root).and(filter);
            }
        }
        Ok(())
    }

    fn parse_filter(&self, option: &str, mut words: Words<'_>) -> Result<Node> {
        if option == "INKEYS" {
            let mut keys: Vec<_> = words.list(option)?.map(Vec::from).collect();
            keys.sort_unstable();
            return Ok(Node::Keys(keys));
        }
        let field = self
            .schema
            .position(words.text(option)?)
            .ok_or_else(|| bad(option, "Unknown field"))?;
        match option {
            "FILTER" => Node::numbers(field, words.value(option)?, words.value(option)?),
            _ => Node::circle(field, &mut words),
        }
    }
}

impl Column {
    pub(crate) fn new(name: &str, origin: Origin) -> Column {
        Column { name: name.into(), is_hidden: false, origin, is_loaded: false, is_folded: false }
    }
}

impl CursorOptions {
    fn parse(words: &mut Words<'_>, idle_ms_max: u64) -> Result<CursorOptions> {
        let mut options = CursorOptions { count: 1000, idle_ms: idle_ms_max };
        while let Some(option) = ["COUNT", "MAXIDLE"].into_iter().find(|it| words.accept(it)) {
            // redis-py sends MAXIDLE with a decimal point.
            match (option, words.number_in(option, 1.0, 1e18)?) {
                ("COUNT", count) => options.count = count as usize,
                (_, idle_ms) => options.idle_ms = idle_ms_max.min(idle_ms as u64),
            }
        }
        Ok(options)
    }
}

/// Moves past the arguments of an option. False if it is unknown.
fn skip_search_option(option: &str, words: &mut Words<'_>) -> Result<bool> {
    let count = match option {
        "RETURN" | "INKEYS" => words.number(option)?,
        "WITHPAYLOADS" | "EXPLAINSCORE" | "COUNT" => 0,
        "SORTBY" => 1,
        "LIMIT" => 2,
        "FILTER" => 3,
        "GEOFILTER" => 5,
        _ => return Ok(false),
    };
    (0..count).try_for_each(|_: usize| words.value(option).map(drop))?;
    if option == "SORTBY" && !words.accept("ASC") {
        words.accept("DESC");
    }
    Ok(true)
}
