//! The commands between MULTI and EXEC. What EXEC has to know of them is noted as they come.

use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::parse;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{ALL_SHARDS, FAST, SYSTEM, WRITE};
use engine::effect::bytes_of_words;
use engine::table::alloc_size;
use smallvec::SmallVec;

use crate::limits::LARGE_WORDS_MIN;
use crate::placement::{ShardSet, add_shard};

/// The work that a command may do, as far as its words tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extent {
    #[default]
    Small,
    /// It grows with its words, or with the values of its keys.
    OfKeys,
    /// Its keys do not tell either, or it copies values into the log, which may refuse them.
    Unknown,
}

impl Extent {
    pub fn of(spec: &CommandSpec, args: Args<'_>) -> Extent {
        match spec.name {
            _ if !matches!(spec.run, Run::Engine(_)) => Extent::Small,
            "move" | "restore" | "lcs" | "srandmember" | "hrandfield" | "zrandmember" => {
                Extent::Unknown
            }
            _ if spec.has(WRITE) && spec.keys.len() > 1 => Extent::Unknown,
            _ if spec.has(ALL_SHARDS) && !spec.has(WRITE | FAST) => Extent::Unknown,
            _ if args.len() > LARGE_WORDS_MIN => Extent::OfKeys,
            "set" | "setex" | "psetex" | "mset" | "del" | "ltrim" => Extent::Small,
            "append" | "spop" | "lpop" | "rpop" | "zpopmin" | "zpopmax" if args.len() > 2 => {
                Extent::OfKeys
            }
            "xautoclaim" => Extent::OfKeys,
            "xadd" if (2..args.len()).any(|at| args.is(at, "acked") || args.is(at, "delref")) => {
                Extent::OfKeys
            }
            _ if spec.has(FAST) => Extent::Small,
            _ => Extent::OfKeys,
        }
    }
}

#[derive(Debug, Default)]
pub struct Transaction {
    commands: Vec<OwnedArgs>,
    /// Their rows, each once.
    pub specs: SmallVec<[&'static CommandSpec; 4]>,
    pub shards: ShardSet,
    /// Of the commands' words, and the most that those leave in the log.
    pub bytes: usize,
    pub effect_bytes: usize,
    /// What the commands take, without their places in the list.
    memory_bytes: usize,
    /// A command could not be queued: EXEC will refuse.
    pub failed: bool,
    /// One of them asks which nodes have what was written before.
    pub waits: bool,
    pub has_script: bool,
    /// The greatest among them.
    pub extent: Extent,
    pub edits_system: bool,
    /// The database of the last SELECT among them.
    pub db: Option<u16>,
}

impl Transaction {
    pub fn add(&mut self, spec: &'static CommandSpec, args: Args<'_>, needed: &[u16]) {
        self.waits |= spec.waits_for_nodes();
        self.has_script |= spec.is_script();
        self.extent = self.extent.max(Extent::of(spec, args));
        self.edits_system |= spec.has(SYSTEM);
        if matches!(spec.run, Run::Server(ServerCommand::Select)) {
            self.db = parse::database(args.at(1)).ok().or(self.db);
        }
        if !self.specs.iter().any(|known| std::ptr::eq(*known, spec)) {
            self.specs.push(spec);
        }
        needed.iter().for_each(|shard| add_shard(&mut self.shards, *shard));
        let command = OwnedArgs::copy_of(args);
        self.bytes += command.bytes();
        self.effect_bytes += bytes_of_words(args);
        self.memory_bytes += command.memory_bytes();
        self.commands.push(command);
    }

    pub fn commands(&self) -> &[OwnedArgs] {
        &self.commands
    }

    /// Whether it runs in slices, as a long script does.
    pub fn is_long(&self, large_elements: usize) -> bool {
        // A command takes at least as long as two elements.
        let commands_max = large_elements.div_ceil(2);
        (1..self.commands.len()).contains(&commands_max) && self.keeps_order()
    }

    /// Whether a job runs all commands in their places. It runs most of the server's at its end.
    pub fn keeps_order(&self) -> bool {
        use ServerCommand::{Eval, Publish, Select};
        let keeps_place = |spec: &&CommandSpec| {
            matches!(spec.run, Run::Engine(_) | Run::Server(Eval | Publish | Select))
        };
        self.specs.iter().all(keeps_place)
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes + alloc_size(self.commands.capacity() * size_of::<OwnedArgs>())
    }
}
