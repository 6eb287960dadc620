//! Verifies a shard's checkpoint and converts it to the records of a base backup.

use replication::checkpoint::CheckpointReader;
use replication::ids::{Index, ShardId};

use crate::Result;
use crate::catalogue::Image;
use crate::node::{NodeFiles, OpenCheckpoint, StepInput};
use crate::object::{Kind, Record};
use crate::split::FIRST_INDEX;
use crate::values::ResolvingReader;

pub(crate) struct ImageReader {
    pub shard: u16,
    reader: ResolvingReader<OpenCheckpoint>,
}

impl ImageReader {
    /// Writes the first record to `body`. `None` if no checkpoint reaches `min_index`. Raises
    /// `min_index` past the opened checkpoint, so that a corrupt file is not retried.
    pub(crate) fn open(
        files: &mut dyn NodeFiles,
        (shard, min_index): (u16, &mut u64),
        body: &mut Vec<u8>,
        input: &StepInput,
    ) -> Result<Option<(ImageReader, Image)>> {
        // Only a split's own checkpoints serve the first cut after it.
        let (id, least) = (ShardId(shard), Index(*min_index));
        let first = (least.0 == FIRST_INDEX).then(|| files.open_checkpoint_at(id, least));
        let opened = match first.flatten() {
            Some(file) => Some((least, file)),
            None => files.open_checkpoint(id, least)?,
        };
        let Some((Index(index), file)) = opened else { return Ok(None) };
        *min_index = index + 1;
        let reader =
            CheckpointReader::open(file, &input.keyring).map_err(|it| damage(shard, it))?;
        let summary = reader.summary();
        // Vacant: the shard has moved to other nodes since the step began, so the file has no data.
        if summary.group.members.is_vacant {
            return Ok(None);
        }
        Record { kind: Kind::Contents, shard, index, bytes: &summary.contents }.put(body);
        let image = Image { index, ..Image::default() };
        let reader = ResolvingReader::new(reader, input.values.as_ref())?;
        Ok(Some((ImageReader { shard, reader }, image)))
    }

    /// Fills the body of a part. `None` at the checkpoint's end. The image's size counts values,
    /// where the file may have only references to them.
    pub(crate) fn read(
        mut self,
        image: &mut Image,
        body: &mut Vec<u8>,
        input: &StepInput,
    ) -> Result<Option<ImageReader>> {
        let (shard, Index(index)) = (self.shard, self.reader.summary().identity.index);
        while body.len() < input.policy.object_bytes {
            let Some(bytes) = self.reader.next_block().map_err(|it| damage(shard, it))? else {
                return Ok(None);
            };
            image.payload_bytes += bytes.len() as u64;
            Record { kind: Kind::Block, shard, index, bytes }.put(body);
        }
        Ok(Some(self))
    }
}

fn damage(shard: u16, error: impl std::fmt::Display) -> String {
    format!("the checkpoint of shard {shard} is corrupt: {error}")
}
