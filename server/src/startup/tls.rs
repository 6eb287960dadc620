//! TLS at the start: the check of its ports, its files, and its layer around each core.

use std::sync::Arc;

use crate::config::Config;
use crate::core::Core;
use crate::runtime::error::MachineError;
use crate::runtime::limits::HANDSHAKES_MAX;
use crate::runtime::tls::{Acceptor, Layer};
use crate::runtime::{self, CoreId, Running, RuntimeError};
use crate::storage::error::StartError;

pub struct TlsStart {
    /// `None` without a TLS port.
    pub acceptor: Option<Arc<Acceptor>>,
    ports: Vec<u16>,
    /// Of each core.
    handshakes_max: usize,
}

impl TlsStart {
    pub fn load(config: &Config) -> Result<TlsStart, StartError> {
        let acceptor = match config.tls.port {
            0 if config.has_sentinel_tls() => return Err("--sentinel-tls needs --tls-port".into()),
            0 => None,
            port if port == config.port || port == config.discovery.sentinel_port => {
                let why = "--tls-port must differ from --port and --sentinel-port; --port 0 \
                           leaves TLS only";
                return Err(why.into());
            }
            _ => Some(Acceptor::start(config.tls.settings.clone())?),
        };
        Ok(TlsStart { acceptor, ports: config.tls_ports().collect(), handshakes_max: 0 })
    }

    /// Sets aside up to a quarter of the descriptors for handshakes. Returns those left to clients.
    pub fn reserve(&mut self, descriptors: usize, cores: usize) -> usize {
        if self.acceptor.is_some() {
            self.handshakes_max = (descriptors / 4 / cores).clamp(1, HANDSHAKES_MAX);
        }
        descriptors.saturating_sub(self.handshakes_max * cores).max(1)
    }

    /// [`runtime::run`], with the layer of TLS if there is a port for it.
    pub fn run(
        self,
        config: runtime::Config,
        make: impl Fn(CoreId) -> Result<Core, MachineError> + Send + Sync + 'static,
        on_ready: impl FnOnce(&Running),
    ) -> Result<(), RuntimeError> {
        let TlsStart { acceptor: Some(acceptor), ports, handshakes_max } = self else {
            return runtime::run(config, make, on_ready);
        };
        let wrap = move |core| Layer::new(core, acceptor.clone(), ports.clone(), handshakes_max);
        runtime::run(config, move |core| make(core).map(&wrap), on_ready)
    }
}
