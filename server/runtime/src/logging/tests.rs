use std::sync::mpsc::{Sender, channel};

use super::record::TEXT_BYTES_MAX;
use super::*;

struct Collector(Sender<Record>);

impl<S: Subscriber> Layer<S> for Collector {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        self.0.send(Record::of(event)).unwrap();
    }
}

/// The record of the event that `log` emits, at a fixed time.
fn record_of(log: impl FnOnce()) -> Record {
    let (sender, receiver) = channel();
    tracing::subscriber::with_default(tracing_subscriber::registry().with(Collector(sender)), log);
    let mut record = receiver.recv().unwrap();
    record.time = "2027-01-09T16:38:19.775Z".parse().unwrap();
    record
}

/// The first five fields are those that Valkey 9.1.0 has written.
#[test]
fn lines_have_the_fields_of_valkey_and_then_those_of_the_event() {
    let record =
        record_of(|| tracing::info!(target: "t", node = 2, name = "a", level = %"b c", "up"));
    let pid = std::process::id();
    assert_eq!(
        record.line(Format::Json, Timestamps::Legacy, false),
        format!(
            "{{\"pid\":{pid},\"role\":\"primary\",\"timestamp\":\"09 Jan 2027 16:38:19.775\",\
             \"level\":\"notice\",\"message\":\"up\",\"target\":\"t\",\"node\":2,\"name\":\"a\",\
             \"event_level\":\"b c\"}}\n"
        )
    );
    assert_eq!(
        record.line(Format::Logfmt, Timestamps::Iso8601, true),
        format!(
            "pid={pid} role=replica timestamp=\"2027-01-09T16:38:19.775+00:00\" level=notice \
             message=\"up\" target=t node=2 name=\"a\" event_level=\"b c\"\n"
        )
    );
    let line = record.line(Format::Logfmt, Timestamps::Milliseconds, true);
    assert!(line.contains(" timestamp=\"1799512699775\" "), "{line}");
    assert_eq!(
        record.line(Format::Legacy, Timestamps::Legacy, false),
        "2027-01-09T16:38:19.775000Z  INFO t: up node=2 name=\"a\" level=b c\n"
    );
}

#[test]
fn untrusted_text_stays_within_its_field_and_its_line() {
    let text = "é\",\"level\":\"x\" level=y\\\r\n\0\x1b\x7f\u{85}\u{2028}";
    let record = record_of(|| tracing::error!(a = text, b = %text, "{text}"));
    let lines = [Format::Json, Format::Logfmt, Format::Legacy]
        .map(|format| record.line(format, Timestamps::Legacy, false));
    for line in &lines {
        let is_break = |it: char| it.is_control() || it == '\u{2028}';
        assert!(!line.strip_suffix('\n').unwrap().contains(is_break), "{line}");
    }
    let json: serde_json::Value = serde_json::from_str(&lines[0]).unwrap();
    assert!(["message", "a", "b"].iter().all(|name| json[name] == text), "{json}");
    assert!(json["level"] == "warning" && json["failure"] == true, "{json}");
    for name in [" message=", " a=", " b="] {
        let value = serde_json::Deserializer::from_str(lines[1].split_once(name).unwrap().1);
        assert_eq!(value.into_iter::<String>().next().unwrap().unwrap(), text);
    }
}

#[test]
fn long_texts_are_truncated_between_characters() {
    let long = "é".repeat(TEXT_BYTES_MAX);
    let record = record_of(|| tracing::warn!(more = long, "x{long}"));
    let line = record.line(Format::Json, Timestamps::Legacy, false);
    let json: serde_json::Value = serde_json::from_str(&line).unwrap();
    let kept = TEXT_BYTES_MAX / 2 - 1;
    let omitted = 2 * (TEXT_BYTES_MAX - kept);
    assert_eq!(json["message"], format!("x{}… and {omitted} bytes more", "é".repeat(kept)));
    assert_eq!(json["more"], format!("… and {} bytes more", long.len()));
}

#[test]
fn lost_lines_are_reported_when_writable() {
    let (mut log, mut text) = (Log::new(), Vec::new());
    let record = |message| Record::new(tracing::Level::INFO, "t", message);
    for message in ["one", "two"] {
        log.write(&mut &mut [0; 7][..], &record(message));
    }
    for message in ["three", "four"] {
        log.write(&mut text, &record(message));
    }
    let text = String::from_utf8(text).unwrap();
    let messages = text.lines().map(|line| line.split_once(": ").map_or("", |it| it.1));
    assert_eq!(
        Vec::from_iter(messages),
        ["", "2 lines could not be written here", "three", "four"]
    );
}
