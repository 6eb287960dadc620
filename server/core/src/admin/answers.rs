//! Combines the responses of all cores to a broadcast request.

use engine::reply::Reply;

use crate::mesh::routing::fan_out::CoreResponse;
use crate::metrics::snapshot::Snapshot;

pub(crate) fn first_error(responses: &[CoreResponse]) -> Option<&str> {
    responses.iter().find_map(|response| match response {
        CoreResponse::Outcome(Err(error)) => Some(error.as_str()),
        _ => None,
    })
}

/// Adds up the statistics of all cores.
pub(crate) fn sum_snapshots(responses: &[CoreResponse]) -> Snapshot {
    let mut sum = Snapshot::default();
    for response in responses {
        if let CoreResponse::Snapshot(snapshot) = response {
            sum.add(snapshot);
        }
    }
    sum
}

pub(crate) fn client_lines(responses: &[CoreResponse]) -> impl Iterator<Item = &(u64, String)> {
    responses
        .iter()
        .flat_map(|it| if let CoreResponse::Clients(lines) = it { &lines[..] } else { &[] })
}

/// CLIENT LIST: the lines of all cores, by id.
pub(crate) fn write_client_lines(reply: &mut Reply<'_>, responses: &[CoreResponse]) {
    let mut lines: Vec<_> = client_lines(responses).collect();
    lines.sort_by_key(|(id, _)| *id);
    // Two cores may list a client that moves between them.
    lines.dedup_by_key(|(id, _)| *id);
    // As `Reply::verbatim`, without a copy of the whole text.
    let len: usize = lines.iter().map(|(_, line)| line.len() + 1).sum();
    let header =
        if reply.is_resp3() { format!("={}\r\ntxt:", len + 4) } else { format!("${len}\r\n") };
    reply.make_room(header.len() + len + 2);
    let text = lines.iter().flat_map(|(_, line)| [line, "\n"]);
    [&*header].into_iter().chain(text).chain(["\r\n"]).for_each(|part| reply.raw(part.as_bytes()));
}
