//! Sets up TLS at startup: checks the ports, loads the files, and wraps each core in its layers.

use std::sync::Arc;

use base::config::{Config, Durability};
use base::directory::error::StartError;
use base::machine::node::Node;
use runtime::error::MachineError;
use runtime::limits::HANDSHAKES_MAX;
use runtime::proxy::ProxyLayer;
use runtime::threads::start_with_stand_ins;
use runtime::tls::{Acceptor, Layer, NodeLayer, NodeTls};
use runtime::{CoreId, Running, RuntimeError};

use crate::glue::DrivenCore;

pub(super) struct TlsStart {
    /// `None` without a TLS port, unless nodes show certificates.
    pub acceptor: Option<Arc<Acceptor>>,
    /// `None` for a server that can never have encrypted links.
    pub nodes: Option<Arc<NodeTls>>,
    ports: Vec<u16>,
    /// Maximum concurrent handshakes per core, and as many connections that await a PROXY header.
    handshakes_max: usize,
}

impl TlsStart {
    pub(super) fn load(config: &Config) -> Result<TlsStart, StartError> {
        let settings = &config.tls.settings;
        let acceptor = match config.tls.port {
            0 if config.has_sentinel_tls() => return Err("--sentinel-tls needs --tls-port".into()),
            0 if settings.covers_nodes() && !settings.cert_file.is_empty() => {
                Some(Acceptor::start(settings.clone())?)
            }
            0 => None,
            port if port == config.port || port == config.discovery.sentinel_port => {
                let why = "--tls-port must differ from --port and --sentinel-port; --port 0 \
                           leaves TLS only";
                return Err(why.into());
            }
            _ => Some(Acceptor::start(settings.clone())?),
        };
        let encrypts = config.durability != Durability::None;
        let nodes = NodeTls::new(config.dir.clone(), acceptor.clone(), settings.covers_nodes());
        let nodes = encrypts.then(|| Arc::new(nodes));
        Ok(TlsStart { acceptor, nodes, ports: config.tls_ports().collect(), handshakes_max: 0 })
    }

    /// Sets aside up to a quarter of the descriptors for handshakes. Returns those left to clients.
    pub(super) fn reserve(&mut self, descriptors: usize, config: &Config) -> usize {
        self.handshakes_max = (descriptors / 4 / config.cores).clamp(1, HANDSHAKES_MAX);
        let has_handshakes = !self.ports.is_empty() || !config.proxy_networks.is_empty();
        let reserved = if has_handshakes { self.handshakes_max * config.cores } else { 0 };
        descriptors.saturating_sub(reserved).max(1)
    }

    /// Runs the cores with the PROXY and peer TLS layers, and the client layer for a TLS port.
    pub(super) fn run(
        self,
        config: runtime::Config,
        node: Arc<Node>,
        make: impl Fn(CoreId) -> Result<DrivenCore, MachineError> + Send + Sync + 'static,
        on_ready: impl FnOnce(&Running),
    ) -> Result<(), RuntimeError> {
        let TlsStart { acceptor, nodes, ports, handshakes_max } = self;
        let make = move |core| make(core).map(|core| NodeLayer::new(core, nodes.clone()));
        let running = match acceptor.filter(|_| !ports.is_empty()) {
            None => {
                let wrap = move |core| ProxyLayer::new(core, node.clone(), handshakes_max);
                start_with_stand_ins(config, move |core| make(core).map(&wrap))?
            }
            Some(acceptor) => {
                let wrap = move |core| {
                    let tls = Layer::new(core, acceptor.clone(), ports.clone(), handshakes_max);
                    ProxyLayer::new(tls, node.clone(), handshakes_max)
                };
                start_with_stand_ins(config, move |core| make(core).map(&wrap))?
            }
        };
        on_ready(&running);
        running.wait()
    }
}
