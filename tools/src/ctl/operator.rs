//! The person who runs a command: questions at a terminal, and Ctrl-C.

use std::io::{IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use tokio::signal::unix::{SignalKind, signal};

/// Asks at a terminal. Elsewhere the answer is yes, so that scripts go on working.
pub(crate) fn confirm(question: &str) -> Result<bool> {
    if !has_terminal() {
        return Ok(true);
    }
    eprint!("{question} [y/N] ");
    let answer = std::io::stdin().lines().next().transpose()?.unwrap_or_default();
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

/// For a step that does harm unless it is meant. It needs `--yes`, or an answer at a terminal.
pub(crate) fn require_consent(has_yes_flag: bool, harm: &str) -> Result<()> {
    ensure!(
        has_yes_flag || has_terminal() && confirm(&format!("warning: {harm}. Continue?"))?,
        "{harm}. The command is refused; --yes overrides that"
    );
    Ok(())
}

fn has_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Records SIGINT, SIGTERM and SIGHUP, which then no longer end the process. The default never
/// records any.
#[derive(Clone, Default)]
pub(super) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    pub(super) fn catch() -> Result<Interrupt> {
        let interrupt = Interrupt::default();
        let Interrupt(flag) = interrupt.clone();
        let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
        on_signals(&kinds, move || {
            flag.store(true, Ordering::Relaxed);
            let _ = writeln!(std::io::stderr(), "stopping at the next safe point");
        })?;
        Ok(interrupt)
    }

    pub(crate) fn has_come(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// At a terminal, lets Ctrl-C print `hint` before it ends the process.
pub(crate) fn hint_at_interrupt(hint: &'static str) -> Result<()> {
    if !has_terminal() {
        return Ok(());
    }
    on_signals(&[SignalKind::interrupt()], move || {
        let _ = writeln!(std::io::stderr(), "\ninterrupted; {hint}");
        std::process::exit(128 + SignalKind::interrupt().as_raw_value());
    })
}

fn on_signals(kinds: &[SignalKind], handler: impl Fn() + Clone + Send + 'static) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    for kind in kinds {
        let (mut signals, handler) = (runtime.block_on(async { signal(*kind) })?, handler.clone());
        runtime.spawn(async move {
            while signals.recv().await.is_some() {
                handler();
            }
        });
    }
    std::thread::Builder::new().spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(())
}
