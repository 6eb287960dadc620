//! A power cut while a segment is recycled. The disk takes the runtime's own steps up to the cut.
//! A rename is durable only after a sync of the directory, and a write only after one of the file.

use std::sync::Arc;

use engine::rng::Rng;
use replication::log::BlockBuffer;
use runtime::file::prepare::Step;

use super::Segments;

/// Leaves segment `old` in a state that a power cut can cause on its way to becoming `new`.
pub(super) fn interrupt(
    log: &mut Segments,
    old: u64,
    new: u64,
    header: &BlockBuffer,
    rng: &mut Rng,
) {
    let next = |step: &Step| Some(step.next(true)).filter(|next| *next != Step::Done);
    let steps = Vec::from_iter(std::iter::successors(Some(Step::TakeOld), next));
    // The names that the file may have after the cut. A start removes a temporary file (`None`).
    let mut names = vec![Some(old)];
    // Whether the header may be the new one.
    let mut headers = vec![false];
    for step in &steps[..=rng.below(steps.len() as u64) as usize] {
        match step {
            Step::TakeOld => names.push(None),
            Step::Rename => names.push(Some(new)),
            Step::SyncTaken | Step::SyncDirectory => drop(names.drain(..names.len() - 1)),
            Step::Fill { .. } => headers.push(true),
            Step::Sync => drop(headers.drain(..headers.len() - 1)),
            Step::OpenTemporary | Step::Allocate | Step::Tell | Step::OpenFinal | Step::Done => {}
        }
    }
    let Some(mut bytes) = log.remove(&old) else { return };
    if headers[rng.below(headers.len() as u64) as usize] {
        Arc::make_mut(&mut bytes)[..header.len()].copy_from_slice(header.bytes());
    }
    log.extend(names[rng.below(names.len() as u64) as usize].map(|name| (name, bytes)));
}

#[cfg(test)]
mod tests {
    use base::config::Config;
    use faults::Fault;
    use harness::client::encode;

    use super::*;
    use crate::sim::client::Reply;
    use crate::sim::disk::{Damage, InFlight};
    use crate::sim::manual_node::{ManualDriver, TURNS_MAX, config};
    use crate::sim::quiet::InstantNode;

    const CUTS: u64 = 64;

    /// Writes until a segment is being recycled, and cuts the power there in many ways.
    fn cut_power_while_recycling() -> Result<(), String> {
        let config = Config { log_segment_bytes: 256 << 10, checkpoint_log_bytes: 1, ..config(1) };
        let mut driver = ManualDriver::start(config.clone(), 1);
        let is_recycling = |it: &InFlight| matches!(it, InFlight::Prepare { recycle: Some(_), .. });
        let found = (0..TURNS_MAX).find_map(|_| {
            for (core, operation) in std::mem::take(&mut driver.disk) {
                driver.node.finish_disk(core, operation);
            }
            driver.now_ns += 1_000_000;
            driver.send(0, encode(&["SET", "key", &"x".repeat(10_000)]));
            driver.turn(0);
            driver.node.disk.in_flight.extract_if(.., |_, it| is_recycling(it)).next()
        });
        let Some((id, InFlight::Prepare { number, header, size_bytes, recycle, .. })) = found
        else {
            panic!("no segment is recycled");
        };
        for cut in 0..CUTS {
            let mut disk = driver.node.disk.durable();
            let mut copy = BlockBuffer::with_capacity(header.len());
            copy.extend(header.bytes());
            let operation = InFlight::Prepare {
                number,
                header: copy,
                size_bytes,
                recycle,
                paced_until_bytes: 0,
            };
            disk.in_flight.insert(id, operation);
            disk.last_operation = cut;
            disk.cut_power(&mut Rng::new(cut), Some(Damage::Prefix));
            let replies = InstantNode::start(&config, disk)?.run(&["STRLEN key"])?;
            assert_eq!(replies, [Reply::Integer(10_000)]);
        }
        Ok(())
    }

    #[test]
    fn power_cut_at_any_step_of_recycling_needs_no_operator() {
        cut_power_while_recycling().unwrap();
        let found = Fault::RecycledNameUnsynced.plant_in(cut_power_while_recycling);
        assert!(found.as_ref().is_err_and(|it| it.contains("header is corrupt")), "{found:?}");
    }
}
