//! With spread leaders, a subscriber gets each message or is disconnected.

use faults::Fault;

use super::bounds::MS;
use super::plan::Plan;
use super::regressions::spread;
use super::scripted::{check_scene, quiet_plan};
use super::world::World;

#[test]
fn subscriber_is_disconnected_if_a_link_breaks_with_its_message() {
    let scene = |seed| {
        let plan = Plan { shards: 3, redirects: true, ..quiet_plan(seed) };
        let mut world = World::with_leader(plan)?;
        spread(&mut world)?;
        let [publisher, subscriber] = [0, 1].map(|machine| world.open_client(machine));
        world.run_command(subscriber, "SUBSCRIBE news")?;
        world.wires.cut = [(0, 1)].into_iter().collect();
        world.run_command(publisher, "PUBLISH news lost")?;
        world.pass_time(10 * MS)?;
        for wire in world.wires.cut_ones() {
            world.break_wire(wire);
        }
        world.mend()?;
        world.pass_time(6_000 * MS)?;
        if world.clients[subscriber].wire.is_some() && world.take_reply(subscriber)?.is_none() {
            return Err("the loss went unnoticed".into());
        }

        let subscriber = world.open_client(1);
        world.run_command(subscriber, "SUBSCRIBE news")?;
        world.run_command(publisher, "PUBLISH news delivered")?;
        world.next_reply(subscriber).map(drop)
    };
    check_scene(8, scene, Fault::BrokenLinkHidesMessages, "went unnoticed");
}
