//! Keeps empty nodes from offering an empty database in the place of a lost one (ADR 109).

use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use base::config::Config;
use base::directory::error::StartError;
use base::directory::identity::Identity;
use base::refusal::RefusalKind;
use storage::archive::has_data;
use storage::marker::Marker;

/// An empty file in the data directory of a founder. It stands for the setting `awaits-restore`.
const AWAITS_RESTORE_FILE: &str = "awaits-restore";

const CHECK_PERIOD: Duration = Duration::from_secs(2);
const FIRST_ANSWER_WAIT: Duration = Duration::from_secs(5);

type Answer = (Mutex<Option<Result<bool, String>>>, Condvar);

/// Looks into the configured archive, on a thread of its own, since a request may hang.
pub(super) struct ArchiveCheck {
    location: String,
    has_data: Arc<Answer>,
}

impl ArchiveCheck {
    /// The thread ends soon after the result is dropped.
    pub(super) fn start(config: &Config) -> std::io::Result<ArchiveCheck> {
        let settings = config.archive.clone();
        let first = (!settings.is_on()).then_some(Ok(false));
        let answer = Arc::new((Mutex::new(first), Condvar::new()));
        let (location, shared) = (settings.location.clone(), Arc::downgrade(&answer));
        if settings.is_on() {
            std::thread::Builder::new().name("archive-check".into()).spawn(move || {
                while let Some(answer) = shared.upgrade() {
                    let found = has_data(&settings).map_err(String::from);
                    *answer.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(found);
                    answer.1.notify_all();
                    drop(answer);
                    std::thread::sleep(CHECK_PERIOD);
                }
            })?;
        }
        Ok(ArchiveCheck { location, has_data: answer })
    }

    /// The advice for the operator, if the archive is known to hold a database. It does not block.
    pub(crate) fn lost_database(&self) -> Option<String> {
        (self.answer(Duration::ZERO) == Ok(true)).then(|| self.recovery_advice())
    }

    /// Fails unless the archive is known to be unused.
    pub(crate) fn allow_forming(&self) -> Result<(), String> {
        match self.answer(FIRST_ANSWER_WAIT) {
            Ok(false) => Ok(()),
            Ok(true) => Err(self.recovery_advice()),
            Err(why) => Err(format!(
                "cannot tell whether the archive {} holds a lost database: {why}",
                self.location
            )),
        }
    }

    fn answer(&self, wait: Duration) -> Result<bool, String> {
        let (answer, has_changed) = &*self.has_data;
        let answer = answer.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = has_changed.wait_timeout_while(answer, wait, |it| it.is_none());
        let (answer, _) = waited.unwrap_or_else(PoisonError::into_inner);
        answer.clone().unwrap_or_else(|| Err("the store has not answered yet".into()))
    }

    fn recovery_advice(&self) -> String {
        let (location, in_use) = (&self.location, RefusalKind::ArchiveInUse.text());
        format!(
            "the archive {location} {in_use}. If the data \
             volumes are only unmounted, mount them. If they are lost, give the nodes an unused \
             archive and awaits-restore yes (with a plan: quoring-ctl plan --recover --archive \
             NEW-URL, then install), and run quoring-ctl restore {location} --latest --cluster. A \
             new, empty database needs only the unused archive"
        )
    }
}

/// Refuses to invent an empty database while a standalone server's volume is missing. A server that
/// awaits a restore, or that is filled by its primary, may begin empty.
pub(crate) fn check_volume(config: &Config) -> Result<(), StartError> {
    let is_filled = config.awaits_restore || !config.archive.standby.location.is_empty();
    match Marker::of(config).filter(|_| config.cluster.is_none() && !is_filled) {
        Some(marker) => Ok(marker.check_standalone()?),
        None => Ok(()),
    }
}

/// Refuses the first start of a standalone server whose archive is known to hold a database.
pub(crate) fn check_standalone(config: &Config) -> Result<(), StartError> {
    if config.cluster.is_some() || Identity::exists(&config.dir) {
        return Ok(());
    }
    let check = ArchiveCheck::start(config)?;
    match check.answer(FIRST_ANSWER_WAIT) {
        Ok(true) => Err(check.recovery_advice().into()),
        Ok(false) | Err(_) => Ok(()),
    }
}

pub(crate) fn is_restore_awaited(directory: &Path) -> bool {
    directory.join(AWAITS_RESTORE_FILE).exists()
}

/// Records durably whether the cluster that this node is about to found begins incomplete.
pub(crate) fn set_restore_awaited(directory: &Path, is_awaited: bool) -> std::io::Result<()> {
    let path = directory.join(AWAITS_RESTORE_FILE);
    match (path.exists(), is_awaited) {
        (false, true) => std::fs::File::create(path)?.sync_all()?,
        (true, false) => std::fs::remove_file(path)?,
        _ => return Ok(()),
    }
    std::fs::File::open(directory)?.sync_all()
}
