//! VSIM: the elements that are most similar to a vector.

use search::Budget;

use super::filter::Filter;
use super::{INVALID_VECTOR, Words, admit_ns, project, set_of, similarity, wrong_dimensions};
use crate::command::call::{Call, WorkBound};
use crate::error::{CommandError, CommandResult};
use crate::limits::VECTOR_NS_PER_ELEMENT;
use crate::number::parse_f64;
use crate::reply::Reply;
use crate::types::vector_set::VectorSet;
use crate::types::vector_set::search::{Hit, Search};

const COUNT_DEFAULT: usize = 10;
const EFFORT_DEFAULT: usize = 100;

/// The default of FILTER-EF, for each requested result.
const FILTER_HOPS_PER_RESULT: usize = 100;

#[derive(Default)]
struct Options<'a> {
    has_scores: bool,
    has_attributes: bool,
    is_exact: bool,
    count: usize,
    effort: usize,
    /// The greatest distance of a result, where 1 stands for opposite directions.
    epsilon: Option<f32>,
    filter: Option<Filter<'a>>,
    filter_hops: Option<usize>,
}

pub(crate) fn similar(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let Some(set) = set_of(space, *args)? else {
        reply.array(0);
        return Ok(());
    };
    let mut words = Words(args.tail(2));
    let query = &set.shape.row_of(parse_query(&mut words, set, bound)?);
    let options = Options::parse(words)?;
    let budget = Budget(bound.elements_max.saturating_mul(VECTOR_NS_PER_ELEMENT));
    let mut search = Search { set, query, budget };
    let mut hits = options.run(&mut search, bound)?;
    let is_beyond = |hit: &Hit| options.epsilon.is_some_and(|it| hit.distance() / 2.0 > it);
    hits.truncate(hits.iter().position(is_beyond).unwrap_or(usize::MAX).min(options.count));
    bound.admit(if search.budget.is_spent() { usize::MAX } else { hits.len() })?;
    options.write(set, &hits, reply);
    Ok(())
}

fn parse_query(
    words: &mut Words<'_>,
    set: &VectorSet,
    bound: &mut WorkBound,
) -> Result<Vec<f32>, CommandError> {
    let shape = &set.shape;
    if words.take("ELE", 1) {
        let id = words.next().and_then(|name| set.find(name));
        let id = id.ok_or(CommandError::new("ERR element not found in set"))?;
        return Ok(shape.values_of(set.row(id)));
    }
    match words.vector().ok_or(INVALID_VECTOR)? {
        values if values.len() == shape.dimensions => Ok(values),
        values if shape.input_dimensions > 0 => project(&values, shape, bound),
        values => Err(wrong_dimensions(values.len(), shape)),
    }
}

impl<'a> Options<'a> {
    fn parse(mut words: Words<'a>) -> Result<Options<'a>, CommandError> {
        let mut options =
            Options { count: COUNT_DEFAULT, effort: EFFORT_DEFAULT, ..Options::default() };
        let invalid = |name| move || CommandError::from_text(format!("ERR invalid {name}"));
        while !words.0.is_empty() {
            if words.take("WITHSCORES", 0) {
                options.has_scores = true;
            } else if words.take("WITHATTRIBS", 0) {
                options.has_attributes = true;
            } else if words.take("TRUTH", 0) {
                options.is_exact = true;
            } else if words.take("COUNT", 1) {
                options.count = words.positive(usize::MAX).ok_or_else(invalid("COUNT"))?;
            } else if words.take("EF", 1) {
                options.effort = words.effort()?;
            } else if words.take("EPSILON", 1) {
                let epsilon = words.next().and_then(parse_f64).filter(|it| *it > 0.0);
                options.epsilon = Some(epsilon.ok_or_else(invalid("EPSILON"))? as f32);
            } else if words.take("FILTER-EF", 1) {
                let hops = words.positive(usize::MAX).ok_or_else(invalid("FILTER-EF"))?;
                options.filter_hops = Some(hops);
            } else if words.take("FILTER", 1) {
                options.filter = words.next().map(Filter::compile).transpose()?;
            } else if !words.take("NOTHREAD", 0) {
                return Err(CommandError::new("ERR syntax error in VSIM command"));
            }
        }
        Ok(options)
    }

    /// Compares all elements if a search through the graph might visit them all anyway.
    fn run(
        &self,
        search: &mut Search<'_>,
        bound: &mut WorkBound,
    ) -> Result<Vec<Hit>, CommandError> {
        let (set, effort, mut stack) = (search.set, self.effort.max(self.count), Vec::new());
        let hops_max = self
            .filter
            .as_ref()
            .map(|_| self.filter_hops.unwrap_or(self.count.saturating_mul(FILTER_HOPS_PER_RESULT)));
        let accepts = |id, budget: &mut Budget| {
            self.filter.as_ref().is_none_or(|filter| {
                set.attributes(id).is_some_and(|json| filter.accepts(json, &mut stack, budget))
            })
        };
        if self.is_exact || set.count() <= effort.max(hops_max.unwrap_or(0)) {
            admit_ns(bound, set.count() * set.shape.distance_ns())?;
            return Ok(search.compare_all(self.count, accepts));
        }
        let start = search.descend(0);
        Ok(search.explore((0, start), effort, hops_max.unwrap_or(usize::MAX), accepts))
    }

    fn write(&self, set: &VectorSet, hits: &[Hit], reply: &mut Reply<'_>) {
        let extras = usize::from(self.has_scores) + usize::from(self.has_attributes);
        match reply.is_resp3() && extras > 0 {
            true => reply.map(hits.len()),
            false => reply.array(hits.len() * (1 + extras)),
        }
        for hit in hits {
            reply.bulk(set.name(hit.id()));
            if reply.is_resp3() && extras == 2 {
                reply.array(2);
            }
            if self.has_scores {
                reply.double(similarity(hit.distance()));
            }
            if self.has_attributes {
                reply.bulk_or_null(set.attributes(hit.id()));
            }
        }
    }
}
