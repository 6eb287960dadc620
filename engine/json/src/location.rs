//! The resolved address of a value: names and indexes from the root.

use std::cmp::Ordering;

use smallvec::SmallVec;

/// Smaller bytes are the length of a name.
const LONG_NAME: u8 = 0xe0;
const INDEX: u8 = 0xe1;

/// A container sorts before its contents, and elements sort by index. Edits in descending order
/// therefore never move a location that is still to come.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Location(pub(crate) SmallVec<u8, 32>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// In UTF-8.
    Name(&'a [u8]),
    Index(usize),
}

impl Location {
    pub fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `other` is this location or lies inside it.
    pub fn contains(&self, other: &Location) -> bool {
        other.0.starts_with(&self.0)
    }

    #[inline]
    pub fn push(&mut self, step: Step<'_>) {
        match step {
            Step::Name(name) if name.len() < LONG_NAME as usize => self.0.push(name.len() as u8),
            Step::Name(name) => self.push_number(LONG_NAME, name.len()),
            Step::Index(index) => self.push_number(INDEX, index),
        }
        if let Step::Name(name) = step {
            self.0.extend_from_slice_copy(name);
        }
    }

    /// The order in which Redis changes arrays: contents before their container, members by name,
    /// and elements from the end.
    pub fn inner_first(&self, other: &Location) -> Ordering {
        match self.steps().zip(other.steps()).find(|(a, b)| a != b) {
            Some((Step::Name(a), Step::Name(b))) => a.cmp(b),
            _ => other.cmp(self),
        }
    }

    /// The parent and the last step, except at the root.
    pub fn split_last(&self) -> Option<(Location, Step<'_>)> {
        let mut steps = self.steps();
        loop {
            let (parent, step) = (&self.0[..self.0.len() - steps.0.len()], steps.next()?);
            if steps.0.is_empty() {
                return Some((Location(parent.into()), step));
            }
        }
    }

    #[inline]
    pub(crate) fn steps(&self) -> Steps<'_> {
        Steps(&self.0)
    }

    fn push_number(&mut self, tag: u8, number: usize) {
        let [a, b, c, d] = u32::try_from(number).unwrap_or(u32::MAX).to_be_bytes();
        self.0.extend(&[tag, a, b, c, d]);
    }
}

/// Reads steps, and stops before anything else.
#[derive(Clone, Copy)]
pub(crate) struct Steps<'a>(pub &'a [u8]);

impl<'a> Iterator for Steps<'a> {
    type Item = Step<'a>;

    #[inline]
    fn next(&mut self) -> Option<Step<'a>> {
        let (&tag, mut rest) = self.0.split_first()?;
        let number = match tag {
            ..LONG_NAME => tag as usize,
            LONG_NAME | INDEX => u32::from_be_bytes(*rest.split_off(..4)?.first_chunk()?) as usize,
            _ => return None,
        };
        let step = match tag {
            INDEX => Step::Index(number),
            _ => Step::Name(rest.split_off(..number)?),
        };
        self.0 = rest;
        Some(step)
    }
}
