//! The archive writer. A step writes at most one log object and one part of a base (snapshot).
//!
//! Only final entries are archived, so a deposed leader that keeps writing is harmless. A writer
//! that finds the next name taken fetches the newest catalogue and continues from there.
//!
//! The catalogue, in each log object's header, lists the bases and the restorable ranges. The draft
//! is the next log object. A sweep deletes expired objects.

use faults::Fault;

use crate::backfill::{Donor, Peers};
pub use crate::base::Need;
use crate::catalogue::{Catalogue, log_name};
use crate::draft::Draft;
pub use crate::draft::OTHER_HISTORY;
use crate::inspection::Inspection;
use crate::node::{NodeFiles, StepInput};
use crate::online_split::SplitPositions;
use crate::spread::{Spread, WaitingCuts};
use crate::store::ObjectStore;
use crate::{Result, expiry, object};

/// An empty object that tests conditional writes.
pub const PROBE: &str = "probe";

/// An object's first bytes, through the checksum of its head.
const FINGERPRINT_BYTES: usize = 20;

#[derive(Default)]
pub struct Archiver {
    /// The newest catalogue that is known to be in the store.
    pub stored: Option<Catalogue>,
    pub written: Written,
    /// The operator has asked for a whole base.
    pub wants_base: bool,
    /// With spread leaders, the restore points that are not yet archived.
    pub cuts: WaitingCuts,
    /// With spread leaders: there has been no cut for too long, and none since this time.
    pub cuts_overdue_at_ms: Option<i64>,
    pub inspection: Inspection,
    /// A standby has taken over. Archiving continues, so that later writes can still be read.
    pub is_sealed: bool,
    /// The number of the node's current start. With 0, each shard is read only from its own log.
    pub incarnation: u64,
    /// Overrides a larger object size of the policy or the store.
    pub object_bytes_max: Option<usize>,
    pub peers: Peers,
    donor: Donor,
    /// `stored` was fetched since the last leadership change.
    pub(crate) is_current: bool,
    pub(crate) draft: Option<Draft>,
    /// State used only with spread leaders (a leader per shard).
    pub(crate) spread: Spread,
    /// The encoded draft. A retry sends the same bytes.
    unsent: Option<Vec<u8>>,
    /// Name and first bytes of the last object written.
    last_written: Option<(String, Vec<u8>)>,
    /// All objects that `stored` no longer needs have been deleted.
    pub(crate) is_swept: bool,
    sweep: expiry::Sweep,
    has_sweep_failed: bool,
    /// The last log object whose name was found taken.
    last_conflict: Option<u64>,
    pub(crate) split_positions: SplitPositions,
}

/// Totals over the log objects that this process wrote.
#[derive(Clone, Copy, Debug, Default)]
pub struct Written {
    pub objects: u64,
    pub entry_bytes: u64,
    pub stored_bytes: u64,
}

impl Written {
    pub(crate) fn record(&mut self, body: &[u8], object: &[u8]) {
        self.objects += 1;
        self.entry_bytes += body.len() as u64;
        self.stored_bytes += object.len() as u64;
    }
}

impl Archiver {
    /// Call after a leadership change.
    pub fn reset(&mut self) {
        *self = Archiver {
            stored: self.stored.take(),
            written: self.written,
            last_conflict: self.last_conflict,
            is_sealed: self.is_sealed,
            incarnation: self.incarnation,
            object_bytes_max: self.object_bytes_max,
            peers: std::mem::take(&mut self.peers),
            donor: std::mem::take(&mut self.donor),
            wants_base: self.wants_base,
            inspection: self.inspection.restarted(),
            cuts: std::mem::take(&mut self.cuts),
            split_positions: std::mem::take(&mut self.split_positions),
            ..Archiver::default()
        };
    }

    /// Returns what the base upload needs next, and whether more work is ready.
    pub fn step(
        &mut self,
        store: &dyn ObjectStore,
        files: &mut dyn NodeFiles,
        input: &StepInput,
    ) -> Result<(Need, bool)> {
        // A follower's steps are as rare as a leader's inspections.
        self.donor.is_due |=
            input.cores.is_empty() || input.share.is_some() && self.inspection.is_due;
        let current = self.stored.as_ref().filter(|_| self.is_current);
        let result = match current.and_then(|it| input.before_split(it)) {
            Some(old) => self.step_to_split(store, files, &old),
            None => self.step_current_shards(store, files, input),
        };
        if result.is_err() && self.stored.is_none() && input.is_confirmed {
            // The step's own error is the one to report, and the next step tries again.
            let _ = Donor::decline_before_split(store, input, self.peers.local_node);
        }
        let (need, mut has_more) = result?;
        // A cluster with another history must not supply entries.
        if let Some(stored) = self.stored.as_ref().filter(|_| input.is_confirmed) {
            let peers = &mut self.peers;
            has_more |= self.donor.step(store, files, (stored, input), peers, self.incarnation)?;
        }
        Ok((need, has_more))
    }

    pub(crate) fn step_current_shards(
        &mut self,
        store: &dyn ObjectStore,
        files: &mut dyn NodeFiles,
        input: &StepInput,
    ) -> Result<(Need, bool)> {
        match input.share {
            Some(share) => self.step_multi_leader(store, files, input, share),
            None => self.step_single_leader(store, files, input),
        }
    }

    fn step_single_leader(
        &mut self,
        store: &dyn ObjectStore,
        files: &mut dyn NodeFiles,
        input: &StepInput,
    ) -> Result<(Need, bool)> {
        self.cuts = WaitingCuts::default();
        if input.cores.is_empty() || !self.is_current || self.is_store_replaced(store)? {
            self.fetch(store, input)?;
            // A follower may maintain the store once its leader has compared its log with the
            // archive. A standalone node must first do that comparison itself.
            if input.cores.is_empty() && input.is_confirmed && self.stored.is_some() {
                store.maintain(true)?;
            }
            return Ok((Need::Nothing, self.is_current));
        }
        let is_at_split = self.stored.as_ref().is_some_and(Catalogue::is_at_split);
        let draft = self
            .draft
            .get_or_insert_with(|| self.split_positions.new_draft(self.stored.as_ref(), input));
        let number = draft.head.catalogue.object;
        let name = log_name(number);
        let mut has_more = self.unsent.is_some();
        if !has_more {
            if self.inspection.record_findings(&mut draft.head.catalogue) {
                draft.is_catalogue_dirty = true;
                self.wants_base |= !draft.head.catalogue.is_whole();
            }
            // After a split the base goes first, so that it serves the very next cut.
            let awaits_base = is_at_split && input.ending_split().is_none();
            if !awaits_base || draft.bases.is_uploaded() {
                let peers = self.peers.to_ask(self.stored.as_ref(), input);
                draft.fill(store, files, input, self.incarnation, peers)?;
            }
            has_more = draft.is_full(input);
            draft.head.catalogue.window_ms = input.policy.window_ms;
            draft.is_catalogue_dirty |= draft.head.catalogue.expire(input.policy.window_ms) > 0;
            // Entries that were stored before that cut would keep a successor from repeating this.
            let awaits_cut = awaits_base && draft.head.cuts.is_empty() && !has_more;
            let is_due = draft.is_catalogue_dirty || !draft.body.is_empty() && !awaits_cut;
            self.unsent = is_due.then(|| draft.seal(&name, &draft.head));
        }
        if let Some(bytes) = &self.unsent {
            if !object::create(store, &name, bytes)? {
                self.on_name_conflict(store, number)?;
                self.reset();
                return Ok((Need::Nothing, true));
            }
            self.last_written = Some((name, bytes[..FINGERPRINT_BYTES].to_vec()));
            self.inspection.sizes.set(number, store.listed_size(bytes.len() as u64));
            self.written.record(&std::mem::take(&mut draft.body), bytes);
            let before = self.stored.replace(draft.head.catalogue.clone());
            self.is_swept &= before.is_some_and(|it| it.bases == draft.head.catalogue.bases);
            self.unsent = None;
            draft.is_catalogue_dirty = false;
            draft.head.cuts.clear();
            draft.head.catalogue.object += 1;
            store.maintain(false)?;
        }
        if input.ending_split().is_some() {
            return Ok((Need::Nothing, has_more));
        }
        if !is_at_split && std::mem::take(&mut self.wants_base) {
            draft.bases.begin_whole();
        }
        let need = draft.bases.step(store, files, &draft.head.catalogue, input)?;
        has_more |= need == Need::Step;
        if self.last_written.is_some() && !has_more && need == Need::Nothing {
            has_more = self.maintain(store, input)?;
        }
        Ok((need, has_more))
    }

    /// Fails if the listing hides a taken name, which the writer would try again without end.
    pub(crate) fn on_name_conflict(&mut self, store: &dyn ObjectStore, number: u64) -> Result<()> {
        if self.last_conflict.replace(number) == self.last_conflict
            && Catalogue::newest_number(store)? < self.last_conflict
        {
            let name = log_name(number);
            return Err(
                format!("the store has {name} but does not list it: check its listings").into()
            );
        }
        Ok(())
    }

    /// Inspects and sweeps. Returns whether the catalogue needs a change.
    pub(crate) fn maintain(&mut self, store: &dyn ObjectStore, input: &StepInput) -> Result<bool> {
        let Some(stored) = &self.stored else { return Ok(false) };
        store.maintain(self.inspection.is_due)?;
        let inspects = self.inspection.is_due && !Fault::ArchiveUninspected.is_injected();
        let needs_change = inspects && self.inspection.run(store, stored)?;
        // A step does one or the other, so that the next upload waits for few requests. A failed
        // sweep is repeated in each step, or the archive would be reported as healthy in between.
        if !self.is_swept && (!inspects || self.has_sweep_failed) {
            let swept = self.sweep.step(store, stored, input.unix_ms);
            self.has_sweep_failed = swept.is_err();
            self.is_swept = swept? == expiry::Swept::All;
        }
        Ok(needs_change)
    }

    pub(crate) fn set_stored(&mut self, newest: Catalogue) {
        self.is_swept &= self.stored.as_ref().is_some_and(|before| before.bases == newest.bases);
        self.stored = Some(newest);
    }

    /// Detects a replaced store, such as an emptied or remounted directory.
    fn is_store_replaced(&self, store: &dyn ObjectStore) -> Result<bool> {
        let Some((name, prefix)) = &self.last_written else { return Ok(false) };
        Ok(!store
            .get(name, Some(FINGERPRINT_BYTES as u64))?
            .is_some_and(|it| it.starts_with(prefix)))
    }

    pub(crate) fn fetch(&mut self, store: &dyn ObjectStore, input: &StepInput) -> Result<()> {
        self.reset();
        // Only a writer must find the newest object whatever lies between.
        let known = self.stored.as_ref().filter(|_| input.cores.is_empty()).map(|it| it.object);
        self.stored = check_access_near(store, input, known)?;
        self.is_current = !input.cores.is_empty();
        Ok(())
    }
}

/// Whether this node can read the archive, owns it, and can write to it. Returns its catalogue.
pub fn check_access(store: &dyn ObjectStore, input: &StepInput) -> Result<Option<Catalogue>> {
    check_access_near(store, input, None)
}

fn check_access_near(
    store: &dyn ObjectStore,
    input: &StepInput,
    known_object: Option<u64>,
) -> Result<Option<Catalogue>> {
    let fetch = |number| Catalogue::fetch_newest(store, number)?.continued_by(input);
    let newest = Catalogue::newest_number_near(store, known_object)?.map(fetch).transpose()?;
    // A follower probes too, so that it knows whether it could write as the leader.
    let probes = !input.cores.is_empty() || newest.is_some();
    if probes && store.create(PROBE, b"")? && store.create(PROBE, b"")? {
        return Err("the store ignores If-None-Match, so it cannot keep two writers apart".into());
    }
    Ok(newest)
}
