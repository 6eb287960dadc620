//! DNS resolution of peers. While any peer is disconnected, all known names are resolved
//! periodically, since it may have restarted at a new address.

use std::net::SocketAddr;

use base::directory::orders::{LookUpOrder, StorageOperation};
use base::limits::LOOK_UP_NS;
use base::machine::io::Output;
use replication::fault::{Fault, is_planted};

use super::Membership;
use crate::context::Context;
use crate::links::Links;
use crate::replica::Replication;

impl Replication {
    pub(crate) fn on_looked_up(
        &mut self,
        context: &mut Context,
        found: Vec<SocketAddr>,
        unknown: Vec<String>,
    ) {
        let names = &mut self.membership.names;
        names.is_looking = false;
        names.next_ns = context.now.mono_ns + LOOK_UP_NS;
        for name in unknown.iter().filter(|name| !names.unknown.contains(name)) {
            tracing::warn!("cannot resolve {name} for an unreachable peer; retrying");
        }
        names.unknown = unknown;
        if names.found != found {
            names.found = found;
            self.broadcast_cluster_view(context);
        }
    }
}

impl Membership {
    /// Called on each tick of the coordinator core.
    pub(crate) fn look_up_names(&mut self, links: &Links, context: &mut Context) {
        let Membership { names, removed, .. } = self;
        let is_due = !names.is_looking && !*removed && names.next_ns <= context.now.mono_ns;
        if !is_due
            || is_planted(Fault::NamesForgotten)
            || self.other_nodes().all(|(node, _)| links.is_linked(node))
        {
            return;
        }
        let mut names: Vec<String> = context.config.names_of_nodes().cloned().collect();
        names.extend(self.other_nodes().filter_map(|(node, address)| {
            let host = self.endpoints().get(&node)?.name()?;
            Some(format!("{host}:{}", address.port()))
        }));
        names.sort_unstable();
        names.dedup();
        if names.is_empty() {
            return;
        }
        self.names.is_looking = true;
        let port = context.config.peer_port;
        let own = context.config.bind.iter().map(|ip| SocketAddr::new(*ip, port)).collect();
        let order = LookUpOrder { names, own };
        context.outputs.push(Output::Log(StorageOperation::LookUp(Box::new(order))));
    }
}
