//! The operators of dialect 1, the default. An operator's operand extends over the following
//! clauses for as long as they begin with something that binds tighter than the operator does.
//!
//! So `-a @f:{x}` negates both clauses, and `-a -b` each alone. `@f:a|b c*` seeks `c*` anywhere.

use super::Node;
use super::parser::{Parser, join};
use crate::Result;
use crate::tokens::{is_word_byte, lowercase};
use crate::words::unsupported;

/// From loose to tight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Binding {
    Loosest,
    Optional,
    Quote,
    Not,
    /// Any other start of a clause. A text field's name and the blank between clauses bind alike.
    Clause,
    Or,
}

/// The kinds of words that can be part of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Word {
    Plain,
    Number,
}

impl Parser<'_> {
    /// Parses what binds tighter than `outer`. `first` is a clause that is parsed already.
    pub(crate) fn bound_expression(
        &mut self,
        fields: u128,
        outer: Binding,
        first: Option<Option<Node>>,
    ) -> Result<Option<Node>> {
        let mut left = match first {
            Some(first) => first,
            None if outer == Binding::Loosest && self.is_at_end() => return Ok(None),
            None => {
                if outer == Binding::Loosest {
                    self.accept("|");
                }
                self.clause(fields)?
            }
        };
        while self.next_binding().is_some_and(|next| next > outer) {
            left = match self.accept("|") {
                true => join(left, self.bound_expression(fields, Binding::Or, None)?, Node::or),
                false => {
                    join(left, self.bound_expression(fields, Binding::Clause, None)?, Node::and)
                }
            };
        }
        Ok(left)
    }

    /// A run of words is one clause. A stop word ends it, and so does a number after two words.
    pub(crate) fn adjacent_words(&mut self, fields: u128) -> Result<Option<Node>> {
        let (starts_run, mut count) = (self.next_word().is_some(), 1);
        let mut all = self.word(fields)?;
        while starts_run && self.next_word().is_some_and(|it| it == Word::Plain || count < 2) {
            self.count_clause()?;
            all = join(all, self.word(fields)?, Node::and);
            count += 1;
        }
        Ok(all)
    }

    /// After a list of tags. Redis would read `@f:{x}|y` as `@f:{x|y}`.
    pub(crate) fn check_tags_end(&mut self) -> Result<()> {
        let start = self.rest;
        let has_tag = self.options.dialect == 1
            && self.accept("|")
            && (self.peek().is_some_and(|it| is_word_byte(it) || it == b'*')
                && !self.accept("ismissing(")
                || self.number_len() > 0);
        self.rest = start;
        let what = "In dialect 1, a word without parentheses after `}|`";
        if has_tag { Err(unsupported(what)) } else { Ok(()) }
    }

    fn next_binding(&mut self) -> Option<Binding> {
        (!self.is_at_end()).then(|| match self.peek() {
            Some(b'~') => Binding::Optional,
            Some(b'"') => Binding::Quote,
            Some(b'-') if self.number_len() == 0 => Binding::Not,
            Some(b'|') => Binding::Or,
            _ => Binding::Clause,
        })
    }

    /// `None` if the next thing is a pattern, a function, a stop word or no word.
    fn next_word(&mut self) -> Option<Word> {
        self.peek();
        let start = self.rest;
        if let len @ 1.. = self.number_len() {
            return (start.get(len) != Some(&b'*')).then_some(Word::Number);
        }
        let is_parameter = self.accept("$");
        let word = self.take_while(is_word_byte);
        match std::mem::replace(&mut self.rest, start).first() {
            _ if word.is_empty() => None,
            Some(b'*') => None,
            Some(b'(') if word.eq_ignore_ascii_case(b"ismissing") => None,
            _ if is_parameter => Some(Word::Plain),
            _ => (!self.is_stopword(&lowercase(word))).then_some(Word::Plain),
        }
    }
}
