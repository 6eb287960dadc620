//! The result that a core gets for a disk operation or a job of a worker thread.

use std::net::SocketAddr;

use base::machine::founding::Prepared;
use base::machine::io::OsError;
use replication::link::proof::Key;
use server_core::completion::LogDone;
use storage::checkpoints::CheckpointDirectory;

use crate::features::Selection;
use crate::sim::disk::{Disk, InFlight};
use crate::sim::hosts::Hosts;
use crate::sim::recovery::rebuild;

pub(super) fn to_completion(
    disk: &mut Disk,
    hosts: &Hosts,
    features: Selection,
    ended: InFlight,
    result: Result<(), OsError>,
) -> LogDone {
    match ended {
        InFlight::Archive(mut step) => {
            step.run(hosts.store(), disk);
            LogDone::Archived(step)
        }
        InFlight::Standby(step) => {
            let mut step = step.into_inner().expect("nobody locks it");
            step.output = step.follower.step(Ok(&*hosts.source), &step.input);
            LogDone::StandbyStepDone(step)
        }
        InFlight::Large(work) => {
            let mut work = work.into_inner().expect("nobody locks it");
            work.run();
            LogDone::RanLarge(work)
        }
        InFlight::Values(work) => {
            let mut work = work.into_inner().expect("nobody locks it");
            crate::tiering::run(&mut work, features, disk, hosts, result.is_err());
            LogDone::Values(work)
        }
        InFlight::LookUp(request) => hosts.look_up(&request),
        InFlight::PrepareGrowth(preparation) => {
            let ip = preparation.order.advertise.and_then(|ip| ip.parse().ok());
            let address =
                ip.zip(preparation.listen).map(|(ip, (_, port))| SocketAddr::new(ip, port));
            LogDone::GrowthPrepared(Box::new(Ok(Prepared { key: Key([7; 32]), address })))
        }
        InFlight::Write { id, buffer, .. } => LogDone::Written { id, buffer, result },
        InFlight::Prepare { number, .. } => LogDone::SegmentReady { number, result },
        InFlight::Remove { number } => LogDone::SegmentRemoved { number, result },
        InFlight::Checkpoint(_) => LogDone::Checkpoint { result },
        InFlight::ReadPiece(request) => {
            let piece = result.map_err(|error| format!("{error:?}"));
            let piece = piece.and_then(|()| disk.files.piece(&request));
            LogDone::Piece { order: request, piece }
        }
        InFlight::Verify(request) => {
            let result = result.map_err(|error| format!("{error:?}"));
            let file = result.and_then(|()| disk.files.open(&request.file_name()));
            let result = file.and_then(|file| request.verify(file).map_err(|e| e.to_string()));
            LogDone::Verified { order: request, result }
        }
        InFlight::ReadLog(request) => {
            let bytes = result.map_err(|error| format!("{error:?}"));
            let bytes = bytes.and_then(|()| disk.log_piece(&request));
            LogDone::LogPiece { order: request, bytes }
        }
        InFlight::Rebuild(request) => {
            let result = result.map_err(|error| format!("{error:?}"));
            let result = result.and_then(|()| rebuild(disk, &request));
            let through = request.through;
            LogDone::Rebuilt { shard: request.shard.0, through, result }
        }
    }
}
