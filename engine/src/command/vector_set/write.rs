//! The commands that change a vector set.

use super::{INVALID_VECTOR, Words, admit_ns, project, wrong_dimensions};
use crate::command::call::{Call, WorkBound};
use crate::error::{CommandError, CommandResult, wrong_arity};
use crate::keyspace::Missing;
use crate::keyspace::editor::Editor;
use crate::limits::{PROJECTION_ENTRIES_MAX, VECTOR_M};
use crate::types::vector_set::plan::{self, Insertion, estimate_removal_ns};
use crate::types::vector_set::shape::{Quantization, Shape};
use crate::types::vector_set::{Element, Step, TYPE, VectorSet};

const M_DEFAULT: usize = 16;
const EFFORT_DEFAULT: usize = 200;

/// The arguments of VADD.
struct Addition<'a> {
    shape: Shape,
    values: Vec<f32>,
    name: &'a [u8],
    attributes: Option<&'a [u8]>,
    effort: usize,
}

impl<'a> Addition<'a> {
    fn parse(mut words: Words<'a>) -> Result<Addition<'a>, CommandError> {
        let reduced = words.take("REDUCE", 2).then(|| words.positive(usize::MAX));
        let reduced = reduced.map(|it| it.ok_or(INVALID_VECTOR)).transpose()?;
        let values = words.vector().filter(|it| reduced <= Some(it.len())).ok_or(INVALID_VECTOR)?;
        let name = words.next().ok_or_else(|| wrong_arity("VADD"))?;
        let mut shape = Shape {
            quantization: Quantization::Bytes,
            m: M_DEFAULT,
            dimensions: reduced.unwrap_or(values.len()),
            input_dimensions: reduced.map_or(0, |_| values.len()),
        };
        let (mut attributes, mut effort) = (None, EFFORT_DEFAULT);
        while !words.0.is_empty() {
            if words.take("EF", 1) {
                effort = words.effort()?;
            } else if words.take("M", 1) {
                let m = words.positive(usize::MAX).filter(|m| VECTOR_M.contains(m));
                shape.m = m.ok_or(CommandError::new("ERR invalid M"))?;
            } else if words.take("SETATTR", 1) {
                attributes = words.next();
            } else if words.take("NOQUANT", 0) {
                shape.quantization = Quantization::None;
            } else if words.take("Q8", 0) {
                shape.quantization = Quantization::Bytes;
            } else if words.take("BIN", 0) {
                shape.quantization = Quantization::Signs;
            } else if !words.take("CAS", 0) {
                return Err(CommandError::new("ERR invalid option after element"));
            }
        }
        Ok(Addition { shape, values, name, attributes, effort })
    }

    fn check_shape(&self, stored: &Shape) -> CommandResult {
        let (asked, given) = (&self.shape, self.values.len());
        let has_dimensions = match stored.input_dimensions {
            0 => given == stored.dimensions,
            _ => asked.input_dimensions > 0 && asked.dimensions == stored.dimensions,
        };
        Err(if asked.quantization != stored.quantization {
            CommandError::new("ERR asked quantization mismatch with existing vector set")
        } else if asked.m != stored.m {
            CommandError::new("ERR asked M value mismatch with existing vector set")
        } else if !has_dimensions {
            wrong_dimensions(given, stored)
        } else if asked.input_dimensions > 0 && stored.input_dimensions == 0 {
            CommandError::new("ERR cannot add projection to existing set without projection")
        } else if !stored.is_valid() {
            let max = PROJECTION_ENTRIES_MAX;
            CommandError::from_text(format!("ERR the projection has more than {max} entries"))
        } else {
            return Ok(());
        })
    }

    /// Returns true if the element is new.
    fn apply(
        self,
        editor: &mut Editor<'_, '_>,
        bound: &mut WorkBound,
    ) -> Result<bool, CommandError> {
        let set = editor.as_object::<VectorSet>();
        let shape = set.map_or(self.shape, |set| set.shape);
        self.check_shape(&shape)?;
        let Addition { values, name, attributes, effort, .. } = self;
        let is_projected = shape.input_dimensions > 0;
        let values = if is_projected { project(&values, &shape, bound)? } else { values };
        let row = &shape.row_of(values);
        let insertion = Insertion { shape, name, attributes, row, effort };
        let ns = insertion.estimate_ns(set.map_or(0, VectorSet::count));
        let Some((set, id)) = set.and_then(|set| Some((set, set.find(name)?))) else {
            admit_ns(bound, ns)?;
            editor.edit_then_log(|value| insertion.apply(value));
            return Ok(true);
        };
        if set.row(id) == row {
            attributes.into_iter().for_each(|new| _ = write_attributes(editor, name, new));
            return Ok(false);
        }
        let attributes = attributes.map_or(set.attributes(id), non_empty).map(Vec::from);
        editor.check_room(attributes.as_ref().map_or(0, Vec::len))?;
        admit_ns(bound, ns + estimate_removal_ns(set, id))?;
        let insertion = Insertion { attributes: attributes.as_deref(), ..insertion };
        editor.edit_then_log(|value| insertion.apply(value));
        Ok(false)
    }
}

pub(crate) fn add(call: &mut Call<'_, '_>) -> CommandResult {
    let addition = Addition::parse(Words(call.args.tail(2)))?;
    update(call, Missing::Create, |editor, bound| addition.apply(editor, bound))
}

pub(crate) fn remove(call: &mut Call<'_, '_>) -> CommandResult {
    let name = call.args.at(2);
    update(call, Missing::Skip, |editor, bound| {
        let set = VectorSet::of(editor);
        let Some(id) = set.find(name) else { return Ok(false) };
        admit_ns(bound, estimate_removal_ns(set, id))?;
        editor.edit_then_log(|value| plan::remove(value, name));
        Ok(true)
    })
}

pub(crate) fn set_attributes(call: &mut Call<'_, '_>) -> CommandResult {
    let (name, attributes) = (call.args.at(2), call.args.at(3));
    update(call, Missing::Skip, |editor, _| Ok(write_attributes(editor, name, attributes)))
}

pub(crate) fn load_chunk(call: &mut Call<'_, '_>) -> CommandResult {
    const INVALID_CHUNK: CommandError = CommandError::new("ERR invalid chunk of a vector set");
    let (key, chunk) = (call.args.at(1), call.args.at(2));
    let element = Element::parse(chunk).ok_or(INVALID_CHUNK)?;
    call.space.edit_extension(key, &TYPE, Missing::Create, |editor| {
        let edit = editor.edit_then_log(|value| element.add_to(value).map_or(&[][..], |()| chunk));
        if edit.is_empty() { Err(INVALID_CHUNK) } else { Ok(()) }
    })?;
    call.reply.ok();
    Ok(())
}

/// Replies with the result of `change`, or with false if the key is missing and stays so.
fn update(
    call: &mut Call<'_, '_>,
    missing: Missing,
    change: impl FnOnce(&mut Editor<'_, '_>, &mut WorkBound) -> Result<bool, CommandError>,
) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let result =
        space.edit_extension(args.at(1), &TYPE, missing, |editor| change(editor, bound))?;
    reply.boolean(result == Some(true));
    Ok(())
}

/// Empty attributes remove the old ones. False if the element does not exist.
fn write_attributes(editor: &mut Editor<'_, '_>, name: &[u8], attributes: &[u8]) -> bool {
    let exists = VectorSet::of(editor).find(name).is_some();
    if exists {
        let mut edit = Vec::new();
        Step::Attributes { name, attributes: non_empty(attributes) }.write(&mut edit);
        editor.edit(&edit);
    }
    exists
}

fn non_empty(attributes: &[u8]) -> Option<&[u8]> {
    Some(attributes).filter(|it| !it.is_empty())
}
