//! Tests a split that a crash, power failure or failed write interrupts after each step.

use std::io;
use std::path::{Path, PathBuf};

use base::directory::error::StartError;
use base::directory::identity::Identity;
use engine::hash::Hasher64;
use engine::settings::Settings;
use harness::encryption::identity_of;
use harness::files;
use harness::site::Site;
use storage::recovery::{Recovered, recover_directory};
use storage::split::disk::{Disk, RealDisk, Step};
use storage::split::summary::Summary;
use storage::split::{DRAFT, Split, resume};

use super::{answers, check_says, contents_of, fill};

const BEFORE: usize = 2;
const AFTER: usize = 4;

/// Records the steps on real files. Syncs are skipped, and `is_durable` models them.
#[derive(Default)]
struct Journal {
    disk: RealDisk,
    steps: Vec<Step>,
    /// The number of the step that finds the disk full.
    fails_at: Option<usize>,
}

impl Disk for Journal {
    fn run(&mut self, step: Step) -> io::Result<()> {
        self.steps.push(step.clone());
        match step {
            _ if self.fails_at == Some(self.steps.len() - 1) => {
                Err(io::ErrorKind::StorageFull.into())
            }
            Step::Sync(_) => Ok(()),
            step => self.disk.run(step),
        }
    }
}

/// The directory `data`, which can be set back to the state of a killed server.
struct Subject {
    site: Site,
    directory: PathBuf,
    answers: Vec<String>,
    summary: Summary,
}

impl Subject {
    fn new() -> Subject {
        let site = Site::new().unwrap();
        let server = site.start("old", &format!("--shards {BEFORE}")).unwrap();
        fill(&server);
        let (answers, directory) = (answers(&server), site.path("data"));
        server.kill().unwrap();
        let summary = Summary::of(&load(&site.path("old")).unwrap().1.shards);
        files::copy(&site.path("old"), &directory).unwrap();
        Subject { site, directory, answers, summary }
    }

    fn set_back(&self) {
        std::fs::remove_dir_all(&self.directory).unwrap();
        files::copy(&self.site.path("old"), &self.directory).unwrap();
    }

    fn split(&self, disk: &mut Journal) -> Result<(), StartError> {
        let ((identity, old), settings) = (load(&self.directory)?, &Settings::default());
        let split =
            Split { directory: &self.directory, identity: &identity, settings, shard_count: AFTER };
        split.run(disk, old, || {}).map(drop)
    }

    fn steps(&self) -> Vec<Step> {
        let mut journal = Journal::default();
        self.split(&mut journal).unwrap();
        journal.steps
    }

    /// Replays steps on the old directory, skipping those that depend on a lost step.
    fn replay<'s>(&self, steps: impl Iterator<Item = &'s Step>) {
        self.set_back();
        let mut disk = Journal::default();
        steps.for_each(|step| _ = disk.run(step.clone()));
    }

    /// Checks that a start recovers all data. Returns the shard count.
    fn check_start(&self, case: &str) -> usize {
        let resumed = resume(&mut Journal::default(), &self.directory);
        let loaded = resumed.and_then(|()| load(&self.directory));
        let (identity, found) = loaded.unwrap_or_else(|error| panic!("{case}: {error}"));
        assert!(Summary::of(&found.shards) == self.summary, "{case}");
        assert!(!self.directory.join(DRAFT).exists(), "{case}");
        identity.shards
    }
}

fn load(directory: &Path) -> Result<(Identity, Recovered), StartError> {
    let (identity, hasher) = (identity_of(directory)?, Hasher64::new([1, 2, 3, 4]));
    let recovered = recover_directory(directory, &identity, &Settings::default(), hasher)?;
    Ok((identity, recovered))
}

/// Whether step `at` survives a power failure after `steps`. Renames are atomic.
fn is_durable(steps: &[Step], at: usize) -> bool {
    let needed = match &steps[at] {
        Step::Sync(_) | Step::WriteIdentity(..) => return true,
        Step::Append(path, _) => path,
        other => other.path().parent().unwrap(),
    };
    steps[at..].iter().any(|later| matches!(later, Step::Sync(path) if path == needed))
}

fn mark_of(steps: &[Step]) -> usize {
    steps.iter().position(|step| matches!(step, Step::Rename(..))).unwrap()
}

#[test]
#[ignore = "a long search"]
fn a_power_cut_behind_any_step_leaves_the_old_shards_or_the_new() {
    let subject = Subject::new();
    let steps = subject.steps();
    let mark = mark_of(&steps);
    for done in 0..=steps.len() {
        let steps = &steps[..done];
        let open: Vec<_> = (0..done).filter(|at| !is_durable(steps, *at)).collect();
        // A crash loses no step. A power cut loses all unsynced ones, or any one.
        let mut losses = vec![Vec::new(), open.clone()];
        losses.extend(open.iter().map(|at| vec![*at]));
        losses.dedup();
        for lost in losses {
            let kept = (0..done).filter(|at| !lost.contains(at));
            subject.replay(kept.map(|at| &steps[at]));
            let case = format!("{done} steps, without {lost:?}");
            let is_marked = done > mark && !lost.contains(&mark);
            assert_eq!(
                subject.check_start(&case),
                if is_marked { AFTER } else { BEFORE },
                "{case}"
            );
        }
    }
}

#[test]
#[ignore = "a long search"]
fn a_failure_of_any_step_is_explained_and_a_later_start_splits() {
    let subject = Subject::new();
    let old = contents_of(&subject.directory);
    let steps = subject.steps();
    for at in 0..steps.len() {
        subject.set_back();
        let failed = subject.split(&mut Journal { fails_at: Some(at), ..Journal::default() });
        let (said, case) = (failed.unwrap_err().to_string(), format!("step {at}"));
        if at < mark_of(&steps) {
            check_says(&said, &["as before", "--shards 2"]);
            assert!(contents_of(&subject.directory) == old, "{case}");
        } else {
            check_says(&said, &["The next start resumes"]);
        }
        if subject.check_start(&case) == BEFORE {
            subject.split(&mut Journal::default()).unwrap();
        }
        assert_eq!(subject.check_start(&case), AFTER);
    }
}

#[test]
fn the_binary_opens_an_interrupted_split_with_either_number() {
    let subject = Subject::new();
    let (site, steps) = (&subject.site, subject.steps());
    let mark = mark_of(&steps);
    let serves = |flags| assert_eq!(answers(&site.start("data", flags).unwrap()), subject.answers);
    for flags in ["--shards 2", "--shards 4"] {
        subject.replay(steps[..mark].iter());
        serves(flags);
    }
    // The old checkpoints and one old log are gone.
    let halfway = || subject.replay(steps[..mark + 4].iter());
    halfway();
    for tool in ["verify @data", "repair @data"] {
        check_says(&site.ctl(tool, false), &["split of the shards was interrupted"]);
    }
    serves("--shards 4");
    halfway();
    check_says(&site.refuses("data", "--shards 2").unwrap(), &["has 4 shards", "--shards 4"]);
    serves("");

    subject.replay(steps[..=mark].iter());
    std::fs::remove_dir_all(subject.directory.join(DRAFT)).unwrap();
    let files = contents_of(&subject.directory);
    check_says(&site.refuses("data", "").unwrap(), &["splitting/node.toml is missing"]);
    assert!(contents_of(&subject.directory) == files);
}
