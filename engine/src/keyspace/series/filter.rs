//! The label expressions of a query, all of which a series must match.

use super::index::{LabelIndex, term};
use crate::error::CommandError;
use crate::types::series::data::labels_in;
use crate::types::series::error;

/// Bounds the work of parsing a filter, and of matching one series.
const EXPRESSIONS_MAX: usize = 256;
const BYTES_MAX: usize = 1 << 20;
/// The choice of the most selective expression counts at most this many keys in all.
const COUNTED_KEYS_MAX: usize = 16_384;

#[derive(Default)]
pub(crate) struct Filter(Vec<Expression>);

struct Expression {
    name: Box<[u8]>,
    /// Sorted. `None` for any value.
    values: Option<Vec<Box<[u8]>>>,
    /// Whether a series must have such a label, or must not.
    is_required: bool,
}

impl Filter {
    pub(crate) fn parse<'a>(
        words: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Result<Filter, CommandError> {
        let bytes: usize = words.clone().map(<[u8]>::len).sum();
        if bytes > BYTES_MAX || words.clone().count() > EXPRESSIONS_MAX {
            return Err(CommandError::from_text(format!(
                "ERR TSDB: a filter has at most {EXPRESSIONS_MAX} expressions and {BYTES_MAX} bytes"
            )));
        }
        let expressions = words.map(Expression::parse).collect::<Option<Vec<_>>>();
        let filter = Filter(expressions.ok_or(error!("failed parsing labels"))?);
        let has_matcher = filter.0.iter().any(|it| it.is_required && it.values.is_some());
        if !has_matcher {
            return Err(error!("please provide at least one matcher"));
        }
        Ok(filter)
    }

    pub(crate) fn matches(&self, labels: &[u8]) -> bool {
        self.0.iter().all(|Expression { name, values, is_required }| {
            let is_listed = |value: &[u8]| {
                values
                    .as_ref()
                    .is_none_or(|all| all.binary_search_by(|it| (**it).cmp(value)).is_ok())
            };
            labels_in(labels).any(|it| *it.0 == **name && is_listed(it.1)) == *is_required
        })
    }

    /// The terms whose keys include all matches. `None` stands for all keys.
    pub(crate) fn terms(&self, index: &LabelIndex) -> Vec<Option<u64>> {
        let terms_of = |it: &Expression| {
            let values = it.values.as_ref().filter(|_| it.is_required)?;
            Some(Vec::from_iter(values.iter().map(|value| Some(term(&it.name, value)))))
        };
        let mut counted_max = COUNTED_KEYS_MAX / self.0.len().max(1);
        let count = |terms: &Vec<Option<u64>>| {
            let keys = terms.iter().take(counted_max).flat_map(|term| index.keys(*term, None));
            counted_max = keys.take(counted_max).count();
            counted_max
        };
        self.0.iter().filter_map(terms_of).min_by_key(count).unwrap_or(vec![None])
    }
}

impl Expression {
    fn parse(word: &[u8]) -> Option<Expression> {
        let (name, value) = word.split_at(memchr::memchr(b'=', word)?);
        let (name, is_equality) = name.strip_suffix(b"!").map_or((name, true), |it| (it, false));
        let values = match &value[1..] {
            [] => None,
            b"()" => Some(Vec::new()),
            [b'(', rest @ ..] => {
                let parts = rest.strip_suffix(b")")?.split(|byte| *byte == b',');
                let mut values: Vec<Box<[u8]>> = parts.map(Box::from).collect();
                values.sort_unstable();
                values.dedup();
                Some(Some(values).filter(|values| !values[0].is_empty())?)
            }
            // Redis reads `==` as `=`. Here a value may also begin with that sign.
            value @ [b'=', rest @ ..] => Some(vec![value.min(rest).into(), value.max(rest).into()]),
            value => Some(vec![value.into()]),
        };
        let is_required = is_equality == values.is_some();
        (!name.is_empty()).then(|| Expression { name: name.into(), values, is_required })
    }
}
