//! The edits of `FORMAT.md`. An edit is a sequence of steps.

use super::data::{LEVEL_COUNT, VectorSet};
use super::shape::{Quantization, Shape};
use super::{LOAD_COMMAND, TYPE};
use crate::codec::{Reader, put_bytes, put_varint};
use crate::types::{Edits, Extension, SendCommand};

/// The first byte of a step.
const ADD: u8 = 1;
const REMOVE: u8 = 2;
const ATTRIBUTES: u8 = 3;
const TOGGLE: u8 = 4;

pub enum Step<'a> {
    Add(Element<'a>),
    Remove {
        name: &'a [u8],
    },
    Attributes {
        name: &'a [u8],
        attributes: Option<&'a [u8]>,
    },
    /// Removes a link if it exists, and adds it otherwise.
    Toggle {
        level: usize,
        ends: [u32; 2],
    },
}

pub struct Element<'a> {
    pub name: &'a [u8],
    pub attributes: Option<&'a [u8]>,
    pub(crate) shape: Shape,
    pub(super) row: &'a [u8],
    /// By level, in ascending order.
    pub(super) links: Vec<Vec<u32>>,
}

impl<'a> Step<'a> {
    pub fn parse_all(edit: &'a [u8]) -> Option<Vec<Step<'a>>> {
        let (mut reader, mut steps) = (Reader::new(edit), Vec::new());
        while steps.is_empty() || !reader.is_empty() {
            steps.push(Step::read(&mut reader)?);
        }
        Some(steps)
    }

    fn read(reader: &mut Reader<'a>) -> Option<Step<'a>> {
        Some(match reader.u8().ok()? {
            ADD => Step::Add(Element::read(reader)?),
            REMOVE => Step::Remove { name: reader.bytes().ok()? },
            ATTRIBUTES => {
                Step::Attributes { name: reader.bytes().ok()?, attributes: read_optional(reader)? }
            }
            TOGGLE => Step::Toggle {
                level: reader.u8().ok()?.into(),
                ends: [read_id(reader)?, read_id(reader)?],
            },
            _ => return None,
        })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Step::Add(element) => element.write(out),
            Step::Remove { name } => {
                out.push(REMOVE);
                put_bytes(out, name);
            }
            Step::Attributes { name, attributes } => {
                out.push(ATTRIBUTES);
                put_bytes(out, name);
                put_optional(out, *attributes);
            }
            Step::Toggle { level, ends } => {
                out.extend([TOGGLE, *level as u8]);
                ends.iter().for_each(|id| put_varint(out, (*id).into()));
            }
        }
    }

    /// `None` if the step does not fit the set, and nothing has changed then.
    pub(super) fn apply(&self, set: &mut VectorSet) -> Option<()> {
        match self {
            Step::Add(element) => set.add(element),
            Step::Remove { name } => set.find(name).map(|id| set.remove(id)),
            Step::Attributes { name, attributes } => {
                set.find(name).map(|id| set.set_attributes(id, *attributes))
            }
            Step::Toggle { level, ends } => set.toggle_link(*level, *ends),
        }
    }

    /// False for an addition to a set with a projection: VADD takes the vector before it.
    pub fn has_command(&self) -> bool {
        !matches!(self, Step::Add(element) if element.shape.input_dimensions > 0)
    }

    /// Sends the command of Redis that has this step's effect on the elements of `key`.
    pub fn send_command(&self, key: &[u8], send: SendCommand<'_>) {
        match self {
            Step::Add(element @ Element { name, attributes, shape, .. }) => {
                let (vector, m) = (element.vector(), shape.m.to_string());
                let quantization: &[u8] = match shape.quantization {
                    Quantization::None => b"NOQUANT",
                    Quantization::Bytes => b"Q8",
                    Quantization::Signs => b"BIN",
                };
                let mut words = vec![b"VADD", key, b"FP32", &vector, name, quantization];
                words.extend([b"M", m.as_bytes()]);
                words.extend(attributes.iter().flat_map(|it| [b"SETATTR", *it]));
                send(&words);
            }
            Step::Remove { name } => send(&[b"VREM", key, name]),
            Step::Attributes { name, attributes } => {
                send(&[b"VSETATTR", key, name, attributes.unwrap_or_default()]);
            }
            Step::Toggle { .. } => {}
        }
    }
}

impl<'a> Element<'a> {
    /// The values that VEMB returns, in the form of FP32.
    pub fn vector(&self) -> Vec<u8> {
        let mut row = vec![0; self.shape.row_words()];
        bytemuck::cast_slice_mut(&mut row)[..self.row.len()].copy_from_slice(self.row);
        self.shape.values_of(&row).into_iter().flat_map(f32::to_le_bytes).collect()
    }

    /// Parses an edit of an image, which is one addition.
    pub(crate) fn parse(edit: &'a [u8]) -> Option<Element<'a>> {
        let mut reader = Reader::new(edit.strip_prefix(&[ADD])?);
        Element::read(&mut reader).filter(|_| reader.is_empty())
    }

    /// `None` if the element does not fit the set, and nothing has changed then.
    pub(crate) fn add_to(&self, value: &mut Extension) -> Option<()> {
        create_if_blank(value, self.shape);
        change(value, |set| set.add(self))
    }

    fn read(reader: &mut Reader<'a>) -> Option<Element<'a>> {
        let mut number = || reader.varint().ok();
        let shape = Shape::from_numbers([number()?, number()?, number()?, number()?])?;
        let (name, attributes) = (reader.bytes().ok()?, read_optional(reader)?);
        let row = reader.take(shape.row_bytes()).ok()?;
        let level_count = reader.u8().ok().map(usize::from).filter(|it| *it <= LEVEL_COUNT)?;
        let read_links = |level| {
            let count = read_id(reader).filter(|it| *it as usize <= shape.links_max(level))?;
            let mut id = 0_u32;
            let next = |_| id.checked_add(read_id(reader)?).inspect(|sum| id = *sum);
            (0..count).map(next).collect()
        };
        let links = (0..level_count).map(read_links).collect::<Option<_>>()?;
        Some(Element { name, attributes, shape, row, links })
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.push(ADD);
        self.shape.numbers().into_iter().for_each(|number| put_varint(out, number));
        put_bytes(out, self.name);
        put_optional(out, self.attributes);
        out.extend_from_slice(self.row);
        out.push(self.links.len() as u8);
        for links in &self.links {
            put_varint(out, links.len() as u64);
            let gaps = links.iter().zip([0].iter().chain(links)).map(|(id, before)| id - before);
            gaps.for_each(|gap| put_varint(out, gap.into()));
        }
    }
}

fn read_id(reader: &mut Reader<'_>) -> Option<u32> {
    reader.varint().ok()?.try_into().ok()
}

fn read_optional<'a>(reader: &mut Reader<'a>) -> Option<Option<&'a [u8]>> {
    let len = (reader.varint().ok()? as usize).checked_sub(1);
    len.map(|len| reader.take(len)).transpose().ok()
}

fn put_optional(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_varint(out, bytes.map_or(0, |it| 1 + it.len() as u64));
    out.extend_from_slice(bytes.unwrap_or_default());
}

pub(super) fn create_if_blank(value: &mut Extension, shape: Shape) {
    if value.is_blank() {
        *value = Extension::object(&TYPE, VectorSet::new(shape));
    }
}

/// Changes a set. One that is empty afterwards becomes blank.
pub(super) fn change<R>(
    value: &mut Extension,
    change: impl FnOnce(&mut VectorSet) -> Option<R>,
) -> Option<R> {
    let result = value.with_object(change)?;
    if VectorSet::of(value).count() == 0 {
        *value = Extension::default();
    }
    result
}

pub(super) fn apply(value: &mut Extension, edit: &[u8], _: &mut Vec<Extension>) -> Option<()> {
    let steps = Step::parse_all(edit)?;
    if let Step::Add(element) = &steps[0] {
        create_if_blank(value, element.shape);
    }
    change(value, |set| steps.iter().try_for_each(|step| step.apply(set)))
}

/// Adds the elements in the order of their ids, each with its links to the earlier ones.
pub(super) fn edits(value: &Extension) -> Edits {
    let set = VectorSet::of(value).clone();
    Box::new((0..set.count() as u32).map(move |id| {
        let earlier = |level| {
            let links = set.links(id, level);
            links[..links.partition_point(|other| *other < id)].to_vec()
        };
        let element = Element {
            name: set.name(id),
            attributes: set.attributes(id),
            shape: set.shape,
            row: set.shape.bytes_of(set.row(id)),
            links: (0..=set.level(id)).map(earlier).collect(),
        };
        let mut edit = Vec::with_capacity(element.row.len() + 128);
        element.write(&mut edit);
        edit
    }))
}

pub(super) fn load_commands(value: &Extension, key: &[u8], send: SendCommand<'_>) {
    edits(value).for_each(|edit| send(&[LOAD_COMMAND.as_bytes(), key, &edit]));
}
