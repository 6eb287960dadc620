//! Wraps other families' commands in MULTI … EXEC, sometimes with WATCH. A transaction is one step,
//! so that shrinking never drops its end.

use super::{Family, family_step, values};
use crate::differential::random::Random;
use crate::differential::step::{Kind, Step, Words, name};
use crate::words;

pub(super) fn step(random: &mut Random, family: &Family, families: &[&Family]) -> Step {
    let mut commands = Vec::new();
    if random.percent(50) {
        let mut watch = words!["WATCH"];
        (0..random.between(1, 3)).for_each(|_| watch.push(values::key(family.letter, random)));
        commands.push(watch);
        if random.percent(60) {
            commands.extend(queueable_command(random, family, families));
        }
        if random.percent(10) {
            commands.push(words!["UNWATCH"]);
        }
    }
    commands.push(words!["MULTI"]);
    for _ in 0..random.between(0, 6) {
        commands.extend(queueable_command(random, family, families));
        if random.percent(2) {
            commands.push(words!["MULTI"]);
        }
        if random.percent(2) {
            commands.push(words!["WATCH", "s1"]);
        }
    }
    commands.push(if random.percent(85) { words!["EXEC"] } else { words!["DISCARD"] });
    Step { kind: Kind::Plain, commands }
}

/// A command with a deterministic effect, for use in a transaction.
fn queueable_command(random: &mut Random, family: &Family, families: &[&Family]) -> Option<Words> {
    let family = if random.percent(70) { family } else { *random.pick(families) };
    let step = family_step(random, family);
    let args = step.commands.last().cloned()?;
    let ends_transaction = matches!(name(&args).as_str(), "exec" | "discard" | "multi" | "reset");
    (step.kind == Kind::Plain && !ends_transaction).then_some(args)
}
