//! Sums over the answers of all cores.

use crate::mesh::question::Answer;
use crate::metrics::snapshot::Snapshot;

pub(crate) fn refusal_of(answers: &[Answer]) -> Option<&str> {
    answers.iter().find_map(|answer| match answer {
        Answer::Members(Err(why)) => Some(why.as_str()),
        _ => None,
    })
}

/// The snapshots of all cores together.
pub(crate) fn sum_of(answers: &[Answer]) -> Snapshot {
    let mut sum = Snapshot::default();
    for answer in answers {
        if let Answer::Snapshot(snapshot) = answer {
            sum.add(snapshot);
        }
    }
    sum
}

/// CLIENT LIST: the lines of all cores, by id.
pub(crate) fn client_lines(answers: &[Answer]) -> String {
    let mut lines: Vec<&(u64, String)> = answers
        .iter()
        .flat_map(|answer| if let Answer::Clients(lines) = answer { &lines[..] } else { &[] })
        .collect();
    lines.sort_by_key(|(id, _)| *id);
    lines.iter().map(|(_, line)| format!("{line}\n")).collect()
}
