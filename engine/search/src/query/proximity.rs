//! SLOP and INORDER: each intersection also requires that its text clauses occur close together.

use super::Node;
use crate::Result;
use crate::words::unsupported;

pub(super) fn with_proximity(node: Node, slop: Option<u32>, in_order: bool) -> Result<Node> {
    let one = |node| with_proximity(node, slop, in_order);
    let each = |all: Vec<Node>| all.into_iter().map(one).collect::<Result<Vec<_>>>();
    Ok(match node {
        _ if slop.is_none() && !in_order => node,
        Node::And(all) => {
            let mut slots = all.iter().map(positioned_terms).collect::<Result<Vec<_>>>()?;
            slots.retain(|slot| !slot.is_empty());
            let term_count = all.iter().filter(|it| matches!(it, Node::Term(_))).count();
            let (count, mut all) = (slots.len(), each(all)?);
            let phrase = Node::Phrase { slots, slop: slop.unwrap_or(u32::MAX), in_order };
            if count > 1 && count == term_count {
                all.retain(|it| !matches!(it, Node::Term(_)));
                all.push(phrase);
            } else if count > 1 {
                // The clauses themselves decide which words must occur, and give the score.
                all.push(Node::Weight(0.0, phrase.into()));
            }
            Node::And(all)
        }
        Node::Or(any) => Node::Or(each(any)?),
        Node::Not(node) => Node::Not(one(*node)?.into()),
        Node::Optional(node) => Node::Optional(one(*node)?.into()),
        Node::Weight(weight, node) => Node::Weight(weight, one(*node)?.into()),
        node => node,
    })
}

/// The terms whose occurrences stand for a clause in its intersection.
fn positioned_terms(node: &Node) -> Result<Vec<usize>> {
    Ok(match node {
        Node::Term(term) => vec![*term],
        Node::Phrase { slots, .. } => slots.concat(),
        // The condition of an inner SLOP, which repeats the terms of its siblings.
        Node::Weight(0.0, node) if matches!(**node, Node::Phrase { .. }) => Vec::new(),
        Node::Weight(_, node) => positioned_terms(node)?,
        Node::And(all) => all.iter().map(positioned_terms).collect::<Result<Vec<_>>>()?.concat(),
        Node::Or(any) => {
            let terms = any.iter().map(positioned_terms).collect::<Result<Vec<_>>>()?.concat();
            if !terms.is_empty() && !any.iter().all(is_any_of_terms) {
                return Err(unsupported("SLOP or INORDER beside a union of anything but words"));
            }
            terms
        }
        Node::Optional(node) if !positioned_terms(node)?.is_empty() => {
            return Err(unsupported("SLOP or INORDER beside an optional word"));
        }
        _ => Vec::new(),
    })
}

fn is_any_of_terms(node: &Node) -> bool {
    match node {
        Node::Term(_) => true,
        Node::Weight(_, node) => is_any_of_terms(node),
        Node::Or(any) => any.iter().all(is_any_of_terms),
        _ => false,
    }
}
