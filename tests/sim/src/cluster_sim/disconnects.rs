//! Accepts a disconnect, or a frozen client, only for a documented cause that the simulator has
//! itself seen. A node's counters only name the cause that must then be confirmed.

use std::collections::BTreeMap;

use base::limits::TUNNEL_PRIMARY_NS_MAX;
use base::machine::io::ConnId;
use replication::group::Role as RaftRole;
use server_core::replica::shard::ReplicaState;

use super::plan::Trouble;
use super::sessions::Role;
use super::wires::End;
use super::world::World;

/// Clocks have different rates.
const WAIT_NS_MIN: u64 = TUNNEL_PRIMARY_NS_MAX * 9 / 10;
/// A node that has started learns within this time which messages it lacks, unless it is cut off.
const BACKLOG_NS_MAX: u64 = 5_000_000_000;

/// When the simulator has last seen each change at a machine.
#[derive(Default)]
pub(super) struct Changes {
    pub started_ns: u64,
    pub won_lead_ns: u64,
    pub lost_lead_ns: u64,
    /// The change is between a single leader and spread leaders.
    pub switched_ns: u64,
    /// By shard.
    is_serving: Vec<bool>,
    /// By core.
    is_spread: Vec<bool>,
    /// The proposals that a rare path has refused.
    pub refusals: u64,
    /// By core: the count of its changes of leader, and the refusals before the last change.
    epochs: Vec<u64>,
    earlier_refusals: Vec<u64>,
    /// By core: the clients that it has disconnected for a command outside the log.
    unlogged_counts: Vec<u64>,
    /// By core: its first frozen client, and since when by the machine's clock.
    frozen: BTreeMap<u16, (ConnId, u64)>,
}

/// A node's counts at the time at which a connection was made.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Baseline {
    pub connected_ns: u64,
    pub leader_changes: u64,
    disconnects: [u64; 6],
    checkpoints: u64,
    checkpoints_of_all: u64,
}

/// What a client knows of its unanswered commands.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unanswered {
    pub since_ns: u64,
    pub may_write: bool,
    pub may_publish: bool,
    /// One of them may act outside the log, as ACL SETUSER does.
    pub has_unlogged: bool,
    /// The commands, or the state of their connection, may prevent a deposed leader's replay.
    pub is_irregular: bool,
}

impl Changes {
    pub(super) fn at_start(started_ns: u64) -> Changes {
        Changes { started_ns, ..Changes::default() }
    }
}

/// Sets an element of a list that grows as needed. Returns whether the element has changed.
fn update<T: Copy + Default + PartialEq>(list: &mut Vec<T>, at: u16, value: T) -> bool {
    list.resize(list.len().max(usize::from(at) + 1), T::default());
    std::mem::replace(&mut list[usize::from(at)], value) != value
}

impl World {
    /// Call this after each turn, before its effects. The turn has read the time `local_ns`.
    pub(super) fn note_changes(
        &mut self,
        machine: usize,
        core: u16,
        local_ns: u64,
    ) -> Result<(), String> {
        let (host, now_ns) = (&mut self.machines[machine], self.now_ns);
        let super::machine::State::Up(node) = &host.state else { return Ok(()) };
        let (view, changes) = (node.core(core).see(), &mut host.changes);
        // A refused proposal ends a lead. One turn can both end a lead and resume it, in any order.
        // The cores of a single leader follow later, each with a new epoch.
        let is_new_epoch = update(&mut changes.epochs, core, view.read_order().1);
        let may_have_resumed = (is_new_epoch || view.has_spread_leaders())
            && update(&mut changes.earlier_refusals, core, changes.refusals);
        for shard in 0..view.shard_count() as u16 {
            let Some(replica) = view.replica(shard) else { continue };
            let is_serving = replica.role == RaftRole::Leader
                && matches!(replica.standing, ReplicaState::Serving { .. });
            match (update(&mut changes.is_serving, shard, is_serving), is_serving) {
                (true, true) => changes.won_lead_ns = now_ns,
                (true, false) => changes.lost_lead_ns = now_ns,
                (false, _) if may_have_resumed => {
                    (changes.lost_lead_ns, changes.won_lead_ns) = (now_ns, now_ns);
                }
                (false, _) => {}
            }
        }
        if update(&mut changes.is_spread, core, view.has_spread_leaders()) {
            changes.switched_ns = now_ns;
        }
        self.was_read_only |= view.knows_unlogged_message() && view.writing_role().is_none();
        let [_, unlogged_count, ..] = view.doubt_disconnects();
        if update(&mut changes.unlogged_counts, core, unlogged_count)
            && changes.is_serving.contains(&true)
        {
            self.unlogged_disconnect_ns = now_ns;
        }
        let Some(conn) = view.frozen_clients().next() else {
            changes.frozen.remove(&core);
            return Ok(());
        };
        let wait_ns_max = TUNNEL_PRIMARY_NS_MAX.max(5 * view.config().election_timeout_ns());
        let problem = match changes.frozen.get(&core).filter(|(first, _)| *first == conn) {
            Some((_, since_ns)) if local_ns > since_ns + wait_ns_max => "for too long",
            None if changes.lost_lead_ns <= changes.started_ns => "although it was not deposed",
            Some(_) => return Ok(()),
            None => {
                changes.frozen.insert(core, (conn, local_ns));
                return Ok(());
            }
        };
        Err(format!("node {} keeps a client frozen {problem}", machine + 1))
    }

    /// Fails if a node closes the connection of a client with a role without a documented cause.
    /// `has_late_users`: this turn has brought new system records to a core that had no lease.
    pub(super) fn check_close(
        &mut self,
        machine: usize,
        wire: u64,
        has_late_users: bool,
    ) -> Result<(), String> {
        let Some(connection) = self.wires.get_mut(wire).filter(|it| it.alive[0] && !it.broken)
        else {
            return Ok(());
        };
        let End::Client(client) = connection.ends[0] else { return Ok(()) };
        let Some(role) = &self.clients[client].role else { return Ok(()) };
        let is_leaving = self.machines[machine].told_to_stop
            || self.splits_into.is_some() && !self.splits_online()
            || !self.members().contains(&machine);
        let is_explained = is_leaving
            || match role {
                Role::Session { current: Some(session), .. } => {
                    self.may_close_session(client, session, has_late_users)
                }
                // Operators kill each other's connections, and most of their commands are unlogged.
                Role::Session { current: None, .. } | Role::Operator(_) => true,
                Role::Publisher(publisher) => self.may_close_publisher(client, publisher),
                Role::Subscriber(_) => self.may_lose_subscriber(client),
                Role::Shared(_) => self.may_close_shared(client),
            };
        if is_explained {
            return Ok(());
        }
        let (before, now) = (self.clients[client].baseline, self.baseline(machine));
        let Changes { started_ns, won_lead_ns, lost_lead_ns, switched_ns, .. } =
            self.machines[machine].changes;
        Err(format!(
            "node {} closes client {client} without cause: {before:?} has become {now:?}. It has \
             started at {started_ns}, won a lead at {won_lead_ns}, lost one at {lost_lead_ns}, and \
             switched its layout at {switched_ns}",
            machine + 1
        ))
    }

    /// Whether the client's node may be unable to tell what has become of these commands.
    pub(super) fn is_in_doubt(&self, client: usize, commands: Unanswered) -> bool {
        let Unanswered { since_ns, may_write, may_publish, has_unlogged, is_irregular } = commands;
        let (machine, before) = (self.clients[client].machine, self.clients[client].baseline);
        let (host, now) = (&self.machines[machine], self.baseline(machine));
        let was_deposed = host.changes.lost_lead_ns >= since_ns;
        let [version, unlogged, oversized, skipped, overdue, withheld] =
            std::array::from_fn(|at| now.disconnects[at] != before.disconnects[at]);
        let has_spread = host.changes.switched_ns >= since_ns || self.sees_spread_leaders(machine);
        let was_just_elected = host.changes.won_lead_ns >= since_ns;
        let has_waited = self.has_waited_since(since_ns);
        let is_old = self.plan.grows || self.plan.upgrades;
        let may_have_bypassed = may_publish && !self.logs_messages();
        let is_confirmed = version && (self.plan.grows || has_spread)
            || unlogged && has_unlogged
            || unlogged && was_deposed && (is_irregular || was_just_elected || may_have_bypassed)
            || oversized && was_deposed && self.plan.buggify
            || skipped && (now.checkpoints != before.checkpoints || is_old && self.plan.splits)
            || overdue && has_waited
            || withheld && was_deposed && may_write && host.shards() > 1;
        // The next leader refuses to repeat a message, so the client's node counts nothing.
        let mut nodes = (0..self.machines.len()).filter_map(|machine| self.inspect(machine, 0));
        let has_bypassed = (may_have_bypassed || self.was_read_only)
            && (is_old || nodes.any(|it| it.knows_unlogged_message()));
        // Spread leaders log no messages.
        let may_repeat_message =
            may_publish && self.unlogged_disconnect_ns >= since_ns && (has_bypassed || has_spread);
        !self.has_only_hand_overs()
            && (is_confirmed && (may_write || was_deposed)
                || was_deposed && self.plan.redirects
                || may_repeat_message)
    }

    /// Whether the leader may lack messages that this subscriber has missed, or none was found.
    pub(super) fn may_lose_subscriber(&self, client: usize) -> bool {
        let (machine, before) = (self.clients[client].machine, self.clients[client].baseline);
        let changes = &self.machines[machine].changes;
        let has_restarted = |started_ns: u64| started_ns + BACKLOG_NS_MAX >= before.connected_ns;
        let has_cause = !self.logs_messages()
            || self.plan.grows
            || changes.switched_ns >= before.connected_ns
            || self.sees_spread_leaders(machine)
            || changes.lost_lead_ns >= before.connected_ns
            || self.machines.iter().any(|it| has_restarted(it.changes.started_ns))
            || self.checkpoints_received() != before.checkpoints_of_all
            || self.has_waited_since(self.clients[client].heard_ns);
        has_cause && !self.has_only_hand_overs()
    }

    /// Whether a wait for a leader may have ended, also by a clock that has jumped meanwhile.
    fn has_waited_since(&self, since_ns: u64) -> bool {
        self.now_ns - since_ns >= WAIT_NS_MIN || since_ns < self.history.leases_hold_ns()
    }

    pub(super) fn baseline(&self, machine: usize) -> Baseline {
        Baseline {
            connected_ns: self.now_ns,
            leader_changes: self.leader_changes(machine),
            disconnects: self.doubt_disconnects(machine),
            checkpoints: self.checkpoints_received_by(machine),
            checkpoints_of_all: self.checkpoints_received(),
        }
    }

    /// A node's counts of the clients that it has disconnected in doubt, by cause.
    pub(super) fn doubt_disconnects(&self, machine: usize) -> [u64; 6] {
        let Some(node) = self.machines[machine].node() else { return [u64::MAX; 6] };
        let counts = (0..node.cores()).map(|core| node.core(core).see().doubt_disconnects());
        counts.fold([0; 6], |sums, counts| std::array::from_fn(|at| sums[at] + counts[at]))
    }

    /// Grows when a node gains or loses the lead, or answers a read that it cannot order.
    pub(super) fn leader_changes(&self, machine: usize) -> u64 {
        let Some(node) = self.machines[machine].node() else { return u64::MAX };
        (0..node.cores()).map(|core| node.core(core).see().read_order().1).sum()
    }

    pub(super) fn is_any_node_stopping(&self) -> bool {
        self.machines.iter().any(|it| it.told_to_stop)
    }

    pub(super) fn sees_spread_leaders(&self, machine: usize) -> bool {
        self.machines[machine].changes.is_spread.contains(&true)
    }

    /// Whether each change of leader is planned, and none is made to fail.
    pub(super) fn has_only_hand_overs(&self) -> bool {
        let is_planned = matches!(self.plan.only, Some(Trouble::Failover | Trouble::Stop));
        is_planned && !self.plan.buggify && !self.plan.spreads && !self.calm
    }
}
