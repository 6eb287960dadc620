//! With per-shard leaders, a core sends a search to the shard's leader. Messages may be lost, so it
//! polls until it has an answer, or the shard has another leader. A node refuses a poll for a query
//! that it does not run, and only then is the request repeated. A refusal cannot overtake a result
//! on its link, so a result in transit is not computed again.
//!
//! ```text
//! message := id:u64  cells  kind:u8
//! request := index id:text  timeout in ms:number  statistics:number…  the command's args:text…
//!          | null (a poll)  |  nothing (a cancellation)
//! result  := counts:number…  rows:text…  |  null  error:text
//! ```

use std::sync::Arc;

use bytes::Bytes;
use engine::args::OwnedArgs;
use engine::command::search::command_of;
use engine::command::table::find_command;
use replication::group::NodeId;
use replication::ids::ShardId;
use search::rows::{Cell, Cells, Partial};

use super::state::{Call, QUERIES_MAX, Requester, TICK_NS, Task, too_many_queries_error};
use crate::context::Context;
use crate::core::Core;
use crate::mesh::kinds::{SEARCH_REQUEST, SEARCH_RESULT};
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::routing::search::{Failure, Query, RETRY_ERROR, error_message};
use crate::replica::Replication;

/// The minimum and maximum of the backoff between polls.
const RETRY_NS: (u64, u64) = (50_000_000, 1_600_000_000);

/// Sends a task's query to `node`, or polls for its result with exponential backoff.
pub(super) fn ask(Core { context, replication, .. }: &mut Core, node: NodeId, task: &mut Task) {
    let (now_ns, query) = (context.now.mono_ns, &task.query);
    if task.remote_call.as_ref().is_some_and(|call| call.node != node) {
        cancel(replication, task);
        task.remote_call = None;
    }
    let call = task.remote_call.get_or_insert_with(|| Call {
        id: context.rng.next_u64(),
        node,
        sent_ns: 0,
        backoff_ns: 0,
        is_outstanding: false,
    });
    if now_ns < call.sent_ns + call.backoff_ns {
        return;
    }
    call.sent_ns = now_ns;
    call.backoff_ns = (2 * call.backoff_ns).clamp(RETRY_NS.0, RETRY_NS.1);
    let mut message = call.id.to_le_bytes().to_vec();
    if std::mem::replace(&mut call.is_outstanding, true) {
        Cell::Null.put(&mut message);
    } else {
        Cell::Text(&query.request.parser_id().to_le_bytes()).put(&mut message);
        Cell::Number((query.deadline_ns - now_ns).div_ceil(1_000_000) as f64).put(&mut message);
        query.statistics.iter().for_each(|it| Cell::Number(*it).put(&mut message));
        query.command.as_args().iter_from(0).for_each(|it| Cell::Text(it).put(&mut message));
    }
    send(replication, (node, task.shard), vec![message], SEARCH_REQUEST);
}

/// If the message is lost, the other node stops at the query's deadline.
pub(super) fn cancel(replication: &mut Replication, task: &Task) {
    if let Some(Call { id, node, .. }) = &task.remote_call {
        send(replication, (*node, task.shard), vec![id.to_le_bytes().into()], SEARCH_REQUEST);
    }
}

/// Sends a shard's result to the node that requested it.
pub(crate) fn send_result(
    core: &mut Core,
    (node, shard): (NodeId, u16),
    id: u64,
    result: Result<Partial, Failure>,
) {
    let error = match result {
        Ok(Partial { counts, chunks }) => {
            let mut pieces = vec![id.to_le_bytes().to_vec()];
            for it in counts {
                Cell::Number(it).put(&mut pieces[0]);
            }
            pieces.extend(chunks);
            return send(&mut core.replication, (node, shard), pieces, SEARCH_RESULT);
        }
        Err(Failure::Error(text)) => text,
        Err(Failure::Retry) => RETRY_ERROR.into(),
    };
    core.replication.links.send(node, ShardId(shard), &error_message(id.to_le_bytes(), &error));
}

pub(super) fn receive(core: &mut Core) {
    for (node, shard, kind, body) in core.replication.spread.take_searches() {
        let Some((id, rest)) = body.split_first_chunk() else { continue };
        match (kind, u64::from_le_bytes(*id)) {
            (SEARCH_REQUEST, id) => on_request(core, (node, shard), id, Cells(rest)),
            (_, id) => on_result(core, id, body),
        }
    }
}

fn on_request(core: &mut Core, (node, shard): (NodeId, u16), id: u64, cells: Cells<'_>) {
    let (tasks, from) = (&mut core.searches.tasks, Requester::Node(node));
    let is_same_task = |it: &Task| (it.requester, it.id) == (from, id);
    if cells.0.is_empty() {
        return tasks.retain(|it| !is_same_task(it));
    } else if tasks.iter().any(is_same_task) {
        return;
    }
    // Local clients fill at most about half of this limit, which leaves room for peers.
    let is_full = tasks.len() >= 2 * QUERIES_MAX * core.context.shard_count();
    match decode_query(&core.context, cells) {
        None => send_result(core, (node, shard), id, Err(Failure::Retry)),
        Some(_) if is_full => {
            send_result(core, (node, shard), id, Err(too_many_queries_error().into()))
        }
        Some(query) => tasks.push_back(Task::new(from, id, shard, query.into(), Arc::default())),
    }
}

fn on_result(core: &mut Core, id: u64, mut body: Vec<u8>) {
    let tasks = &mut core.searches.tasks;
    let mut calls = tasks
        .iter_mut()
        .enumerate()
        .filter_map(|(index, it)| Some((index, it.remote_call.as_mut()?)));
    let Some((index, call)) = calls.find(|it| it.1.id == id) else { return };
    let (counts, mut rest) = split_numbers(Cells(&body[size_of_val(&id)..]));
    let rows_offset = body.len() - rest.0.len();
    let result = match (rest.next(), rest.next()) {
        (Some(Cell::Null), Some(error)) if error.text() == RETRY_ERROR.as_bytes() => {
            call.is_outstanding = false;
            call.backoff_ns = TICK_NS;
            return;
        }
        (Some(Cell::Null), Some(error)) => Err(String::from_utf8_lossy(error.text()).into()),
        _ => {
            body.drain(..rows_offset);
            Ok(Partial { counts, chunks: vec![body] })
        }
    };
    if let Some(task) = tasks.remove(index) {
        Task { remote_call: None, ..task }.send_result(core, result);
    }
}

/// Decodes a request. `None` if it is malformed, a poll, or for a different index definition.
fn decode_query(context: &Context, mut cells: Cells<'_>) -> Option<Query> {
    let (index, timeout_ms) = (cells.next()?.text(), cells.next()?.number()? as u32);
    let (statistics, arg_cells) = split_numbers(cells);
    let command = Some(OwnedArgs::from_words(arg_cells.map(Cell::text)))
        .filter(|it| it.as_args().len() >= 2)?;
    let args = command.as_args();
    let kind = command_of(find_command(args).ok().filter(|spec| spec.arity_fits(args.len()))?)?;
    // A label query has its database in place of an index id.
    let has_db = kind == search::request::Command::Labels;
    let db = if has_db { u16::from_le_bytes(*index.first_chunk()?) } else { 0 };
    let request = context.settings.search_request(kind, db, args).ok()?;

    (request.parser_id().to_le_bytes() == index).then(|| Query {
        request: Arc::new(request.with_memory_check(context.settings.can_spare)),
        command: Arc::new(command),
        statistics,
        epoch: LeaderEpoch::SPREAD,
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
