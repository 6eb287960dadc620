//! Answers a backfill request from this node's logs. It never writes a log object.

use std::collections::BTreeMap;

use faults::Fault;

use super::{PREFIX, Peers, REQUEST, Request, marker_name, part_name};
use crate::Result;
use crate::catalogue::Catalogue;
use crate::decided::Entries;
use crate::earlier::EarlierStarts;
use crate::node::{NodeFiles, Owner, StepInput};
use crate::object::{self, Kind, Record};
use crate::store::ObjectStore;
use crate::tail::Tail;

#[derive(Default)]
pub(crate) struct Donor {
    /// The store is to be checked for requests.
    pub is_due: bool,
    scan: Option<Scan>,
}

/// One pass over the logs, as they were when it began.
struct Scan {
    folder: String,
    /// Its ranges shrink as entries are found.
    request: Request,
    input: StepInput,
    starts: EarlierStarts,
    tails: Vec<Tail>,
    entries: Vec<Entries>,
    /// By shard: the first index and the body of its next part.
    parts: BTreeMap<u16, (u64, Vec<u8>)>,
    unsent_bytes: usize,
}

impl Donor {
    /// Uploads about one object's worth of entries. Returns whether more work is ready.
    pub(crate) fn step(
        &mut self,
        store: &dyn ObjectStore,
        files: &mut dyn NodeFiles,
        (stored, input): (&Catalogue, &StepInput),
        peers: &mut Peers,
        incarnation: u64,
    ) -> Result<bool> {
        if self.is_due && self.scan.is_none() {
            let cores = std::mem::take(&mut peers.logs);
            match next_request(store, stored, peers.local_node)? {
                None => self.is_due = false,
                Some(_) if cores.is_empty() => peers.wants_logs = true,
                Some(request) => {
                    let input = StepInput { cores, ..input.clone() };
                    let input = input.before_split(stored).unwrap_or(input);
                    self.scan = Some(Scan::new(files, request, input, incarnation)?);
                }
            }
        }
        // After a failed read, the next scan begins with newer positions of the logs.
        let Some(mut scan) = self.scan.take() else { return Ok(false) };
        let has_more = scan.read(files)?;
        let scan = self.scan.insert(scan);
        scan.upload(store)?;
        if !has_more {
            self.is_due = !scan.awaits_decision();
            if self.is_due {
                store.create(&marker_name(&scan.folder, peers.local_node), b"")?;
            }
            self.scan = None;
        }
        Ok(self.is_due)
    }

    /// A node that joined after a split has no entries of the old shards. While the archive still
    /// has those shards, this tells the leaders not to wait for it.
    pub(crate) fn decline_before_split(
        store: &dyn ObjectStore,
        input: &StepInput,
        node: u64,
    ) -> Result<()> {
        let Some(stored) = Catalogue::fetch(store)? else { return Ok(()) };
        let shard_count = stored.shards.len();
        stored.check_owner(&Owner { shard_count, ..input.owner() })?;
        if shard_count < input.shard_count && stored.continued_by(input).is_err() {
            let names = store.list(PREFIX, "", usize::MAX)?;
            for folder in names.iter().filter_map(|name| name.strip_suffix(REQUEST)) {
                let marker = marker_name(folder, node);
                if names.binary_search(&marker).is_err() {
                    store.create(&marker, b"")?;
                }
            }
        }
        Ok(())
    }
}

/// The newest request that this node has yet to answer, and its folder.
fn next_request(
    store: &dyn ObjectStore,
    stored: &Catalogue,
    node: u64,
) -> Result<Option<(String, Request)>> {
    let names = store.list(PREFIX, "", usize::MAX)?;
    for name in names.iter().rev() {
        let Some(folder) = name.strip_suffix(REQUEST) else { continue };
        let marker = marker_name(folder, node);
        if names.binary_search(&marker).is_ok() {
            continue;
        }
        let mut request: Request = object::fetch_head(store, name)?;
        request.wanted.retain(|shard, wanted| {
            let Some(archived) = stored.shards.get(usize::from(*shard)) else { return false };
            *wanted = (archived.index + 1).max(*wanted.start())..=*wanted.end();
            wanted.start() <= wanted.end()
        });
        if !request.wanted.is_empty() {
            return Ok(Some((folder.into(), request)));
        }
        store.create(&marker, b"")?;
    }
    Ok(None)
}

impl Scan {
    fn new(
        files: &mut dyn NodeFiles,
        (folder, request): (String, Request),
        input: StepInput,
        incarnation: u64,
    ) -> Result<Scan> {
        Ok(Scan {
            folder,
            request,
            // The current start is read like the earlier ones.
            starts: EarlierStarts::new(files, &input, incarnation + 1)?,
            tails: input.cores.iter().map(|view| Tail::new(view, &input.keyring)).collect(),
            entries: (0..input.shard_count).map(|_| Entries::default()).collect(),
            parts: BTreeMap::new(),
            unsent_bytes: 0,
            input,
        })
    }

    /// Returns false at the end of the logs.
    fn read(&mut self, files: &mut dyn NodeFiles) -> Result<bool> {
        for (tail, view) in self.tails.iter_mut().zip(&self.input.cores) {
            tail.refresh(files, view)?;
        }
        while let Some(log) = self.starts.next_log(std::iter::empty()) {
            if self.unsent_bytes >= self.input.policy.object_bytes {
                return Ok(true);
            }
            let log = (log, &mut self.tails[..]);
            let shard = self.starts.read_record(files, &self.input, log, &mut self.entries)?;
            if let Some(shard) = shard {
                self.collect(shard);
            }
        }
        for (shard, index) in Vec::from_iter(self.final_points()) {
            self.entries[usize::from(shard)].decide(index);
            self.collect(shard.into());
        }
        Ok(false)
    }

    /// The decided index of each shard whose log has been read to its end. Elsewhere, an unread
    /// record may have replaced entries.
    fn final_points(&self) -> impl Iterator<Item = (u16, u64)> {
        let logs = self.tails.iter().zip(&self.input.cores);
        let complete = logs.filter(|(tail, view)| tail.lsn() >= view.appended);
        complete.flat_map(|(_, view)| view.points.iter().copied())
    }

    /// Adds the decided entries that continue the shard's part, and drops the others.
    fn collect(&mut self, shard: usize) {
        let decided = self.entries[shard].decided.drain(..);
        let shard = shard as u16;
        let Some(wanted) = self.request.wanted.get_mut(&shard) else { return };
        for (index, effects) in decided {
            if index == *wanted.start() && index <= *wanted.end() {
                *wanted = index + 1..=*wanted.end();
                let (_, body) = self.parts.entry(shard).or_insert((index, Vec::new()));
                let before = body.len();
                Record { kind: Kind::Entry, shard, index, bytes: &effects }.put(body);
                self.unsent_bytes += body.len() - before;
            }
        }
    }

    fn upload(&mut self, store: &dyn ObjectStore) -> Result<()> {
        while let Some((shard, (first, body))) = self.parts.first_key_value() {
            let last = self.request.wanted[shard].start() - 1;
            let name = part_name(&self.folder, *shard, *first, last);
            store.create(&name, &object::seal(&name, &(), body))?;
            self.unsent_bytes -= body.len();
            self.parts.pop_first();
        }
        Ok(())
    }

    /// Whether this node has the next missing entry, and may yet learn that it is decided. A
    /// replica that has jumped past the entry, to a checkpoint or a vacancy, never learns that.
    fn awaits_decision(&self) -> bool {
        let Request { shard, wanted } = &self.request;
        let Some(&index) = wanted.get(shard).filter(|it| !it.is_empty()).map(|it| it.start())
        else {
            return false;
        };
        let has_jumped = self.final_points().any(|(id, decided)| id == *shard && decided >= index)
            && !Fault::JumpedDonorPostpones.is_injected();
        let entries = self.entries.get(usize::from(*shard));
        !has_jumped && entries.is_some_and(|it| it.is_undecided(index))
    }
}

#[cfg(test)]
mod tests {
    use replication::ids::Lsn;
    use replication::log::LogIdentity;
    use replication::log::record::RecordKind;

    use super::*;
    use crate::archiver::Archiver;
    use crate::catalogue::{Head, Position, log_name};
    use crate::decided::tests::record_header;
    use crate::node::{CoreView, OpenCheckpoint};
    use crate::store::MemoryStore;

    struct NoFiles;

    impl NodeFiles for NoFiles {
        fn segments(&mut self, _core: u16) -> Result<Vec<(u64, u64)>> {
            Ok(Vec::new())
        }

        fn read_log(&mut self, _core: u16, _segment: u64, _at: u64, _: &mut [u8]) -> Result<()> {
            Err("the node has no log".into())
        }

        fn open_checkpoint(
            &mut self,
            _shard: replication::ids::ShardId,
            _least: replication::ids::Index,
        ) -> Result<Option<(replication::ids::Index, OpenCheckpoint)>> {
            Ok(None)
        }
    }

    /// Whether a follower with four shards declines a request in an archive of two shards.
    fn declines(cluster: u128) -> bool {
        let store = MemoryStore::default();
        let shards = vec![Position::default(); 2];
        let catalogue = Catalogue { cluster: format!("{:032x}", 1), shards, ..Default::default() };
        let head = object::seal(&log_name(0), &Head { cuts: Vec::new(), catalogue }, b"");
        store.create(&log_name(0), &head).unwrap();
        let folder = format!("{PREFIX}0/");
        store.create(&format!("{folder}{REQUEST}"), b"").unwrap();
        let input = StepInput { cluster, shard_count: 4, ..crate::draft::tests::input() };
        let mut archiver = Archiver::default();
        archiver.peers.local_node = 7;
        assert!(archiver.step(&store, &mut NoFiles, &input).is_err());
        store.get(&marker_name(&folder, 7), None).unwrap().is_some()
    }

    #[test]
    fn node_that_joined_after_a_split_declines_a_request_of_its_own_cluster() {
        assert!(declines(1));
        assert!(!declines(2));
    }

    /// Whether a donor postpones its answer, if its log ends with the wanted entry 5.
    fn postpones_answer(decided_index: u64) -> bool {
        let log = LogIdentity { cluster: 1, node: 2, core: 0 };
        let points = vec![(0, decided_index)];
        let view = CoreView { log, segment: 1, durable: Lsn(0), appended: Lsn(0), points };
        let input = StepInput { cores: vec![view], shard_count: 4, ..crate::draft::tests::input() };
        let request = Request { shard: 0, wanted: [(0, 5..=9)].into() };
        let mut scan = Scan::new(&mut NoFiles, (String::new(), request), input, 0).unwrap();
        let header = record_header(RecordKind::Entry, 1, 1, 5);
        scan.entries[0].add_record(&header, b"", 0).unwrap();
        assert!(!scan.read(&mut NoFiles).unwrap());
        assert_eq!(scan.parts.len(), usize::from(decided_index == 5));
        scan.awaits_decision()
    }

    #[test]
    fn replica_that_has_jumped_past_an_undecided_entry_answers_at_once() {
        assert_eq!([4, 5, 8].map(postpones_answer), [true, false, false]);
    }
}
