//! Session tickets with a time limit. The client keeps the session, so any core can resume it.

use std::sync::Arc;

use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::server::ProducesTickets;

use crate::timer::monotonic_ns;

/// The keys are random, stay in memory, and rotate by themselves.
#[derive(Debug)]
pub(super) struct Tickets {
    keys: Arc<dyn ProducesTickets>,
    lifetime_s: u32,
}

impl Tickets {
    pub(super) fn new(lifetime_s: u32) -> Result<Tickets, rustls::Error> {
        let keys = Ticketer::new()?;
        Ok(Tickets { lifetime_s: lifetime_s.min(keys.lifetime()), keys })
    }
}

impl ProducesTickets for Tickets {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        self.lifetime_s
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        let until_ns = monotonic_ns() + u64::from(self.lifetime_s) * 1_000_000_000;
        self.keys.encrypt(&[&until_ns.to_le_bytes(), session].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let plain = self.keys.decrypt(ticket)?;
        let (until_ns, session) = plain.split_first_chunk()?;
        (monotonic_ns() < u64::from_le_bytes(*until_ns)).then(|| session.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_is_valid_at_its_issuer_until_expiry() {
        let [lasting, brief] = [300, 0].map(|lifetime_s| Tickets::new(lifetime_s).unwrap());
        let ticket = lasting.encrypt(b"session").unwrap();
        assert_eq!(lasting.decrypt(&ticket).unwrap(), b"session");
        assert_eq!(brief.decrypt(&ticket), None);
        assert_eq!(brief.decrypt(&brief.encrypt(b"session").unwrap()), None);
    }
}
