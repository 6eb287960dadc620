//! The `commands!` macro. Each row of the command table defines one command, in this notation:
//!
//! ```text
//! "name" "syntax" {
//!     summary: "One sentence.",
//!     group: "list", since: "2.0.0", cost: "O(1)",
//!     arity: -3, flags: [WRITE BLOCKING], acl: [LIST], keys: [rest(1) [RW ACCESS DELETE]],
//!     properties: [MovesWhenWoken],  where a `Property` applies
//!     run: Engine(list::blpop), place: Primary,  or Server(Name) for a command of the server
//!     frees: Something,              exactly for writes without DENYOOM
//!     timeout: Seconds(last_word),   exactly for BLOCKING commands
//!     tips: ["…"],                   where Redis gives some
//!     help: ["FORM", "    Text."],   for every subcommand except HELP
//!     subcommands: { rows },
//! }
//! ```
//! The columns are the fields of [`CommandSpec`]. [`super::syntax`] has the grammar of the syntax.
//! A key is a constructor of `KeySpec` with its flags. A row that lacks a column does not compile.

use crate::command::call::Run;
use crate::command::place::Placement;
use crate::command::spec::CommandSpec;
use crate::command::spec::flag::{BLOCKING, DENYOOM, READONLY, WRITE};

/// Defines `COMMANDS`, the rows of one family.
macro_rules! commands {
    (@option) => { None };
    (@option $value:expr) => { Some($value) };
    (@rows $prefix:expr; $($name:literal $syntax:literal {
        summary: $summary:literal,
        group: $group:literal, since: $since:literal, cost: $cost:literal,
        arity: $arity:literal, flags: [$($flag:ident)*], acl: [$($category:ident)*],
        keys: [$(
            $find:ident($($at:expr),*) [$($key_flag:ident)*] $(.$with:ident($detail:expr))*
        ),* $(,)?],
        $(properties: [$($property:ident)*],)?
        run: $runner:ident $(($handler:expr))?, place: $place:ident,
        $(frees: $frees:ident,)?
        $(timeout: $unit:ident($timeout_at:expr),)?
        $(tips: [$($tip:literal),* $(,)?],)?
        $(help: [$($help:literal),* $(,)?],)?
        $(subcommands: {$($subcommands:tt)*},)?
    })*) => {
        &[$(checked(CommandSpec {
            name: $name,
            full_name: concat!($prefix, $name),
            syntax: $syntax,
            summary: $summary,
            group: $group,
            since: $since,
            cost: $cost,
            arity: $arity,
            flags: 0 $(| $crate::command::spec::flag::$flag)*,
            categories: 0 $(| $crate::command::spec::category::$category)*,
            keys: &[$($crate::command::spec::KeySpec {
                flags: &[$(stringify!($key_flag)),*],
                ..$crate::command::spec::KeySpec::$find($($at),*)$(.$with($detail))*
            }),*],
            properties: $crate::command::property::Properties::of(&[
                $($($crate::command::property::Property::$property),*)?
            ]),
            run: $crate::command::call::Run::$runner $(($handler))?,
            placement: $crate::command::place::Placement::$place,
            frees: commands!(@option $($crate::command::spec::Frees::$frees)?),
            timeout: commands!(@option $($crate::command::spec::Timeout::$unit($timeout_at))?),
            tips: &[$($($tip),*)?],
            help: &[$($($help),*)?],
            subcommands: commands!(@rows concat!($name, "|"); $($($subcommands)*)?),
        })),*]
    };
    ($($name:literal $syntax:literal $columns:tt)*) => {
        pub(super) static COMMANDS: &[$crate::command::spec::CommandSpec] = {
            use $crate::command::{spec::CommandSpec, table::row::checked};
            commands!(@rows ""; $($name $syntax $columns)*)
        };
    };
}
pub(crate) use commands;

/// Checks at compile time the columns that depend on each other.
pub(crate) const fn checked(spec: CommandSpec) -> CommandSpec {
    let may_free = spec.has(WRITE) && !spec.has(DENYOOM);
    assert!(spec.frees.is_some() == may_free, "`frees` goes with WRITE without DENYOOM");
    assert!(spec.timeout.is_some() == spec.has(BLOCKING), "`timeout` goes with BLOCKING");
    let is_subcommand = spec.full_name.len() != spec.name.len();
    let needs_help = is_subcommand && !matches!(spec.name.as_bytes(), b"help");
    assert!(!needs_help || !spec.help.is_empty(), "a subcommand needs `help`");
    if matches!(spec.run, Run::Engine(_)) {
        let fits = match spec.placement {
            Placement::Primary => spec.has(WRITE | READONLY),
            Placement::Read => spec.has(READONLY) && !spec.has(WRITE),
            Placement::Node => !spec.has(WRITE | READONLY),
            _ => false,
        };
        assert!(fits, "`place` contradicts the flags");
    }
    spec
}
