//! Carries out a core's work on value files: short reads on its ring, all else on a thread.

use base::directory::values::ValueWork;
use replication::log::BlockBuffer;
use runtime::disk::list_files;
use runtime::file::{FileRead, Operation};
use runtime::jobs::JobDone;
use storage::checkpoint_files::{DIRECTORY, FileSource};

use super::LogDone;

pub(super) fn operation(mut work: Box<ValueWork>) -> Operation<BlockBuffer> {
    let direct = if let ValueWork::Read(it) = &*work {
        it.read.direct_range().filter(|_| !it.is_retry)
    } else {
        None
    };
    let Some((descriptor, range)) = direct else {
        return Operation::Job(Box::new(move || {
            run(&mut work);
            Box::new(LogDone::Values(work))
        }));
    };
    // The request holds the file open.
    Operation::Read(FileRead::new(descriptor, range, move |pages| -> JobDone {
        if let ValueWork::Read(it) = &mut *work {
            it.read.complete(pages.map_err(|error| error.to_string()), &it.limits, &it.hasher);
        }
        Box::new(LogDone::Values(work))
    }))
}

fn run(work: &mut ValueWork) {
    match work {
        ValueWork::Read(it) => it.read.run(&it.limits, &it.hasher),
        ValueWork::Task(task) => task.run(),
        ValueWork::Collect(it) => {
            let folder = it.directory.join(DIRECTORY);
            // A folder that has been moved away must not pass for an empty one.
            let list = || {
                list_files(&folder)
                    .ok()
                    .filter(|_| folder.is_dir())
                    .ok_or(format!("cannot list {}", folder.display()))
            };
            let open = |name: &str| {
                FileSource::open(&folder.join(name)).map_err(|error| error.to_string())
            };
            let sync = || {
                let synced = std::fs::File::open(&folder).and_then(|it| it.sync_all());
                synced.map_err(|error| format!("cannot sync {}: {error}", folder.display()))
            };
            it.result = it.collector.collect((&it.store, &it.keyring), list, open, sync);
        }
        ValueWork::Search(it) => storage::archive::search(it),
    }
}
