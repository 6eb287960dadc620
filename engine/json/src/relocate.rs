//! Lets a defragmenter move the allocations of a document. Shared parts stay where they are.

use std::sync::Arc;

use crate::document::{Document, Form};
use crate::tree::Part;

/// A resumable traversal. A result of false means that the step's budget is spent.
pub trait Mover {
    /// Visits the positions below `len`, from where the last step stopped.
    fn each(&mut self, len: usize, visit: impl FnMut(&mut Self, usize) -> bool) -> bool;

    /// Whether the allocation should be replaced by a copy.
    fn selects<T: ?Sized>(&mut self, block: &Arc<T>) -> bool;

    fn move_text(&mut self, text: &mut Arc<Vec<u8>>) -> bool;
}

impl Document {
    pub fn relocate(&mut self, mover: &mut impl Mover) -> bool {
        match &mut self.0 {
            Form::Packed(bytes) => move_slice(bytes, mover),
            Form::Text(text) => return mover.move_text(text),
            Form::Tree(tree) => return move_part(&mut tree.root.part, mover),
        }
        true
    }
}

fn move_part(part: &mut Part, mover: &mut impl Mover) -> bool {
    match part {
        Part::Run(run) => {
            move_slice(run, mover);
            true
        }
        Part::Branch(children) => {
            move_slice(children, mover);
            Arc::get_mut(children).is_none_or(|children| {
                mover.each(children.len(), |mover, at| move_part(&mut children[at].part, mover))
            })
        }
        Part::Large(large) => {
            if Arc::strong_count(large) == 1 && mover.selects(large) {
                *large = Arc::new((**large).clone());
            }
            let Some(large) = Arc::get_mut(large) else { return true };
            large.label.iter_mut().for_each(|(name, _)| move_slice(name, mover));
            large.value.relocate(mover)
        }
    }
}

fn move_slice<T: Clone>(slice: &mut Arc<[T]>, mover: &mut impl Mover) {
    if Arc::strong_count(slice) == 1 && mover.selects(slice) {
        *slice = Arc::from(&**slice);
    }
}
