//! A client's CLIENT TRACKING and MONITOR state.

use std::sync::Arc;

use base::limits::{TRACKING_PREFIX_BYTES_MAX, TRACKING_PREFIXES_MAX};
use base::machine::io::ConnId;
use engine::args::Args;
use engine::classes::Classes;
use engine::command::parse::integer;
use engine::error::{CommandError, CommandResult, SYNTAX, c_text};
use engine::keyspace::notices::Client;

use super::subscriptions::Name;

/// A client's tracking and MONITOR options, shared with all cores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObserverOptions {
    pub tracking: Option<Tracking>,
    pub monitors: bool,
    /// For a subscriber proxied by a follower: that node's `notify-keyspace-events`.
    pub classes: Classes,
}

/// The options of CLIENT TRACKING ON.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tracking {
    pub mode: Mode,
    pub no_loop: bool,
    /// CLIENT ID and address of the client that gets the invalidations.
    pub redirect: Option<(u64, Client)>,
    /// Sorted. Empty except with BCAST.
    pub prefixes: Vec<Name>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    Default,
    OptIn,
    OptOut,
    Broadcast,
}

/// The state kept in the connection.
#[derive(Debug, Default)]
pub struct ObserverState {
    pub listener: Option<Arc<ObserverOptions>>,
    /// The keys that the current command reads are tracked.
    pub tracks_reads: bool,
    /// CLIENT CACHING applies to the current command.
    pub is_caching_given: bool,
    /// CLIENT CACHING carries over to the next command.
    pub keeps_caching: bool,
    /// The client gets an unbounded stream, so the pub/sub output limit applies.
    pub is_streamed: bool,
    /// The cores are looking for the target of its REDIRECT.
    pub awaits_target: bool,
    pub is_redirect_broken: bool,
    /// Another client has redirected its invalidations here.
    pub is_target: bool,
    /// `notify-keyspace-events` of a follower, as of its client's last subscription.
    pub classes: Classes,
}

impl ObserverState {
    pub fn tracking(&self) -> Option<&Tracking> {
        self.listener.as_ref()?.tracking.as_ref()
    }

    pub(crate) fn monitors(&self) -> bool {
        self.listener.as_ref().is_some_and(|listener| listener.monitors)
    }

    /// Whether [`ObserverState::tracks_reads`] holds for the next commands as well.
    pub(crate) fn tracks_all_commands_alike(&self) -> bool {
        self.tracking().is_none_or(|it| matches!(it.mode, Mode::Default | Mode::Broadcast))
    }

    /// Whether the client would miss events after a leader change.
    pub(crate) fn is_bound_to_leader(&self) -> bool {
        self.listener.is_some() || self.is_target || self.awaits_target
    }

    /// Whether the client cannot follow a leader change, since nothing can say what it has missed.
    pub(crate) fn ends_with_leader(&self) -> bool {
        let is_redirected = self.tracking().is_some_and(|tracking| tracking.redirect.is_some());
        is_redirected || self.monitors() || self.is_target || self.awaits_target
    }

    /// As CLIENT GETREDIR answers.
    pub(crate) fn redirect_id(&self) -> i64 {
        self.tracking().map_or(-1, |tracking| tracking.redirect.map_or(0, |(id, _)| id as i64))
    }

    pub(crate) fn set_caching(&mut self, is_given: bool) {
        self.is_caching_given = is_given;
        self.tracks_reads = match self.tracking().map(|tracking| tracking.mode) {
            Some(Mode::Default) => true,
            Some(Mode::OptIn) => is_given,
            Some(Mode::OptOut) => !is_given,
            Some(Mode::Broadcast) | None => false,
        };
    }
}

/// The address of a core's connection on the whole node.
pub fn client_at(core: u16, ConnId { index, generation }: ConnId) -> Client {
    Client { core, index, generation }
}

pub(crate) fn conn_of(Client { index, generation, .. }: Client) -> ConnId {
    ConnId { index, generation }
}

#[derive(Default)]
struct Options<'a> {
    redirect: Option<u64>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
    prefixes: Vec<&'a [u8]>,
}

/// Parses CLIENT TRACKING. Returns the new options, which are `None` for OFF, and the id after
/// REDIRECT.
pub(crate) fn parse_tracking(
    args: Args<'_>,
    old: Option<&Tracking>,
) -> Result<(Option<Tracking>, Option<u64>), CommandError> {
    let (mut options, mut remaining_args) = (Options::default(), args.iter_from(3));
    while let Some(option) = remaining_args.next() {
        match option.to_ascii_lowercase().as_slice() {
            b"bcast" => options.broadcast = true,
            b"optin" => options.opt_in = true,
            b"optout" => options.opt_out = true,
            b"noloop" => options.no_loop = true,
            b"prefix" => options.prefixes.push(remaining_args.next().ok_or(SYNTAX)?),
            b"redirect" => {
                let id = integer(remaining_args.next().ok_or(SYNTAX)?)?;
                if options.redirect.replace(id as u64).is_some() {
                    let error = "ERR A client can only redirect to a single other client";
                    return Err(CommandError::new(error));
                }
            }
            _ => return Err(SYNTAX),
        }
    }
    if !args.is(2, "on") {
        return args.is(2, "off").then_some((None, None)).ok_or(SYNTAX);
    }
    let mode = options.mode(old.map(|old| old.mode)).map_err(CommandError::new)?;
    let mut prefixes = old.map(|old| old.prefixes.clone()).unwrap_or_default();
    check_prefixes(&prefixes, &options.prefixes)?;
    if options.broadcast && options.prefixes.is_empty() {
        options.prefixes.push(b"");
    }
    prefixes.extend(options.prefixes.into_iter().map(Name::from));
    prefixes.sort();
    prefixes.dedup();
    let tracking = Tracking { mode, no_loop: options.no_loop, redirect: None, prefixes };
    Ok((Some(tracking), options.redirect))
}

impl Options<'_> {
    fn mode(&self, old: Option<Mode>) -> Result<Mode, &'static str> {
        if !self.broadcast && !self.prefixes.is_empty() {
            return Err("ERR PREFIX option requires BCAST mode to be enabled");
        }
        if old.is_some_and(|old| (old == Mode::Broadcast) != self.broadcast) {
            return Err("ERR You can't switch BCAST mode on/off before disabling tracking for \
                        this client, and then re-enabling it with a different mode.");
        }
        match (self.opt_in, self.opt_out) {
            (false, false) if self.broadcast => Ok(Mode::Broadcast),
            _ if self.broadcast => Err("ERR OPTIN and OPTOUT are not compatible with BCAST"),
            (false, false) => Ok(Mode::Default),
            (true, true) => Err("ERR You can't specify both OPTIN mode and OPTOUT mode"),
            (true, false) if old != Some(Mode::OptOut) => Ok(Mode::OptIn),
            (false, true) if old != Some(Mode::OptIn) => Ok(Mode::OptOut),
            _ => Err("ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this \
                      client, and then re-enabling it with a different mode."),
        }
    }
}

fn check_prefixes(old: &[Name], new: &[&[u8]]) -> CommandResult {
    let old = || old.iter().map(|prefix| (&**prefix, "an existing"));
    let given = |first| new[first..].iter().map(|prefix| (*prefix, "another provided"));
    let bytes: usize = old().chain(given(0)).map(|(prefix, _)| prefix.len()).sum();
    let count = old().len() + new.len();
    if count > TRACKING_PREFIXES_MAX || bytes > TRACKING_PREFIX_BYTES_MAX {
        return Err(CommandError::from_text(format!(
            "ERR a client has at most {TRACKING_PREFIXES_MAX} prefixes of \
             {TRACKING_PREFIX_BYTES_MAX} bytes together, and this one would have {count} of {bytes}"
        )));
    }
    for (index, prefix) in new.iter().enumerate() {
        let mut others = old().chain(given(index + 1));
        let overlap =
            others.find(|(other, _)| other.starts_with(prefix) || prefix.starts_with(other));
        if let Some((other, kind)) = overlap {
            let middle = format!("' overlaps with {kind} prefix '");
            let end = b"'. Prefixes for a single client must not overlap.";
            let parts = [b"ERR Prefix '", c_text(prefix), middle.as_bytes(), c_text(other), end];
            return Err(CommandError::from_text(parts.concat()));
        }
    }
    Ok(())
}
