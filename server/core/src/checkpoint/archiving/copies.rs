//! The system record by which all nodes of a cluster know that it has grown from a copied
//! directory. Such a cluster must not continue the archive of its original (ADR 62).

use engine::system::Section;

use crate::context::Context;

pub(crate) const COPY_RECORD: &[u8] = b"copy-id";

pub(crate) struct CopyRecord {
    /// The node whose directory has the file `copy-id`.
    founder: u64,
    pub copy_id: String,
}

impl CopyRecord {
    /// Ignores a record that has come from another cluster, as through a restore.
    pub(crate) fn of(context: &Context) -> Option<CopyRecord> {
        let record = context.system.released.get(Section::Settings, COPY_RECORD)?;
        let (cluster, rest) = str::from_utf8(record).ok()?.split_once(' ')?;
        let (founder, copy_id) = rest.split_once(' ')?;
        let record = CopyRecord { founder: founder.parse().ok()?, copy_id: copy_id.into() };
        (u128::from_str_radix(cluster, 16) == Ok(context.public_id())).then_some(record)
    }

    pub(crate) fn encode(context: &Context) -> String {
        let copy_id = &context.config.archive.policy.copy_id;
        format!("{:x} {} {copy_id}", context.public_id(), context.node.node)
    }

    /// Whether the founder's file has changed since, as by `quoring-ctl moved`.
    pub(crate) fn is_outdated(&self, context: &Context) -> bool {
        self.founder == context.node.node && self.copy_id != context.config.archive.policy.copy_id
    }
}
