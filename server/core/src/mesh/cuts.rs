//! Messages between nodes and cores that take a cut (a consistent point across all shards, for the
//! archive) when each shard has its own leader.
//!
//! Little-endian: the step u8, the cut's id u64, a number u8, then notes. A note is a shard u16,
//! its index u64 and its number of keys u64. In the step `Made`, the number says whether the time
//! of the cut before is known. Before its notes stand the cut's time i64, that time i64, the mark's
//! length u16 and the mark.

use replication::group::roster::take;

use super::kinds::CUT;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// To all cores: withhold replies for at most this many milliseconds, and record each shard's
    /// index.
    Hold(u8),
    /// The response to `Hold`, with the recorded indexes in `notes`.
    Noted,
    /// To all cores: send the withheld replies. Every shard's index is recorded, or the cut is
    /// abandoned.
    Release,
    /// Replies were held until the release, and the noted entries are committed.
    Confirmed,
    Declined(DeclineReason),
    /// To all nodes: the cut is complete. `mark` is its name from ARCHIVE MARK, if any. Empty
    /// `notes` mean that nothing has changed, so the cut is skipped.
    Made {
        time_ms: i64,
        since_ms: Option<i64>,
        mark: String,
    },
    /// To all nodes: the sender is shutting down. Sent from cluster version 8 on, under a single
    /// leader too.
    Stopping(ShutdownStage),
    /// The receiver's shutdown need not wait for the archive any more.
    AllowShutdown,
    /// To all nodes, with each cut: the archive has writes that this cluster lacks.
    HistoryDiverged,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownStage {
    /// It stays until it gets [`Step::AllowShutdown`].
    Waiting,
    Leaving,
    /// It takes no part in its groups any more.
    Left,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeclineReason {
    Late,
    LeadEnds,
    Occupied,
    NoArchive,
}

/// One shard's log index and key count at the cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardCutPoint {
    pub shard: u16,
    pub index: u64,
    pub keys: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CutMessage {
    pub step: Step,
    pub id: u64,
    pub notes: Vec<ShardCutPoint>,
}

impl CutMessage {
    /// A message without notes.
    pub fn bare(step: Step, id: u64) -> CutMessage {
        CutMessage { step, id, notes: Vec::new() }
    }

    pub fn encode(&self) -> Vec<u8> {
        let (step, number) = match self.step {
            Step::Hold(max_ms) => (0, max_ms),
            Step::Noted => (1, 0),
            Step::Release => (2, 0),
            Step::Confirmed => (3, 0),
            Step::Declined(reason) => (4, reason as u8),
            Step::Made { since_ms, .. } => (5, since_ms.is_some().into()),
            Step::Stopping(stage) => (6, stage as u8),
            Step::AllowShutdown => (7, 0),
            Step::HistoryDiverged => (8, 0),
        };
        let mut out = [&[step][..], &self.id.to_le_bytes(), &[number]].concat();
        if let Step::Made { time_ms, since_ms, mark } = &self.step {
            out.extend([*time_ms, since_ms.unwrap_or(0)].into_iter().flat_map(i64::to_le_bytes));
            out.extend((mark.len() as u16).to_le_bytes().iter().chain(mark.as_bytes()));
        }
        for ShardCutPoint { shard, index, keys } in &self.notes {
            out.extend(shard.to_le_bytes());
            out.extend([index, keys].into_iter().flat_map(|number| number.to_le_bytes()));
        }
        out.push(CUT);
        out
    }

    pub fn decode(mut body: &[u8]) -> Option<CutMessage> {
        let rest = &mut body;
        let [step] = take(rest)?;
        let id = u64::from_le_bytes(take(rest)?);
        let [number] = take(rest)?;
        let reasons = [
            DeclineReason::Late,
            DeclineReason::LeadEnds,
            DeclineReason::Occupied,
            DeclineReason::NoArchive,
        ];
        let stages = [ShutdownStage::Waiting, ShutdownStage::Leaving, ShutdownStage::Left];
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
            7 => Step::AllowShutdown,
            8 => Step::HistoryDiverged,
            _ => return None,
        };
        let mut notes = Vec::new();
        while !rest.is_empty() {
            let shard = u16::from_le_bytes(take(rest)?);
            let [index, keys] = [take(rest)?, take(rest)?].map(u64::from_le_bytes);
            notes.push(ShardCutPoint { shard, index, keys });
        }
        Some(CutMessage { step, id, notes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_is_read_back() {
        let declined = Step::Declined(DeclineReason::NoArchive);
        let made = Step::Made { time_ms: 7, since_ms: Some(6), mark: "é".into() };
        let plain =
            [Step::Hold(80), Step::Noted, Step::Release, Step::Confirmed, Step::AllowShutdown];
        let others = [declined, made, Step::Stopping(ShutdownStage::Left), Step::HistoryDiverged];
        for step in plain.into_iter().chain(others) {
            let notes = vec![ShardCutPoint { shard: 0x0102, index: 3, keys: 4 }];
            let message = CutMessage { step, id: 5, notes };
            let bytes = message.encode();
            let body = bytes.strip_suffix(&[CUT]).unwrap();
            assert_eq!(body[body.len() - 18..][..3], [2, 1, 3]);
            assert_eq!(CutMessage::decode(body), Some(message));
            assert_eq!(CutMessage::decode(&body[..body.len() - 1]), None);
        }
    }
}
