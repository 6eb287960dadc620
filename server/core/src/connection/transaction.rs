//! The commands queued between MULTI and EXEC, with a running summary for EXEC.

use base::limits::LARGE_WORDS_MIN;
use base::placement::{ShardSet, add_shard};
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::parse;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{ALL_SHARDS, FAST, SYSTEM, WRITE};
use engine::effect::bytes_of_words;
use engine::table::alloc_size;
use smallvec::SmallVec;

/// How much work a command may do, judging by its arguments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum CostClass {
    #[default]
    Small,
    /// Proportional to the arguments or to the values of the keys.
    Proportional,
    /// Not bounded by the keys, or copies values into the log, which may refuse them.
    Unknown,
}

impl CostClass {
    pub fn of(spec: &CommandSpec, args: Args<'_>) -> CostClass {
        let properties = spec.properties;
        let visits_groups = |at| args.is(at, "acked") || args.is(at, "delref");
        match () {
            _ if properties.has(Property::EditsLexicon) => CostClass::Proportional,
            _ if !matches!(spec.run, Run::Engine(_)) => CostClass::Small,
            _ if properties.has(Property::UnboundedWork)
                || engine::command::extension::may_take_long(spec, args) =>
            {
                CostClass::Unknown
            }
            _ if spec.has(WRITE) && spec.keys.len() > 1 => CostClass::Unknown,
            _ if spec.has(ALL_SHARDS) && !spec.has(WRITE | FAST) => CostClass::Unknown,
            _ if args.len() > LARGE_WORDS_MIN => CostClass::Proportional,
            _ if properties.has(Property::ProportionalWork) => CostClass::Proportional,
            _ if properties.has(Property::ReadsValueByOption) && !spec.answers_briefly(args) => {
                CostClass::Proportional
            }
            _ if properties.has(Property::ConstantWork) => CostClass::Small,
            _ if properties.has(Property::WorkByArgument) && args.len() > 2 => {
                CostClass::Proportional
            }
            _ if properties.has(Property::TrimsByGroups) && (2..args.len()).any(visits_groups) => {
                CostClass::Proportional
            }
            _ if spec.has(FAST) => CostClass::Small,
            _ => CostClass::Proportional,
        }
    }
}

/// An upper bound on the zeros with which a command extends a string.
fn padding_bytes(spec: &CommandSpec, args: Args<'_>) -> usize {
    let number = |text: &[u8]| parse::integer(text).unwrap_or(0).max(0) as usize;
    let bit_offset_bytes = |text: &[u8]| {
        text.strip_prefix(b"#").map_or(number(text) / 8, |field| number(field).saturating_mul(8))
    };
    match spec.properties {
        properties if properties.has(Property::PadsToByte) => number(args.at(2)),
        properties if properties.has(Property::PadsToBit) => {
            args.iter_from(2).map(bit_offset_bytes).max().unwrap_or(0)
        }
        _ => 0,
    }
}

#[derive(Debug, Default)]
pub struct Transaction {
    commands: Vec<OwnedArgs>,
    /// The distinct command specs.
    pub specs: SmallVec<&'static CommandSpec, 4>,
    pub shards: ShardSet,
    /// Total size of the arguments, and an upper bound on their size in the log.
    pub bytes: usize,
    pub effect_bytes: usize,
    /// Heap size of the commands, excluding the list itself.
    memory_bytes: usize,
    /// A command could not be queued: EXEC will refuse.
    pub failed: bool,
    /// That command's error, if a follower has already told the client QUEUED.
    pub(crate) unseen_error: Option<Box<[u8]>>,
    /// Includes WAIT or WAITAOF.
    pub waits: bool,
    pub has_script: bool,
    pub(crate) publishes: bool,
    /// A command that fails undoes the others.
    pub(crate) rolls_back: bool,
    /// The highest class of any queued command.
    pub cost_class: CostClass,
    /// An upper bound on the zeros that SETRANGE, SETBIT and BITFIELD may add to strings.
    pub padding_bytes: usize,
    /// The number of commands that may copy values: those of [`CostClass::Unknown`].
    pub copying_commands: usize,
    /// A reply may have any size.
    pub returns_data: bool,
    pub edits_system: bool,
    /// The database of the last SELECT among them.
    pub db: Option<u16>,
    /// The positions of AUTH and HELLO.
    pub(crate) logins: Vec<usize>,
}

impl Transaction {
    pub fn add(&mut self, spec: &'static CommandSpec, args: Args<'_>, needed: &[u16]) {
        self.waits |= spec.waits_for_nodes();
        self.has_script |= spec.is_script();
        self.returns_data |= !spec.answers_briefly(args);
        if let cost_class @ (CostClass::Proportional | CostClass::Unknown) =
            CostClass::of(spec, args)
        {
            self.cost_class = self.cost_class.max(cost_class);
            self.copying_commands += usize::from(cost_class == CostClass::Unknown);
            self.padding_bytes = self.padding_bytes.saturating_add(padding_bytes(spec, args));
        }
        self.edits_system |= spec.has(SYSTEM);
        match spec.run {
            Run::Server(ServerCommand::Select) => {
                self.db = parse::possible_database(args.at(1)).or(self.db)
            }
            Run::Server(ServerCommand::Auth | ServerCommand::Hello) => {
                self.logins.push(self.commands.len())
            }
            Run::Server(ServerCommand::Publish) => self.publishes = true,
            _ => {}
        }
        if !self.specs.iter().any(|seen_spec| std::ptr::eq(*seen_spec, spec)) {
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
        (1..self.commands.len()).contains(&commands_max) && self.can_run_as_job()
    }

    /// Whether running as a job (in slices, with rollback) preserves the order. A job defers most
    /// server commands to its end.
    pub(crate) fn can_run_as_job(&self) -> bool {
        use ServerCommand::{Eval, Publish, Select};
        let runs_in_order = |spec: &&CommandSpec| {
            matches!(spec.run, Run::Engine(_) | Run::Server(Eval | Publish | Select))
        };
        self.specs.iter().all(runs_in_order)
    }

    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes + alloc_size(self.commands.capacity() * size_of::<OwnedArgs>())
    }
}
