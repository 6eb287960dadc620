//! One event of the log, and its line in each format.
//!
//! Invariant: an event is one line of bounded length, since it may contain untrusted input. In
//! `json` and `logfmt`, no text can end its own field.

use std::fmt::{Debug, Write};

use base::machine::logging::{Format, Timestamps};
use jiff::Timestamp;
use tracing::field::{Field, Visit};
use tracing::{Event, Level};

/// The bytes of all texts of an event before escaping: far above any of the server's own messages.
pub(super) const TEXT_BYTES_MAX: usize = 8 * 1024;

/// The fields that come first in a line. An event's field of the same name gets a prefix.
const OWN_FIELDS: [&str; 7] = ["pid", "role", "timestamp", "level", "message", "target", "failure"];

pub(super) struct Record {
    pub(super) time: Timestamp,
    pub(super) level: Level,
    target: &'static str,
    message: String,
    fields: Vec<(&'static str, Value)>,
    /// What remains of `TEXT_BYTES_MAX`.
    room_bytes: usize,
}

#[derive(Clone)]
enum Value {
    /// A number or a truth value.
    Literal(String),
    /// Text that the plain format shows in quotes.
    Quoted(String),
    Text(String),
}

impl Record {
    pub(super) fn new(level: Level, target: &'static str, message: &str) -> Record {
        let (time, fields, room_bytes) = (Timestamp::now(), Vec::new(), TEXT_BYTES_MAX);
        let mut record = Record { time, level, target, message: String::new(), fields, room_bytes };
        record.message = record.fit(message);
        record
    }

    pub(super) fn of(event: &Event<'_>) -> Record {
        let mut record = Record::new(*event.metadata().level(), event.metadata().target(), "");
        event.record(&mut record);
        record
    }

    pub(super) fn line(&self, format: Format, timestamps: Timestamps, is_replica: bool) -> String {
        let fields = || self.named_fields(timestamps, is_replica).into_iter();
        let line = match format {
            Format::Legacy => self.plain_line(),
            Format::Logfmt => {
                Vec::from_iter(fields().map(|(name, it)| format!("{name}={}", it.logfmt())))
                    .join(" ")
            }
            Format::Json => {
                let pairs = fields().map(|(name, it)| format!("\"{name}\":{}", it.json()));
                format!("{{{}}}", Vec::from_iter(pairs).join(","))
            }
        };
        // Some readers end a line at characters that JSON leaves unescaped.
        let mut escaped = String::with_capacity(line.len() + 1);
        for character in line.chars() {
            match character {
                '\0'..='\x1f' => escaped.extend((character as u8).escape_ascii().map(char::from)),
                '\x7f'..='\u{9f}' | '\u{2028}' | '\u{2029}' => {
                    _ = write!(escaped, "\\u{:04x}", character as u32)
                }
                _ => escaped.push(character),
            }
        }
        escaped + "\n"
    }

    fn plain_line(&self) -> String {
        let Record { time, level, target, message, .. } = self;
        let mut line = format!("{time:.6} {level:>5} {target}: {message}");
        for (name, value) in &self.fields {
            // Writing to a `String` cannot fail.
            _ = match value {
                Value::Quoted(text) => write!(line, " {name}={text:?}"),
                Value::Literal(text) | Value::Text(text) => write!(line, " {name}={text}"),
            };
        }
        line
    }

    /// Valkey's five fields in its order, and then ours.
    fn named_fields(&self, timestamps: Timestamps, is_replica: bool) -> Vec<(String, Value)> {
        let timestamp = match timestamps {
            Timestamps::Legacy => self.time.strftime("%d %b %Y %T%.3f").to_string(),
            Timestamps::Iso8601 => self.time.strftime("%FT%T%.3f+00:00").to_string(),
            Timestamps::Milliseconds => self.time.as_millisecond().to_string(),
        };
        let level = match self.level {
            Level::TRACE => "debug",
            Level::DEBUG => "verbose",
            Level::INFO => "notice",
            _ => "warning",
        };
        let values = [
            Value::Literal(std::process::id().to_string()),
            Value::Text(if is_replica { "replica" } else { "primary" }.into()),
            Value::Quoted(timestamp),
            Value::Text(level.into()),
            Value::Quoted(self.message.clone()),
            Value::Text(self.target.into()),
        ];
        let failure = (self.level == Level::ERROR).then(|| Value::Literal("true".into()));
        let own = OWN_FIELDS.map(String::from).into_iter().zip(values.into_iter().chain(failure));
        let others = self.fields.iter().map(|(name, value)| {
            let prefix = if OWN_FIELDS.contains(name) { "event_" } else { "" };
            (format!("{prefix}{name}"), value.clone())
        });
        own.chain(others).collect()
    }

    /// Truncates a text to the room that is left.
    fn fit(&mut self, text: &str) -> String {
        let (shown, rest) = text.split_at(text.floor_char_boundary(self.room_bytes));
        self.room_bytes -= shown.len();
        match rest.len() {
            0 => shown.into(),
            more => format!("{shown}… and {more} bytes more"),
        }
    }

    fn add_literal(&mut self, field: &Field, value: impl ToString) {
        self.fields.push((field.name(), Value::Literal(value.to_string())));
    }
}

impl Visit for Record {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let text = self.fit(&format!("{value:?}"));
        match field.name() {
            "message" => self.message = text,
            name => self.fields.push((name, Value::Text(text))),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        let text = self.fit(value);
        self.fields.push((field.name(), Value::Quoted(text)));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add_literal(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add_literal(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add_literal(field, value);
    }
}

impl Value {
    fn json(self) -> String {
        match self {
            Value::Literal(text) => text,
            Value::Quoted(text) | Value::Text(text) => serde_json::Value::from(text).to_string(),
        }
    }

    /// Quoted text has the escapes of JSON, as the parsers of logfmt expect.
    fn logfmt(self) -> String {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/".contains(&byte);
        match self {
            Value::Text(text) if !text.is_empty() && text.bytes().all(is_plain) => text,
            value => value.json(),
        }
    }
}
