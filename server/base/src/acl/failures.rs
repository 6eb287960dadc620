//! Failed logins by address, and the resulting login delay. Every core counts all failures.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use crate::limits::{LOGIN_ADDRESSES_MAX, LOGIN_FAILURES_FREE, LOGIN_FAILURES_KEPT_NS};

#[derive(Default)]
pub struct Failures {
    /// The failure count, and the time of the last failure.
    by_source: BTreeMap<IpAddr, (u32, u64)>,
    by_time: BTreeSet<(u64, IpAddr)>,
}

impl Failures {
    /// Records a failed login. A full table evicts the address whose last failure is oldest.
    pub fn note(&mut self, address: IpAddr, now_ns: u64) {
        let (source, count) = (source_of(address), self.count(address, now_ns).saturating_add(1));
        if let Some((_, last_ns)) = self.by_source.insert(source, (count, now_ns)) {
            self.by_time.remove(&(last_ns, source));
        }
        self.by_time.insert((now_ns, source));
        if self.by_source.len() > LOGIN_ADDRESSES_MAX
            && let Some((_, oldest)) = self.by_time.pop_first()
        {
            self.by_source.remove(&oldest);
        }
    }

    /// The login delay: 1 ms at first, doubled by each failure. The caller caps it.
    pub fn delay_ms(&self, address: IpAddr, now_ns: u64) -> u64 {
        let doublings = self.count(address, now_ns).checked_sub(LOGIN_FAILURES_FREE);
        doublings.map_or(0, |doublings| 2u64.saturating_pow(doublings))
    }

    fn count(&self, address: IpAddr, now_ns: u64) -> u32 {
        match self.by_source.get(&source_of(address)) {
            Some((count, last_ns)) if now_ns < last_ns + LOGIN_FAILURES_KEPT_NS => *count,
            _ => 0,
        }
    }
}

/// The address under which failures are counted. For IPv6 it is the /64 prefix, since one machine
/// can use any address in it.
fn source_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_for_one_network_and_is_forgotten() {
        let mut failures = Failures::default();
        let [one, neighbour, other] = ["1::1", "1::2", "2::1"].map(|it| it.parse().unwrap());
        let delays = [(); 13].map(|()| {
            failures.note(one, 5);
            failures.delay_ms(neighbour, 5)
        });
        assert_eq!(delays, [0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, 4, 8]);
        assert_eq!(failures.delay_ms(other, 5), 0);
        assert_eq!(failures.delay_ms(one, 5 + LOGIN_FAILURES_KEPT_NS), 0);
        (0..LOGIN_ADDRESSES_MAX as u32).for_each(|it| failures.note(it.to_be_bytes().into(), 6));
        assert_eq!((failures.delay_ms(one, 6), failures.by_time.len()), (0, LOGIN_ADDRESSES_MAX));
    }
}
