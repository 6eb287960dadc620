//! Functions that accept the arguments of two releases.

use runtime::error::MachineError;
use runtime::{Config, CoreId, Drives, Running, RuntimeError};
use server_core::core::Core;

use crate::glue::DrivenCore;

/// As [`runtime::run`], and also for a bare [`Core`], which implemented [`Drives`] until 0.3.
pub fn run<M, F: MakeMachine<M>>(
    config: Config,
    make_machine: F,
    on_ready: impl FnOnce(&Running),
) -> Result<(), RuntimeError> {
    runtime::run(config, move |core| make_machine(core).map(F::wrap), on_ready)
}

/// As [`runtime::start`], and also for a bare [`Core`].
pub fn start<M, F: MakeMachine<M>>(
    config: Config,
    make_machine: F,
) -> Result<Running, RuntimeError> {
    runtime::start(config, move |core| make_machine(core).map(F::wrap))
}

/// A function that makes the machine `M`, or a bare core if `M` is [`BareCore`].
pub trait MakeMachine<M>:
    Fn(CoreId) -> Result<<Self as MakeMachine<M>>::Made, MachineError> + Send + Sync + 'static
{
    type Made;
    type Driven: Drives;

    fn wrap(machine: Self::Made) -> Self::Driven;
}

impl<M: Drives, F> MakeMachine<M> for F
where
    F: Fn(CoreId) -> Result<M, MachineError> + Send + Sync + 'static,
{
    type Made = M;
    type Driven = M;

    fn wrap(machine: M) -> M {
        machine
    }
}

/// Stands for [`Core`]. Only for a type of this crate does Rust know that it lacks [`Drives`].
pub enum BareCore {}

impl<F> MakeMachine<BareCore> for F
where
    F: Fn(CoreId) -> Result<Core, MachineError> + Send + Sync + 'static,
{
    type Made = Core;
    type Driven = DrivenCore;

    fn wrap(core: Core) -> DrivenCore {
        DrivenCore(core)
    }
}

/// Joins ACL rules into one line. They are bytes since version 0.3, and were text before.
pub fn join_rules<R: Rule>(rules: &[R]) -> R {
    let rules: Vec<Vec<u8>> = rules.iter().map(|rule| rule.as_ref().to_vec()).collect();
    R::from_line(base::config::access::join_rules(&rules))
}

pub trait Rule: AsRef<[u8]> {
    fn from_line(line: Vec<u8>) -> Self;
}

impl Rule for Vec<u8> {
    fn from_line(line: Vec<u8>) -> Vec<u8> {
        line
    }
}

impl Rule for String {
    fn from_line(line: Vec<u8>) -> String {
        String::from_utf8_lossy(&line).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_core_is_accepted_by_run_and_start() {
        type Make = fn(usize) -> Result<Core, MachineError>;
        let _ = |config, make: Make| run(config, move |id| make(id.0.into()), |_| {});
        let _ = |config, make: Make| start(config, move |id| Ok(DrivenCore(make(id.0.into())?)));
    }

    #[test]
    fn text_rules_are_joined_as_text() {
        assert_eq!(join_rules(&["on".to_owned(), "+get".to_owned()]), "on +get");
    }
}
