//! With tiering, the values of an incoming checkpoint go straight to value files, and the file that
//! is stored refers to them. So the disk never holds them twice. A thread converts each chunk.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use base::directory::values::ValueWork;
use engine::checkpoint::extractor::Extractor;
use engine::hash::Hasher64;
use engine::tier::Task;
use replication::checkpoint::FileError;
use replication::checkpoint::rewriter::Rewriter;
use replication::ids::ShardId;

use crate::context::Context;

/// The core and the thread take turns, so neither ever waits for the lock.
#[derive(Clone)]
pub(super) struct Conversion(Arc<Mutex<State>>);

pub(super) enum Failure {
    Corrupt(FileError),
    Write(String),
}

struct State {
    extractor: Extractor,
    rewriter: Option<Rewriter>,
    stamp: u64,
    /// The pages that the last chunk has completed.
    result: Result<Vec<u8>, Failure>,
}

impl Conversion {
    /// `None` without tiering.
    pub(super) fn new(context: &mut Context) -> Option<Conversion> {
        context.settings.tiering.writable_store()?;
        let hasher = Hasher64::new(std::array::from_fn(|_| context.rng.next_u64()));
        let extractor = Extractor::new(&context.settings, hasher)?;
        // A checkpoint that is received twice refers to other files each time.
        let stamp = context.rng.next_u64();
        Some(Conversion(Arc::new(Mutex::new(State {
            extractor,
            rewriter: None,
            stamp,
            result: Ok(Vec::new()),
        }))))
    }

    pub(super) fn start(
        &self,
        context: &mut Context,
        shard: ShardId,
        chunk: Vec<u8>,
        is_last: bool,
    ) {
        let conversion = self.clone();
        context.start_value_work(ValueWork::Task(Task::external(shard.0, move || {
            let mut state = conversion.state();
            state.result = state.convert(&chunk, is_last);
        })));
    }

    pub(crate) fn take_result(&self) -> Result<Vec<u8>, Failure> {
        std::mem::replace(&mut self.state().result, Ok(Vec::new()))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Blocks.
    fn convert(&mut self, chunk: &[u8], is_last: bool) -> Result<Vec<u8>, Failure> {
        let rewriter = match &mut self.rewriter {
            Some(rewriter) => {
                rewriter.push(chunk);
                rewriter
            }
            none => none.insert(Rewriter::new(chunk, self.stamp).map_err(Failure::Corrupt)?),
        };
        while let Some(block) = rewriter.next_payload().map_err(Failure::Corrupt)? {
            let mut payload = Vec::new();
            self.extractor.add_block(&block, &mut payload).map_err(Failure::Write)?;
            rewriter.write_block(&payload);
        }
        if is_last {
            rewriter.finish().map_err(Failure::Corrupt)?;
            self.extractor.flush().map_err(Failure::Write)?;
        }
        Ok(rewriter.take_pages())
    }
}
