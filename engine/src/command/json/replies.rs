//! JSON values in replies.

use json::{Budget, Number, Printer, Style, Text, Value};

use super::Result;
use crate::command::call::check_reply_length;
use crate::error::{CommandError, CommandResult};
use crate::reply::Reply;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// JSON text.
    Text,
    /// RESP3 types for null, booleans and numbers, and JSON text for the rest.
    Scalars,
    /// RESP3 types throughout.
    Expanded,
    /// The form of JSON.RESP: a container is an array that begins with its bracket.
    Tagged,
}

impl Format {
    /// Parses the argument of FORMAT. Each command has its own name for text.
    pub(super) fn parse(word: &[u8], text: &str, reply: &Reply<'_>) -> Result<Format> {
        match word {
            _ if !reply.is_resp3() => {
                Err(CommandError::new("ERR FORMAT argument is not supported on RESP2"))
            }
            b"EXPAND" => Ok(Format::Expanded),
            b"EXPAND1" => Ok(Format::Scalars),
            _ if word == text.as_bytes() => Ok(Format::Text),
            _ => Err(CommandError::new("ERR wrong reply format")),
        }
    }
}

/// A reply whose writing is paid from the command's budget.
pub(super) struct Output<'a, 'r> {
    pub reply: &'a mut Reply<'r>,
    pub budget: &'a mut Budget,
    pub style: Option<&'a Style<'a>>,
}

impl<'a, 'r> Output<'a, 'r> {
    pub(super) fn new(reply: &'a mut Reply<'r>, budget: &'a mut Budget) -> Self {
        Output { reply, budget, style: None }
    }

    #[inline]
    pub(super) fn text(
        &mut self,
        print: impl FnOnce(&mut Printer<'_>) -> std::result::Result<(), json::Error>,
    ) -> CommandResult {
        self.reply.bulk_with(|out| print(&mut Printer::new(out, self.style, self.budget)))?;
        check_reply_length(self.reply)
    }

    pub(super) fn string(&mut self, text: Text<'_>) -> CommandResult {
        self.pay(text.as_bytes().len())?;
        self.reply.bulk(text.as_bytes());
        Ok(())
    }

    pub(super) fn value(&mut self, value: Value<'_>, format: Format) -> CommandResult {
        self.pay(8)?;
        match (value, format) {
            (_, Format::Text)
            | (Value::String(_) | Value::Array(_) | Value::Object(_), Format::Scalars) => {
                self.text(|printer| printer.value(value))?;
            }
            (Value::Null, _) => self.reply.null(),
            (Value::Bool(it), Format::Tagged) => {
                self.reply.simple(if it { "true" } else { "false" })
            }
            (Value::Bool(flag), _) => self.reply.boolean(flag),
            (Value::Number(Number::Signed(integer)), _) => self.reply.integer(integer),
            (Value::Number(number), _) => self.reply.double(number.as_f64()),
            (Value::String(text), _) => self.string(text)?,
            (Value::Array(array), _) => {
                match format {
                    Format::Tagged => self.tag("[", array.len()),
                    _ => self.reply.array(array.len()),
                }
                array.iter().try_for_each(|element| self.value(element, format))?;
            }
            (Value::Object(object), _) => {
                match format {
                    Format::Tagged => self.tag("{", 2 * object.len()),
                    _ => self.reply.map(object.len()),
                }
                for (name, member) in object.iter_within(self.budget)? {
                    self.string(name)?;
                    self.value(member, format)?;
                }
            }
        }
        Ok(())
    }

    fn tag(&mut self, bracket: &str, items: usize) {
        self.reply.array(1 + items);
        self.reply.simple(bracket);
    }

    fn pay(&mut self, bytes: usize) -> CommandResult {
        self.budget.spend_bytes(bytes)?;
        self.budget.hold(self.reply.position() + bytes)?;
        check_reply_length(self.reply)
    }
}
