//! Minimizes a failing list of steps: drops ever smaller chunks, starting with halves, then single
//! commands within steps.

use anyhow::Result;

use super::run::{Counts, Difference, run};
use super::servers::Servers;
use super::step::{Step, name};

/// Maximum runs spent on one failure.
const RUNS_MAX: usize = 600;
/// Attempts to reproduce a difference.
const REPEATS_MAX: usize = 8;

pub(crate) fn shrink(
    servers: &mut Servers,
    steps: &[Step],
    resp3: bool,
    difference: Difference,
) -> Result<(Vec<Step>, Difference)> {
    let end = (difference.step + 1).min(steps.len());
    let mut best = (steps[..end].to_vec(), difference);
    if !reproduces(servers, &mut best, resp3)? {
        return Ok(best);
    }
    let mut runs = 0;
    let mut chunk = (best.0.len() / 2).max(1);
    loop {
        let before = best.0.len();
        let mut at = 0;
        while at < best.0.len() && runs < RUNS_MAX {
            let mut candidate = best.0.clone();
            candidate.drain(at..(at + chunk).min(best.0.len()));
            runs += 1;
            match run(servers, &candidate, resp3, &mut Counts::default())? {
                Some(found) => {
                    candidate.truncate(found.step + 1);
                    best = (candidate, found);
                }
                None => at += chunk,
            }
        }
        if chunk == 1 && (best.0.len() == before || runs >= RUNS_MAX) {
            break;
        }
        chunk = (chunk / 2).max(1);
    }
    drop_commands(servers, &mut best, resp3)?;
    Ok(best)
}

/// Whether the difference reproduces; one that depends on timing may not.
fn reproduces(
    servers: &mut Servers,
    best: &mut (Vec<Step>, Difference),
    resp3: bool,
) -> Result<bool> {
    for _ in 0..REPEATS_MAX {
        if let Some(found) = run(servers, &best.0, resp3, &mut Counts::default())? {
            best.0.truncate(found.step + 1);
            best.1 = found;
            return Ok(true);
        }
    }
    best.1.happens_again = false;
    Ok(false)
}

/// Drops commands inside transactions, but not their delimiters.
fn drop_commands(
    servers: &mut Servers,
    best: &mut (Vec<Step>, Difference),
    resp3: bool,
) -> Result<()> {
    let mut step = 0;
    while step < best.0.len() {
        // Other steps stay intact: a random command needs its preceding query.
        if !best.0[step].commands.iter().any(|args| name(args) == "multi") {
            step += 1;
            continue;
        }
        let mut at = 0;
        while best.0.get(step).is_some_and(|step| at < step.commands.len()) {
            let commands = &best.0[step].commands;
            let is_delimiter = matches!(name(&commands[at]).as_str(), "multi" | "exec" | "discard");
            let mut candidate = best.0.clone();
            candidate[step].commands.remove(at);
            if !is_delimiter
                && commands.len() > 1
                && let Some(found) = run(servers, &candidate, resp3, &mut Counts::default())?
            {
                candidate.truncate(found.step + 1);
                *best = (candidate, found);
            } else {
                at += 1;
            }
        }
        step += 1;
    }
    Ok(())
}
