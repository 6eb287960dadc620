//! Figures that each core keeps, and that INFO shows for the whole node.
//!
//! `CoreStats` and `Snapshot` are released and cannot grow, so every new figure is a row here.

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Counts events until CONFIG RESETSTAT. The cores' values add up.
    Sum,
    /// A current size. The largest of the cores' values is shown.
    Largest,
}

macro_rules! counters {
    ($($name:ident: $kind:ident $section:literal $field:literal,)*) => {
        #[derive(Clone, Copy)]
        pub(crate) enum Counter { $($name),* }

        const ROWS: &[(Kind, &str, &str)] = &[$((Kind::$kind, $section, $field)),*];
    };
}

// The name in the code, the kind, the section of INFO ("clients" or "stats"), and the field there.
counters! {
    LargestInput: Largest "clients" "client_recent_max_input_buffer",
    LargestOutput: Largest "clients" "client_recent_max_output_buffer",
    TrimmedEvents: Sum "stats" "event_stream_trimmed_events",
    LostEvents: Sum "stats" "event_stream_lost_events",
}

#[derive(Clone, Debug)]
pub(crate) struct Counters([u64; ROWS.len()]);

impl Default for Counters {
    fn default() -> Counters {
        Counters([0; ROWS.len()])
    }
}

impl Counters {
    #[inline]
    pub fn add(&mut self, counter: Counter, amount: u64) {
        self.0[counter as usize] += amount;
    }

    pub fn set(&mut self, counter: Counter, value: u64) {
        self.0[counter as usize] = value;
    }

    /// Includes another core's values.
    pub fn merge(&mut self, other: &Counters) {
        for ((own, other), (kind, ..)) in self.0.iter_mut().zip(other.0).zip(ROWS) {
            *own = if *kind == Kind::Sum { *own + other } else { other.max(*own) };
        }
    }

    /// The lines of a section of INFO.
    pub fn info(&self, section: &str) -> String {
        let rows = ROWS.iter().zip(self.0).filter(|((_, own, _), _)| *own == section);
        rows.map(|((.., field), value)| format!("{field}:{value}\r\n")).collect()
    }
}
