//! Tests what a node's own clients see of its stop: no error, no write without its reply, and no
//! element that a blocked client takes without receiving it.

use base::limits::{DRAIN_AT_BOUNDARY_NS, DRAIN_CLOSING_NS_MAX};
use faults::Fault;

use super::bounds::{MS, leader, others};
use super::exactly_once::flat;
use super::plan::Plan;
use super::scripted::{check_scene, quiet_plan};
use super::world::World;
use crate::sim::client::Reply;
use crate::sim::node::QueuedInput;

/// The key of each load, the commands of one batch, and the replies that it awaits before the next.
const LOADS: [(&str, &str, usize); 4] = [
    ("single", "INCR single", 1),
    ("pipeline", "INCR pipeline; INCR pipeline; INCR pipeline", 3),
    ("exec", "WATCH other; MULTI; INCR exec; EXEC", 4),
    // This client never waits for its replies, so it always has commands in flight.
    ("stream", "INCR stream", 0),
];

struct Load {
    client: usize,
    reply_count: usize,
    sent_count: usize,
    /// The counter in the last reply.
    counter: i64,
}

impl Load {
    /// Reads the replies, and sends the next batch if it is due.
    fn advance(&mut self, world: &mut World, batch: &str, awaited: usize) -> Result<(), String> {
        while let Some(reply) = world.take_reply(self.client)? {
            self.reply_count += 1;
            match reply {
                Reply::Error(text) => return Err(format!("{batch} is answered {text}")),
                other => {
                    let number = flat(&other).trim_matches(['[', ']']).parse();
                    self.counter = number.unwrap_or(self.counter);
                }
            }
        }
        if self.reply_count >= self.sent_count && world.clients[self.client].wire.is_some() {
            self.sent_count += awaited;
            world.send_commands(self.client, batch)?;
        }
        Ok(())
    }
}

/// Even seeds stop the leader, and odd ones a follower. An element arrives at about the time at
/// which the blocked client's wait is cancelled.
fn stop_under_own_clients(seed: u64) -> Result<(), String> {
    let cores = 1 + (seed / 2 % 2) as u16;
    let plan = Plan { shards: 3, cores, election_timeout_ms: 1_000, ..quiet_plan(seed) };
    let mut world = World::with_leader(plan)?;
    let followers = others(leader(&world));
    let stopping = if seed.is_multiple_of(2) { leader(&world) } else { followers[0] };
    let (blocked, observer) = (world.open_client(stopping), world.open_client(followers[1]));
    world.send_commands(blocked, "BLPOP jobs 0")?;
    let mut loads = LOADS.map(|_| Load {
        client: world.open_client(stopping),
        reply_count: 0,
        sent_count: 0,
        counter: 0,
    });
    let (stop_ns, stops) = (world.now_ns + 200 * MS, world.outcome.stops);
    let mut stop_at_ns = Some(stop_ns);
    let mut push_at_ns = Some(stop_ns + DRAIN_AT_BOUNDARY_NS - 100 * MS + seed * 20 * MS);
    while world.outcome.stops == stops || push_at_ns.is_some() {
        if stop_at_ns.take_if(|at_ns| *at_ns <= world.now_ns).is_some() {
            world.add_to_all(stopping, || QueuedInput::Shutdown);
        }
        if push_at_ns.take_if(|at_ns| *at_ns <= world.now_ns).is_some() {
            world.send_commands(observer, "RPUSH jobs job")?;
        }
        for (load, (_, batch, awaited)) in loads.iter_mut().zip(LOADS) {
            load.advance(&mut world, batch, awaited)?;
        }
        if world.now_ns > stop_ns + DRAIN_CLOSING_NS_MAX - 500 * MS {
            return Err("the drain runs into its deadline".into());
        }
        world.pass_time(2 * MS)?;
    }
    world.next_reply(observer)?;
    world.pass_time(500 * MS)?;
    for (load, (key, batch, awaited)) in loads.iter_mut().zip(LOADS) {
        load.advance(&mut world, batch, awaited)?;
        let stored = flat(&world.run_command(observer, &format!("GET {key}"))?);
        if stored != load.counter.to_string() {
            return Err(format!("{key} is {stored}, and the last reply was {}", load.counter));
        }
        if awaited > 0 && load.reply_count % awaited != 0 {
            return Err(format!("{batch} is answered in part"));
        }
    }
    let received = world.take_reply(blocked)?.map(|reply| flat(&reply));
    match (received.as_deref(), world.run_command(observer, "LLEN jobs")?) {
        (Some("[jobs job]"), Reply::Integer(0)) | (None, Reply::Integer(1)) => Ok(()),
        other => Err(format!("the blocked client and the list have {other:?}")),
    }
}

#[test]
fn node_that_stops_answers_every_command_that_runs() {
    check_scene(16, stop_under_own_clients, Fault::DrainClosesBusyClient, "the last reply was");
}
