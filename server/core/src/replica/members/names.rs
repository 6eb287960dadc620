//! DNS resolution of peers. While any peer is disconnected, all known names are resolved
//! periodically, since it may have restarted at a new address.

use std::net::SocketAddr;

use base::directory::orders::{LookUpOrder, StorageOperation};
use base::limits::LOOK_UP_NS;
use base::machine::io::Output;
use faults::Fault;

use super::Membership;
use crate::context::Context;
use crate::links::Links;
use crate::replica::Replication;

impl Replication {
    pub(crate) fn on_names_resolved(
        &mut self,
        context: &mut Context,
        resolved: Vec<SocketAddr>,
        unresolved: Vec<String>,
    ) {
        let dns = &mut self.membership.dns;
        dns.is_resolving = false;
        dns.next_lookup_ns = context.now.mono_ns + LOOK_UP_NS;
        for name in unresolved.iter().filter(|name| !dns.unresolved.contains(name)) {
            tracing::warn!("cannot resolve {name} for an unreachable peer; retrying. Check DNS");
        }
        dns.unresolved = unresolved;
        if dns.resolved != resolved {
            dns.resolved = resolved;
            self.broadcast_cluster_view(context);
        }
    }
}

impl Membership {
    /// Called on each tick of the coordinator core.
    pub(crate) fn resolve_peer_names(&mut self, links: &Links, context: &mut Context) {
        let Membership { dns: names, is_removed, .. } = self;
        let is_due =
            !names.is_resolving && !*is_removed && names.next_lookup_ns <= context.now.mono_ns;
        if !is_due
            || Fault::NamesForgotten.is_injected()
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
        self.dns.is_resolving = true;
        let port = context.config.peer_port;
        let local_addresses =
            context.config.bind.iter().map(|ip| SocketAddr::new(*ip, port)).collect();
        let request = LookUpOrder { names, own: local_addresses };
        context.outputs.push(Output::Log(StorageOperation::LookUp(Box::new(request))));
    }
}
