//! With spread leaders, a shard's core asks the shard's leader. Links may drop messages, so it
//! repeats the request until it has an answer, or the shard has another leader.
//!
//! ```text
//! message := id:u64  cells  kind:u8
//! request := index id:text  timeout in ms:number  statistics:number…  the command's words:text…
//! result  := counts:number…  rows:text…  |  null  error:text
//! ```

use std::sync::Arc;

use bytes::Bytes;
use engine::args::OwnedArgs;
use engine::command::table::find_command;
use engine::search::command_of;
use replication::group::NodeId;
use replication::ids::ShardId;
use search::rows::{Cell, Cells, Partial};

use crate::context::Context;
use crate::core::Core;
use crate::mesh::kinds::{SEARCH_REQUEST, SEARCH_RESULT};
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::search::{Failure, Query};
use crate::replica::Replication;
use crate::searches::{Call, Requester, Task};

/// The pause before a repetition doubles from the first to the second.
const RETRY_NS: (u64, u64) = (50_000_000, 1_600_000_000);

pub fn ask(Core { context, replication, .. }: &mut Core, node: NodeId, task: &mut Task) {
    let (now_ns, query) = (context.now.mono_ns, &task.query);
    task.call.take_if(|call| call.node != node);
    let call = task.call.get_or_insert_with(|| Call {
        id: context.rng.next_u64(),
        node,
        sent_ns: 0,
        pause_ns: 0,
    });
    if now_ns < call.sent_ns + call.pause_ns {
        return;
    }
    (call.sent_ns, call.pause_ns) = (now_ns, (2 * call.pause_ns).clamp(RETRY_NS.0, RETRY_NS.1));
    let mut message = call.id.to_le_bytes().to_vec();
    Cell::Text(&query.request.schema.id.to_le_bytes()).put(&mut message);
    Cell::Number((query.deadline_ns - now_ns).div_ceil(1_000_000) as f64).put(&mut message);
    query.statistics.iter().for_each(|it| Cell::Number(*it).put(&mut message));
    query.command.as_args().iter_from(0).for_each(|it| Cell::Text(it).put(&mut message));
    send(replication, (node, task.shard), vec![message], SEARCH_REQUEST);
}

pub fn answer(core: &mut Core, node: NodeId, task: &Task, result: Result<Partial, Failure>) {
    let mut pieces = vec![task.id.to_le_bytes().to_vec()];
    match result {
        Ok(Partial { counts, chunks }) => {
            counts.into_iter().for_each(|it| Cell::Number(it).put(&mut pieces[0]));
            pieces.extend(chunks);
        }
        Err(Failure::Error(text)) => [Cell::Null, Cell::Text(text.as_bytes())]
            .into_iter()
            .for_each(|it| it.put(&mut pieces[0])),
        Err(Failure::Retry) => return,
    }
    send(&mut core.replication, (node, task.shard), pieces, SEARCH_RESULT);
}

pub fn receive(core: &mut Core) {
    for (node, shard, kind, mut body) in core.replication.spread.take_searches() {
        let Some((id, cells)) =
            body.split_first_chunk().map(|(id, rest)| (u64::from_le_bytes(*id), Cells(rest)))
        else {
            continue;
        };
        let tasks = &mut core.searches.tasks;
        if kind == SEARCH_REQUEST {
            if !tasks.iter().any(|it| (it.requester, it.id) == (Requester::Node(node), id)) {
                tasks.extend(
                    decode_query(&core.context, cells)
                        .map(|query| Task::new(Requester::Node(node), id, shard, query.into())),
                );
            }
        } else if let Some(task) = tasks
            .iter()
            .position(|it| it.call.as_ref().is_some_and(|it| it.id == id))
            .and_then(|at| tasks.remove(at))
        {
            let (counts, mut rest) = split_numbers(cells);
            let rows_at = body.len() - rest.0.len();
            let result = match (rest.next(), rest.next()) {
                (Some(Cell::Null), Some(error)) => {
                    Err(String::from_utf8_lossy(error.text()).into())
                }
                _ => {
                    body.drain(..rows_at);
                    Ok(Partial { counts, chunks: vec![body] })
                }
            };
            task.answer(core, result);
        }
    }
}

/// `None` also if this node has another definition of the index, for the moment.
fn decode_query(context: &Context, mut cells: Cells<'_>) -> Option<Query> {
    let (index, timeout_ms) = (cells.next()?.text(), cells.next()?.number()? as u32);
    let (statistics, words) = split_numbers(cells);
    let command =
        Some(OwnedArgs::from_words(words.map(Cell::text))).filter(|it| it.as_args().len() >= 2)?;
    let request = context
        .settings
        .catalog
        .request(command_of(find_command(command.as_args()).ok()?)?, 0, command.as_args())
        .ok()?;
    (request.schema.id.to_le_bytes() == index).then(|| Query {
        request: Arc::new(request),
        command: Arc::new(command),
        statistics,
        period: LeaderEpoch::SPREAD,
        reads_replica: false,
        deadline_ns: context.now.mono_ns + u64::from(timeout_ms) * 1_000_000,
    })
}

fn split_numbers(mut cells: Cells<'_>) -> (Vec<f64>, Cells<'_>) {
    let numbers: Vec<f64> = cells.clone().map_while(Cell::number).collect();
    cells.by_ref().take(numbers.len()).for_each(drop);
    (numbers, cells)
}

fn send(
    replication: &mut Replication,
    (node, shard): (NodeId, u16),
    mut pieces: Vec<Vec<u8>>,
    kind: u8,
) {
    pieces.push(vec![kind]);
    match pieces.iter().map(Vec::len).sum::<usize>() < base::limits::LINK_LONG_BYTES_MIN {
        true => replication.links.send(node, ShardId(shard), &pieces.concat()),
        false => replication.links.send_pieces(
            node,
            ShardId(shard),
            &pieces.into_iter().map(Bytes::from).collect::<Vec<_>>(),
        ),
    };
}
