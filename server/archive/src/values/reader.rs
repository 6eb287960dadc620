//! Reads any checkpoint as blocks that hold all their values.

use std::sync::Arc;

use engine::checkpoint::references::Resolver;
use engine::tier::ValueStore;
use replication::checkpoint::{CheckpointReader, CheckpointSource, Summary};

pub struct ResolvingReader<S> {
    reader: CheckpointReader<S>,
    /// `None` for a checkpoint without references.
    resolver: Option<Resolver>,
    /// Once a pass has read all blocks: whether another follows.
    has_next_pass: Option<bool>,
    block: Vec<u8>,
}

impl<S: CheckpointSource> ResolvingReader<S> {
    pub fn new(
        reader: CheckpointReader<S>,
        store: Option<&Arc<ValueStore>>,
    ) -> Result<ResolvingReader<S>, String> {
        let summary = reader.summary();
        let store = summary
            .has_references()
            .then(|| store.cloned().ok_or("its value files are not open"))
            .transpose()?;
        let resolver = store.map(|store| Resolver::new(store, summary.payload_bytes));
        Ok(ResolvingReader { reader, resolver, has_next_pass: None, block: Vec::new() })
    }

    /// Of the file as it is stored.
    pub fn summary(&self) -> &Summary {
        self.reader.summary()
    }

    pub fn next_block(&mut self) -> Result<Option<&[u8]>, String> {
        let Some(resolver) = &mut self.resolver else {
            return self.reader.next_payload().map_err(|it| it.to_string());
        };
        self.block.clear();
        while self.block.is_empty() {
            let Some(has_next_pass) = self.has_next_pass else {
                match self.reader.next_payload().map_err(|it| it.to_string())? {
                    Some(payload) => resolver.add_block(payload, &mut self.block)?,
                    None => self.has_next_pass = Some(resolver.end_pass()),
                }
                continue;
            };
            resolver.resolve_block(&mut self.block)?;
            if self.block.is_empty() && !has_next_pass {
                return Ok(None);
            } else if self.block.is_empty() {
                self.reader.rewind().map_err(|it| it.to_string())?;
                self.has_next_pass = None;
            }
        }
        Ok(Some(&self.block))
    }
}
