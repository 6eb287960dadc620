//! Regular expressions in JSONPath filters. Matching takes linear time, and its worst case is
//! charged to the budget before it runs.

use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{Compiler, Config, WhichCaptures};
use regex_syntax::hir::{Hir, HirKind, Look};

use crate::error::{Budget, Error, Result};
use crate::limits::{PATTERN_BYTES_MAX, PATTERN_COMPILED_BYTES_MAX, PATTERNS_CACHED_MAX};
use crate::value::Text;

/// Folding the case of all of Unicode takes milliseconds.
const FOLDED_CLASS_STEPS: usize = 400_000;
const CLASS_STEPS: usize = 1_000;

/// The patterns that one evaluation has compiled, each with whether it must match a whole string.
#[derive(Default)]
pub(super) struct Patterns(Vec<(Vec<u8>, bool, Option<Compiled>)>);

struct Compiled {
    vm: PikeVM,
    cache: Cache,
    active_states_max: usize,
}

impl Patterns {
    /// An invalid pattern matches nothing (RFC 9535, 2.4.6).
    pub(super) fn is_match(
        &mut self,
        pattern: Text<'_>,
        is_full_match: bool,
        text: Text<'_>,
        budget: &mut Budget,
    ) -> Result<bool> {
        budget.spend(4 + pattern.bytes.len() / 64)?;
        let cached = self.0.iter().position(|it| it.0 == pattern.bytes && it.1 == is_full_match);
        if cached.is_none() {
            let compiled = compile(pattern.bytes, is_full_match, budget)?;
            self.0.truncate(PATTERNS_CACHED_MAX - 1);
            self.0.push((pattern.bytes.into(), is_full_match, compiled));
        }
        let at = cached.unwrap_or(self.0.len() - 1);
        let Some(compiled) = &mut self.0[at].2 else { return Ok(false) };
        budget.spend((text.bytes.len() + 1).saturating_mul(1 + compiled.active_states_max / 4))?;
        Ok(compiled.vm.is_match(&mut compiled.cache, text.bytes))
    }
}

#[inline(never)]
fn compile(pattern: &[u8], is_full_match: bool, budget: &mut Budget) -> Result<Option<Compiled>> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(Error::PatternTooLarge);
    }
    let pattern = String::from_utf8_lossy(pattern);
    budget.spend(parsing_steps(&pattern))?;
    let Ok(mut hir) = regex_syntax::ParserBuilder::new().nest_limit(64).build().parse(&pattern)
    else {
        return Ok(None);
    };
    if is_full_match {
        hir = Hir::concat(vec![Hir::look(Look::Start), hir, Hir::look(Look::End)]);
    }
    // A byte of the automaton costs about one step.
    let bytes_max = PATTERN_COMPILED_BYTES_MAX.min(budget.left());
    let config = Config::new().nfa_size_limit(Some(bytes_max)).which_captures(WhichCaptures::None);
    let automaton = Compiler::new().configure(config).build_from_hir(&hir).ok();
    let Some(vm) = automaton.and_then(|it| PikeVM::new_from_nfa(it).ok()) else {
        budget.spend(PATTERN_COMPILED_BYTES_MAX)?;
        return Err(Error::PatternTooLarge);
    };
    budget.spend(vm.get_nfa().memory_usage())?;
    Ok(Some(Compiled { cache: vm.create_cache(), vm, active_states_max: active_states_max(&hir) }))
}

/// An upper bound, in which large character classes dominate.
fn parsing_steps(pattern: &str) -> usize {
    let count = |part: &str| pattern.matches(part).count();
    let sets_flag =
        |rest: &str| rest.chars().take_while(char::is_ascii_alphabetic).any(|it| it == 'i');
    let may_fold_much = pattern.split('?').skip(1).any(sets_flag)
        && (!pattern.is_ascii() || count("\\") + count("[^") + count(":^") > 0);
    let folded = if may_fold_much { count("[") + count("\\p") + count("\\P") } else { 0 };
    16 * pattern.len() + CLASS_STEPS * (1 + count("\\")) + FOLDED_CLASS_STEPS * folded
}

/// How many states can be active at once.
fn active_states_max(hir: &Hir) -> usize {
    match hir.kind() {
        HirKind::Literal(literal) => {
            literal.0.iter().filter(|byte| Some(*byte) == literal.0.first()).count()
        }
        HirKind::Repetition(repetition) => {
            let times = repetition.max.unwrap_or(repetition.min).max(1);
            active_states_max(&repetition.sub).saturating_add(1).saturating_mul(times as usize)
        }
        kind => kind.subs().iter().map(active_states_max).fold(1, usize::saturating_add),
    }
}
