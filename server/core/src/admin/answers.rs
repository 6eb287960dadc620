//! Combines the answers of all cores to a broadcast request.

use engine::reply::Reply;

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
pub(crate) fn write_client_lines(reply: &mut Reply<'_>, answers: &[Answer]) {
    let mut lines: Vec<&(u64, String)> = answers
        .iter()
        .flat_map(|answer| if let Answer::Clients(lines) = answer { &lines[..] } else { &[] })
        .collect();
    lines.sort_by_key(|(id, _)| *id);
    // As `Reply::verbatim`, without a copy of the whole text.
    let len: usize = lines.iter().map(|(_, line)| line.len() + 1).sum();
    let head =
        if reply.is_resp3() { format!("={}\r\ntxt:", len + 4) } else { format!("${len}\r\n") };
    reply.make_room(head.len() + len + 2);
    let text = lines.iter().flat_map(|(_, line)| [line, "\n"]);
    [&*head].into_iter().chain(text).chain(["\r\n"]).for_each(|part| reply.raw(part.as_bytes()));
}
