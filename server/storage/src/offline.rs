//! Offline changes by `quoring-ctl` to a stopped node's data directory.
//!
//! `force-quorum`: after a permanent loss of the majority, this node continues without the others.
//! Writes that only they had are lost (`docs/adr/0014`). `detach`: a copy becomes a standalone
//! server. `moved`: a copy becomes the node's directory (0024). `token`: rotates the cluster token,
//! node by node (0025).

use std::path::Path;

use base::config::cluster::id_of_token;
use base::directory::error::StartError;
use base::directory::identity::{Identity, new_directory_id};
use base::directory::origin::{Origin, unmark_diverged};
use replication::cipher::Keyring;
use replication::link::proof::Key;
use runtime::disk::DataLock;

use super::archive::copies;
use super::values::owner;

/// Excludes all other nodes, and returns the new identity. The server must be stopped.
pub fn force_quorum(directory: &Path) -> Result<Identity, StartError> {
    let lock = DataLock::acquire(directory)?;
    let mut identity = Identity::load(directory)?;
    if !identity.is_grouped() {
        return Err(
            "the data directory belongs to a standalone server: there is no quorum to force".into(),
        );
    }
    mark_peers_lost(&mut identity);
    let next = identity.epoch.checked_add(1);
    identity.epoch = next.ok_or("quorum was already forced 255 times, which is the limit")?;
    // Accept a stale directory: no better one is left.
    identity.origin.outdated = false;
    unmark_diverged(directory)?;
    if lock.is_copy() {
        copies::mark(directory)?;
    }
    identity.create(directory)?;
    drop(lock);
    Ok(identity)
}

/// Marks all other node ids up to the highest known as lost, so that none is reused.
fn mark_peers_lost(identity: &mut Identity) {
    let node_ids =
        identity.voters.iter().chain(identity.met.keys()).chain(identity.addresses.keys());
    let max_id = node_ids.copied().max().unwrap_or(identity.node).max(identity.node);
    identity.lost = (1..=max_id).filter(|node| *node != identity.node).collect();
}

/// Converts a directory, usually a copy, to a standalone server's, keeping all data. Returns the
/// previous identity.
pub fn detach(directory: &Path) -> Result<Identity, StartError> {
    let lock = DataLock::acquire(directory)?;
    let previous = Identity::load(directory)?;
    if !previous.is_grouped() || previous.origin.detached {
        return Err("the directory belongs to a standalone server already".into());
    }
    let mut identity = Identity { directory: new_directory_id()?, ..previous.clone() };
    mark_peers_lost(&mut identity);
    identity.met.clear();
    identity.keys = None;
    identity.encrypted_keys = None;
    identity.addresses.retain(|node, _| *node == identity.node);
    // Older versions treat this as a forced quorum; the new epoch makes former peers reject them.
    identity.epoch = identity.epoch.saturating_add(1);
    identity.origin = Origin { detached: true, ..Origin::default() };
    unmark_diverged(directory)?;
    copies::mark(directory)?;
    identity.create(directory)?;
    drop(lock);
    Ok(previous)
}

/// Accepts a moved directory. The operator asserts that the original will never start again.
pub fn adopt_moved(directory: &Path) -> Result<Identity, StartError> {
    let mut lock = DataLock::acquire(directory)?;
    let identity = Identity::load(directory)?;
    let is_copy = lock.is_copy() || !copies::id_of(directory)?.is_empty();
    if !identity.is_member() && !is_copy && owner::check(directory).is_ok() {
        return Err("the directory belongs to a standalone server, which starts anywhere".into());
    }
    if identity.origin.outdated {
        return Err(
            "the data directory is stale: it lacks acknowledged writes and cannot rejoin".into()
        );
    }
    // Rewriting the file marks it as the original.
    if identity.is_member() {
        identity.create(directory)?;
    }
    owner::claim(directory)?;
    copies::unmark(directory)?;
    lock.adopt()?;
    Ok(identity)
}

/// Sets the cluster token for the next startup. The previous token stays valid until all nodes have
/// the new one. Returns the new identity.
pub fn replace_token(
    directory: &Path,
    token: &str,
    keyring: Keyring,
) -> Result<Identity, StartError> {
    id_of_token(token)?;
    let newest = Key::of_token(token.as_bytes());
    let lock = DataLock::acquire(directory)?;
    let mut identity = Identity::load(directory)?;
    if !identity.is_member() {
        return Err("the directory belongs to a standalone server: it needs no token".into());
    }
    // Check first: once rewritten, a copy would pass for the original.
    identity.check_origin(directory)?;
    identity.unlock(keyring)?;
    if identity.keys.is_none() && id_of_token(token)? == identity.cluster {
        return Err("this token can be recovered from the cluster's files: choose another".into());
    }
    let from_cluster_id = || Key::of_hashed_id(identity.cluster.to_le_bytes()).into();
    let keys = identity.keys.unwrap_or_else(from_cluster_id);
    let keys = keys.replaced_by(newest).ok_or(
        "too many unfinished token rotations. Give all nodes the same token and start them first",
    )?;
    identity.keys = Some(keys);
    identity.create(directory)?;
    drop(lock);
    Ok(identity)
}

#[cfg(test)]
mod tests {
    use replication::link::proof::Keys;

    use super::*;

    #[test]
    fn force_quorum_marks_all_known_peers_lost() {
        let folder = tempfile::tempdir().unwrap();
        let (node, voters) = (2, vec![1, 2, 3]);
        let met = [(5, replication::link::hello::DirectoryId([1; 16]))].into();
        let identity = Identity { node, shards: 1, voters, met, ..Identity::default() };
        let identity =
            Identity { directory: replication::link::hello::DirectoryId([2; 16]), ..identity };
        identity.create(folder.path()).unwrap();
        let forced = force_quorum(folder.path()).unwrap();
        assert_eq!((forced.epoch, &forced.lost[..]), (1, &[1, 3, 4, 5][..]));
        let read = Identity::load(folder.path()).unwrap();
        assert_eq!(Identity { origin: read.origin.clone(), ..forced.clone() }, read);
        let cluster = forced.cluster(None).unwrap();
        assert_eq!(cluster.members().voters, [replication::group::NodeId(2)]);
        assert_eq!(force_quorum(folder.path()).unwrap().epoch, 2);
    }

    #[test]
    fn detached_directory_has_no_peers_and_can_move() {
        let folder = tempfile::tempdir().unwrap();
        let id = replication::link::hello::DirectoryId([2; 16]);
        let met = [(2, replication::link::hello::DirectoryId([1; 16]))].into();
        let voters = vec![1, 2, 3];
        let before =
            Identity { node: 1, shards: 1, voters, met, directory: id, ..Default::default() };
        before.create(folder.path()).unwrap();
        detach(folder.path()).unwrap();
        let identity = Identity::load(folder.path()).unwrap();
        assert_ne!(identity.directory, id);
        let cluster = identity.cluster(None).unwrap();
        assert_eq!(cluster.members().voters, [replication::group::NodeId(1)]);
        assert!(cluster.detached && identity.met.is_empty());
        assert!(!copies::id_of(folder.path()).unwrap().is_empty());
        adopt_moved(folder.path()).unwrap();
        assert!(detach(folder.path()).is_err() && adopt_moved(folder.path()).is_err());
    }

    #[test]
    fn old_tokens_stay_valid_during_rotation() {
        let folder = tempfile::tempdir().unwrap();
        let directory = replication::link::hello::DirectoryId([2; 16]);
        let of = |token: &str| Key::of_token(token.as_bytes());
        let cluster = id_of_token("the first one").unwrap();
        let node = 1;
        let shards = 1;
        let voters = vec![1, 2, 3];
        let old = Identity { cluster, node, shards, voters, directory, ..Identity::default() };
        old.create(folder.path()).unwrap();
        let replace =
            |token: &str| replace_token(folder.path(), token, Keyring::NONE).map(|now| now.keys);
        let from_cluster_id = Key::of_hashed_id(cluster.to_le_bytes());
        assert!(replace("short").is_err());
        let why = replace("the first one").unwrap_err().to_string();
        assert!(why.contains("choose another"), "{why}");
        assert_eq!(replace("a mistake").unwrap(), Keys::of([of("a mistake"), from_cluster_id]));
        for _ in 0..2 {
            let keys = Keys::of([of("the second one"), of("a mistake"), from_cluster_id]);
            assert_eq!(replace("the second one").unwrap(), keys);
            assert_eq!(Identity::load(folder.path()).unwrap().keys, keys);
        }
        replace("the third one").unwrap();
        let why = replace("the fourth one").unwrap_err().to_string();
        assert!(why.contains("Give all nodes the same"), "{why}");
        detach(folder.path()).unwrap();
        assert!(replace("the fourth one").unwrap_err().to_string().contains("needs no token"));
    }
}
