//! The interface from a running script to the server.

use engine::args::{Args, OwnedArgs};
use engine::command::spec::CommandSpec;
use engine::reply::Protocol;
use engine::system::Bytes;

/// Whether a script may continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    Go,
    Pause,
    /// Aborts the script. `pcall` cannot catch this.
    Stop,
}

pub trait Host {
    /// Runs a command and writes its reply. Returns `Pause` only if `can_pause`; the command is
    /// then retried on resume.
    fn call(
        &mut self,
        args: Args<'_>,
        protocol: Protocol,
        reply: &mut Vec<u8>,
        can_pause: bool,
    ) -> Pace;

    /// Polled every few microseconds. A script that cannot pause now does so as soon as it can.
    fn pace(&mut self, can_pause: bool) -> Pace;

    /// Whether the script's heap, or one of its buffers, may grow to this size.
    fn can_spare(&self, _bytes: usize) -> bool {
        true
    }

    /// The script has failed for lack of memory.
    fn on_exhausted(&mut self) {}

    /// `redis.acl_check_cmd`. A host without a user allows nothing.
    fn may_run(&self, _spec: &'static CommandSpec, _args: Args<'_>) -> bool {
        false
    }

    /// The source code, for error messages.
    fn source(&self, _callee: &Callee) -> Option<&[u8]> {
        None
    }

    /// For `os.clock`.
    fn clock_s(&mut self) -> f64;

    /// For `math.random`.
    fn seed(&mut self) -> u32;

    /// `redis.log`: from 0 (debug) to 3 (warning).
    fn log(&mut self, level: u8, text: &[u8]);
}

/// Identifies the running script or function.
#[derive(Clone)]
pub enum Callee {
    Script([u8; 40]),
    Function(Bytes),
}

impl Callee {
    pub fn name(&self) -> &[u8] {
        match self {
            Callee::Script(sha) => sha,
            Callee::Function(name) => name,
        }
    }

    pub fn is_function(&self) -> bool {
        matches!(self, Callee::Function(_))
    }
}

/// The state that the libraries keep during one run.
#[derive(Default)]
pub(crate) struct Session {
    /// `redis.setresp`.
    pub protocol: Protocol,
    pub random: Option<u64>,
    pub json: JsonSettings,
    pub args: OwnedArgs,
    pub reply: Vec<u8>,
    /// Set if paused while converting a reply: elements converted, and bytes left.
    pub paused_reply: Option<(usize, usize)>,
    /// The offset of the script's result in the reply.
    pub result_start: usize,
    /// Set if paused while writing the result: the elements left.
    pub paused_result: Option<std::ops::RangeInclusive<usize>>,
}

#[derive(Clone, Copy)]
pub(crate) struct JsonSettings {
    pub encode_depth_max: usize,
    pub decode_depth_max: usize,
    pub precision: usize,
    /// These five are 0 for off and 1 for on. With 2, invalid numbers are encoded as `null`.
    pub encodes_invalid: usize,
    pub decodes_invalid: usize,
    pub keeps_buffer: usize,
    pub marks_arrays: usize,
    pub converts_sparse: usize,
    pub sparse_ratio: usize,
    pub sparse_safe: usize,
}

impl Default for JsonSettings {
    fn default() -> JsonSettings {
        JsonSettings {
            encode_depth_max: crate::limits::DEPTH_MAX,
            decode_depth_max: crate::limits::DEPTH_MAX,
            precision: 14,
            encodes_invalid: 0,
            decodes_invalid: 1,
            keeps_buffer: 1,
            marks_arrays: 0,
            converts_sparse: 0,
            sparse_ratio: 2,
            sparse_safe: 10,
        }
    }
}
