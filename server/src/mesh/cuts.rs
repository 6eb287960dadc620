//! The messages of a cut where leaders are spread, between nodes and between cores.
//!
//! Little-endian: the step u8, the cut's id u64, a number u8, then notes. A note is a shard u16,
//! its index u64 and its number of keys u64. In the step `Made`, the number says whether the time
//! of the cut before is known. Before its notes stand the cut's time i64, that time i64, the mark's
//! length u16 and the mark.

use replication::group::roster::take;

use super::kinds::CUT;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// To all cores: hold replies, for so many milliseconds at most, and note the shards.
    Hold(u8),
    Noted,
    /// To all cores: all shards are noted, or the cut is given up.
    Release,
    /// Replies were held until the release, and the noted entries are committed.
    Confirmed,
    Declined(Reason),
    /// To all nodes. Without notes: nothing has changed, so the cut is left out.
    Made {
        time_ms: i64,
        since_ms: Option<i64>,
        mark: String,
    },
    /// From version 8 on, with leaders together too. To all nodes: the sender is stopping.
    Stopping(Departure),
    /// The receiver's stop need not wait for the archive any more.
    MayStop,
    /// To all nodes, with each cut: the archive has writes that this cluster lacks.
    OtherHistory,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// It stays until it gets [`Step::MayStop`].
    Waiting,
    Leaving,
    /// It takes no part in its groups any more.
    Left,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Late,
    LeadEnds,
    Occupied,
    NoArchive,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Note {
    pub shard: u16,
    pub index: u64,
    pub keys: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutMessage {
    pub step: Step,
    pub id: u64,
    pub notes: Vec<Note>,
}

impl CutMessage {
    pub fn bare(step: Step, id: u64) -> CutMessage {
        CutMessage { step, id, notes: Vec::new() }
    }

    pub fn encode(&self) -> Vec<u8> {
        let (step, number) = match self.step {
            Step::Hold(most_ms) => (0, most_ms),
            Step::Noted => (1, 0),
            Step::Release => (2, 0),
            Step::Confirmed => (3, 0),
            Step::Declined(reason) => (4, reason as u8),
            Step::Made { since_ms, .. } => (5, since_ms.is_some().into()),
            Step::Stopping(stage) => (6, stage as u8),
            Step::MayStop => (7, 0),
            Step::OtherHistory => (8, 0),
        };
        let mut out = [&[step][..], &self.id.to_le_bytes(), &[number]].concat();
        if let Step::Made { time_ms, since_ms, mark } = &self.step {
            out.extend([*time_ms, since_ms.unwrap_or(0)].into_iter().flat_map(i64::to_le_bytes));
            out.extend((mark.len() as u16).to_le_bytes().iter().chain(mark.as_bytes()));
        }
        for Note { shard, index, keys } in &self.notes {
            out.extend(shard.to_le_bytes());
            out.extend([index, keys].into_iter().flat_map(|number| number.to_le_bytes()));
        }
        out.push(CUT);
        out
    }

    pub fn decode(mut body: &[u8]) -> Option<CutMessage> {
        let rest = &mut body;
        let ([step], id, [number]) = (take(rest)?, u64::from_le_bytes(take(rest)?), take(rest)?);
        let reasons = [Reason::Late, Reason::LeadEnds, Reason::Occupied, Reason::NoArchive];
        let stages = [Departure::Waiting, Departure::Leaving, Departure::Left];
        let step = match step {
            0 => Step::Hold(number),
            1 => Step::Noted,
            2 => Step::Release,
            3 => Step::Confirmed,
            4 => Step::Declined(*reasons.get(usize::from(number))?),
            5 => {
                let [time_ms, since_ms] = [take(rest)?, take(rest)?].map(i64::from_le_bytes);
                let len = usize::from(u16::from_le_bytes(take(rest)?));
                let mark = std::str::from_utf8(rest.split_off(..len)?).ok()?.into();
                Step::Made { time_ms, since_ms: (number != 0).then_some(since_ms), mark }
            }
            6 => Step::Stopping(*stages.get(usize::from(number))?),
            7 => Step::MayStop,
            8 => Step::OtherHistory,
            _ => return None,
        };
        let mut notes = Vec::new();
        while !rest.is_empty() {
            let shard = u16::from_le_bytes(take(rest)?);
            let [index, keys] = [take(rest)?, take(rest)?].map(u64::from_le_bytes);
            notes.push(Note { shard, index, keys });
        }
        Some(CutMessage { step, id, notes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_is_read_back() {
        let declined = Step::Declined(Reason::NoArchive);
        let made = Step::Made { time_ms: 7, since_ms: Some(6), mark: "é".into() };
        let plain = [Step::Hold(80), Step::Noted, Step::Release, Step::Confirmed, Step::MayStop];
        let others = [declined, made, Step::Stopping(Departure::Left), Step::OtherHistory];
        for step in plain.into_iter().chain(others) {
            let notes = vec![Note { shard: 0x0102, index: 3, keys: 4 }];
            let message = CutMessage { step, id: 5, notes };
            let bytes = message.encode();
            let body = bytes.strip_suffix(&[CUT]).unwrap();
            assert_eq!(body[body.len() - 18..][..3], [2, 1, 3]);
            assert_eq!(CutMessage::decode(body), Some(message));
            assert_eq!(CutMessage::decode(&body[..body.len() - 1]), None);
        }
    }
}
