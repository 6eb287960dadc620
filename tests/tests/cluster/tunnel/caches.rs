//! Tests tracking clients and monitors when the leader changes or is lost.

use harness::cases::{converse, hear};
use harness::{Client, Cluster};

use super::{assert_closed, client, start};

/// A tracker that has cached `a`, and the target of its invalidations.
fn cache_at(cluster: &Cluster, place: usize) -> [Client; 2] {
    let (mut reader, mut target) = (client(cluster, place), client(cluster, place));
    converse(&mut target, "HELLO 3");
    let id = target.run("CLIENT ID").unwrap().flat();
    converse(&mut reader, &format!("READONLY; CLIENT TRACKING ON REDIRECT {id} => OK; GET a"));
    [reader, target]
}

#[test]
fn handover_disconnects_redirected_caches_at_all_nodes() {
    let (cluster, leader, follower) = start();
    let mut caches = [0, 1, 2].map(|place| cache_at(&cluster, place));
    let mut former = client(&cluster, follower);
    converse(&mut former, "CLIENT TRACKING ON; CLIENT TRACKING OFF; SET a 1");
    caches.iter_mut().for_each(|[_, target]| hear(target, "invalidate a"));
    let mut monitor = client(&cluster, follower);
    converse(&mut monitor, "MONITOR => OK");
    cluster.hand_over(leader, "FAILOVER").unwrap();
    caches.iter_mut().flatten().for_each(assert_closed);
    assert!((0..100_000).any(|_| monitor.read().is_err()));
    converse(&mut former, "GET a => 1");
}

#[test]
fn tracking_client_stays_through_a_handover_and_a_failover() {
    let (mut cluster, leader, _) = start();
    let mut caches = [0, 1, 2].map(|place| client(&cluster, place));
    converse(&mut caches[0], "SET a 1");
    caches.iter_mut().for_each(|it| converse(it, "HELLO 3; CLIENT TRACKING ON; GET a => 1"));
    cluster.hand_over(leader, "FAILOVER").unwrap();
    for cache in &mut caches {
        hear(cache, "invalidate nil");
        converse(cache, "GET a => 1");
    }
    let lost = cluster.leader().unwrap();
    cluster.kill(lost).unwrap();
    let mut writer = client(&cluster, cluster.leader().unwrap());
    for (place, cache) in caches.iter_mut().enumerate().filter(|(place, _)| *place != lost) {
        hear(cache, "invalidate nil");
        converse(cache, &format!("GET b{place} => nil"));
        converse(&mut writer, &format!("SET b{place} 1 => OK"));
        hear(cache, &format!("invalidate b{place}"));
    }
}

/// The others might have elected a new leader behind a partition.
#[test]
fn follower_without_a_leader_disconnects_redirected_caches() {
    let (mut cluster, leader, follower) = start();
    let mut cache = cache_at(&cluster, follower);
    cluster.kill((follower + 1) % 3).unwrap();
    cluster.servers[leader].as_ref().unwrap().signal(libc::SIGSTOP);
    cluster.await_info(follower, |info| info.contains("master_link_status:down")).unwrap();
    cache.iter_mut().for_each(assert_closed);
}
