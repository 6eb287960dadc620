//! A vector set in memory: its elements, and the links between them.
//!
//! Elements have the ids from 0 on. Each is on level 0, and a few are on higher levels too.
//! Invariants: every link exists in both directions, lists of links are sorted, and no list is
//! longer than [`Shape::links_max`].

use std::sync::Arc;

use super::column::Column;
use super::edits::Element;
use super::shape::Shape;
use crate::defrag::{Defrag, Relocate, relocate_fields};
use crate::table::alloc_size;
use crate::types::tree::{ARC_HEADER_BYTES, Tree};
use crate::types::{Extension, Object};

pub(super) const LEVEL_COUNT: usize = 16;

/// An insertion changes one page of vectors, but many pages of links.
const VECTOR_PAGE_BYTES: usize = 32 * 1024;
const PAGE_BYTES: usize = 4096;

/// The first word of a row of links has their number, and the element's top level from this bit.
const LEVEL_SHIFT: u32 = 16;

#[derive(Clone)]
pub struct VectorSet {
    pub(crate) shape: Shape,
    vectors: Column<u32>,
    /// The links of level 0.
    base: Column<u32>,
    /// The links of higher levels, by level and id.
    upper: Tree<(u32, u32), Arc<[u32]>>,
    labels: Column<Label>,
    ids: Tree<Arc<[u8]>, u32>,
    attribute_count: usize,
    /// The memory of names, attributes and the lists in `upper`.
    slice_bytes: usize,
}

/// Only unused rows have no name.
#[derive(Clone, Default)]
struct Label {
    name: Option<Arc<[u8]>>,
    attributes: Option<Arc<[u8]>>,
}

impl VectorSet {
    pub fn of(value: &Extension) -> &VectorSet {
        value.as_object().expect("the value is a vector set")
    }

    pub(super) fn new(shape: Shape) -> VectorSet {
        VectorSet {
            shape,
            vectors: Column::new(shape.row_words(), VECTOR_PAGE_BYTES),
            base: Column::new(1 + shape.links_max(0), PAGE_BYTES),
            upper: Tree::default(),
            labels: Column::new(1, PAGE_BYTES),
            ids: Tree::default(),
            attribute_count: 0,
            slice_bytes: 0,
        }
    }

    pub fn count(&self) -> usize {
        self.labels.len()
    }

    /// The number of elements that have attributes.
    pub(crate) fn attribute_count(&self) -> usize {
        self.attribute_count
    }

    pub(crate) fn find(&self, name: &[u8]) -> Option<u32> {
        self.ids.get(name).copied()
    }

    /// Visits the names from `first` on in their order, while `visit` returns true.
    pub(crate) fn scan_names<'s>(
        &'s self,
        first: &[u8],
        mut visit: impl FnMut(&'s [u8], u32) -> bool,
    ) {
        self.ids.scan(first, false, |name, id| **name < *first || visit(name, *id));
    }

    pub(crate) fn name(&self, id: u32) -> &[u8] {
        self.labels.row(id)[0].name.as_deref().unwrap_or_default()
    }

    pub(crate) fn attributes(&self, id: u32) -> Option<&[u8]> {
        self.labels.row(id)[0].attributes.as_deref()
    }

    #[inline(always)]
    pub(crate) fn row(&self, id: u32) -> &[u32] {
        self.vectors.row(id)
    }

    pub(crate) fn distance(&self, a: u32, b: u32) -> f32 {
        self.shape.distance(self.row(a), self.row(b))
    }

    /// The highest level that the element is on.
    pub(crate) fn level(&self, id: u32) -> usize {
        (self.base.row(id)[0] >> LEVEL_SHIFT) as usize
    }

    /// The highest level of a set that is not empty, and the element there where searches begin.
    pub(crate) fn entrance(&self) -> (usize, u32) {
        self.upper.last().map_or((0, 0), |((level, id), _)| (*level as usize, *id))
    }

    #[inline]
    pub(crate) fn links(&self, id: u32, level: usize) -> &[u32] {
        if level > 0 {
            return self.upper.get(&(level as u32, id)).map_or(&[], |links| links);
        }
        let row = self.base.row(id);
        &row[1..][..usize::from(row[0] as u16)]
    }

    /// Prefetches the usual number of links on level 0.
    #[inline(always)]
    pub(super) fn prefetch_links(&self, id: u32) {
        let row = self.base.row(id);
        search::vector::kernels::prefetch(&row[..row.len().min(32)]);
    }

    /// Whether the element exists on the level, and may get another link there.
    pub(super) fn has_room(&self, id: u32, level: usize) -> bool {
        (id as usize) < self.count()
            && level <= self.level(id)
            && self.links(id, level).len() < self.shape.links_max(level)
    }

    pub(super) fn are_linked(&self, level: usize, [a, b]: [u32; 2]) -> bool {
        self.links(a, level).binary_search(&b).is_ok()
    }

    /// Gives the element the next id. `None` if it does not fit, and nothing has changed then.
    pub(super) fn add(&mut self, element: &Element<'_>) -> Option<()> {
        let id = u32::try_from(self.count()).ok().filter(|id| *id < u32::MAX)?;
        let fits = |(level, links): (usize, &Vec<u32>)| {
            links.len() <= self.shape.links_max(level)
                && links.is_sorted_by(|a, b| a < b)
                && links.iter().all(|other| self.has_room(*other, level))
        };
        let is_valid = element.shape == self.shape
            && self.shape.is_valid_row(element.row)
            && self.find(element.name).is_none()
            && (1..=LEVEL_COUNT).contains(&element.links.len())
            && element.links.iter().enumerate().all(fits);
        if !is_valid {
            return None;
        }
        let name = Arc::<[u8]>::from(element.name);
        self.slice_bytes += bytes_of(&name);
        self.ids.set(name.clone(), Some(id));
        self.labels.push()[0].name = Some(name);
        self.set_attributes(id, element.attributes);
        let row = bytemuck::cast_slice_mut(self.vectors.push());
        row[..element.row.len()].copy_from_slice(element.row);
        self.base.push()[0] = (element.links.len() as u32 - 1) << LEVEL_SHIFT;
        for (level, links) in element.links.iter().enumerate() {
            self.set_links(id, level, Some(links));
            links.iter().for_each(|other| self.toggle(*other, level, id));
        }
        Some(())
    }

    /// Removes an element with its links. The last element takes over its id.
    pub(super) fn remove(&mut self, id: u32) {
        let last = self.count() as u32 - 1;
        self.detach(id);
        self.set_attributes(id, None);
        if let Some(name) = self.labels.row(id)[0].name.clone() {
            self.slice_bytes -= bytes_of(&name);
            self.ids.set(name, None);
        }
        let moved_links = if id == last { Vec::new() } else { self.detach(last) };
        self.vectors.swap_remove(id);
        self.base.swap_remove(id);
        self.labels.swap_remove(id);
        for (level, links) in moved_links.iter().enumerate() {
            self.set_links(id, level, Some(links));
            links.iter().for_each(|other| self.toggle(*other, level, id));
        }
        if let Some(name) = (id != last).then(|| self.labels.row(id)[0].name.clone()).flatten() {
            self.ids.set(name, Some(id));
        }
    }

    pub(super) fn set_attributes(&mut self, id: u32, attributes: Option<&[u8]>) {
        let new = attributes.map(Arc::from);
        self.slice_bytes += new.as_ref().map_or(0, bytes_of);
        self.attribute_count += usize::from(new.is_some());
        if let Some(old) = std::mem::replace(&mut self.labels.row_mut(id)[0].attributes, new) {
            self.slice_bytes -= bytes_of(&old);
            self.attribute_count -= 1;
        }
    }

    /// Removes the link between two elements if it exists, and adds it otherwise.
    pub(super) fn toggle_link(&mut self, level: usize, [a, b]: [u32; 2]) -> Option<()> {
        let is_new = a != b && self.has_room(a, level) && self.has_room(b, level);
        let exists = (a as usize) < self.count() && level < LEVEL_COUNT;
        (is_new || exists && self.are_linked(level, [a, b])).then(|| {
            self.toggle(a, level, b);
            self.toggle(b, level, a);
        })
    }

    /// Removes all links of an element, and returns them by level.
    fn detach(&mut self, id: u32) -> Vec<Vec<u32>> {
        let top = self.level(id);
        let detach = |level| {
            let links = self.links(id, level).to_vec();
            links.iter().for_each(|other| self.toggle(*other, level, id));
            self.set_links(id, level, None);
            links
        };
        (0..=top).map(detach).collect()
    }

    /// Changes one direction of a link.
    fn toggle(&mut self, id: u32, level: usize, other: u32) {
        let mut links = smallvec::SmallVec::<u32, 64>::from(self.links(id, level));
        match links.binary_search(&other) {
            Ok(at) => _ = links.remove(at),
            Err(at) => links.insert(at, other),
        }
        self.set_links(id, level, Some(&links));
    }

    fn set_links(&mut self, id: u32, level: usize, links: Option<&[u32]>) {
        if level == 0 {
            let (row, links) = (self.base.row_mut(id), links.unwrap_or_default());
            row[0] = row[0] >> LEVEL_SHIFT << LEVEL_SHIFT | links.len() as u32;
            row[1..][..links.len()].copy_from_slice(links);
        } else {
            let new = links.map(Arc::from);
            self.slice_bytes += new.as_ref().map_or(0, bytes_of);
            self.slice_bytes -=
                self.upper.set((level as u32, id), new).as_ref().map_or(0, bytes_of);
        }
    }
}

fn bytes_of<T>(slice: &Arc<[T]>) -> usize {
    alloc_size(ARC_HEADER_BYTES + size_of_val::<[T]>(slice))
}

impl Object for VectorSet {
    fn snapshot(&self) -> Box<dyn Object> {
        Box::new(self.clone())
    }

    fn memory_bytes(&self) -> usize {
        let columns = self.vectors.memory_bytes() + self.base.memory_bytes();
        let trees = self.upper.memory_bytes() + self.ids.memory_bytes();
        columns + self.labels.memory_bytes() + trees + self.slice_bytes
    }

    /// An RDB value has the matrix of the projection.
    fn compressed_elements(&self) -> usize {
        4 * self.shape.projection_entries() / crate::limits::EXTENSION_ELEMENT_BYTES
    }

    fn drain_slice(&mut self, mut max: usize) -> bool {
        let budget = &mut max;
        self.vectors.drain(budget)
            && self.base.drain(budget)
            && self.upper.drain(budget)
            && self.labels.drain(budget)
            && self.ids.drain(budget)
    }
}

relocate_fields!(VectorSet: vectors, base, upper, labels, ids);
// A name stays where it is, since `ids` shares it.
relocate_fields!(Label: attributes);
relocate_fields!(u32);

impl Relocate for Arc<[u32]> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        defrag.unshared_slice(self);
        true
    }
}
