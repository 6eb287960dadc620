//! Loads and runs the scripts of one core.

use std::sync::LazyLock;

use engine::args::Args;
use engine::reply::Reply;

use crate::host::{Callee, Host, Pace, Session};
use crate::library::{LIBRARIES, PRELUDE};
use crate::limits::{BUFFER_KEPT_BYTES_MAX, IDLE_GARBAGE_BYTES_MAX, MEMORY_BYTES_MAX};
use crate::registration::{self, Registered};
use crate::replies::{write_elements, write_value};
use crate::stack::{Bytecode, Value};
use crate::state::{Ending, Exit, Frame, Function, Resumed, State, Thread};
use crate::wording::{name_called_field, reword, with_number};

pub struct Sandbox {
    state: State,
    /// The last finished run, kept for reuse.
    spare: Option<Box<Run>>,
    /// Memory after the last collection that [`Sandbox::collect_slice`] made.
    collected_bytes: usize,
    gc_cycles_left: u8,
    version: [u8; 3],
}

/// A running or paused script.
pub struct Run {
    thread: Thread,
    session: Session,
    callee: Callee,
    uses_fiber: bool,
}

impl Run {
    /// Lets the run also pause inside sorts, patterns, codecs, metamethods and coroutines.
    pub fn allow_any_pause(&mut self) {
        self.uses_fiber = true;
    }
}

impl Default for Sandbox {
    fn default() -> Sandbox {
        static CODE: LazyLock<Bytecode> =
            LazyLock::new(|| Bytecode::compile(PRELUDE.as_bytes()).expect("the prelude compiles"));
        Sandbox {
            state: State::new(LIBRARIES, &CODE),
            spare: None,
            collected_bytes: 0,
            gc_cycles_left: 0,
            version: [0; 3],
        }
    }
}

impl Sandbox {
    pub fn load(&mut self, code: &Bytecode) -> Function {
        self.state.load(code)
    }

    /// Runs the top level of a library. `None` if the host has not let it run to its end.
    pub fn open_library(
        &mut self,
        code: &Bytecode,
        host: &mut dyn Host,
    ) -> Option<Result<Registered, Vec<u8>>> {
        let (mut thread, mut session) = (self.state.prepare_library(code), Session::default());
        let resumed =
            self.state.resume(
                &mut thread,
                &mut session,
                host,
                false,
                |frame, ending| match ending {
                    Ending::Returned => registration::read(frame),
                    Ending::Failed { .. } => Err(error_text(frame)),
                },
            );
        self.state.drop_thread(thread);
        if let Resumed::Ended(result) = resumed { Some(result) } else { None }
    }

    pub fn unload(&mut self, function: Function) {
        self.state.unload(function);
    }

    /// Creates a run, which must be resumed before any other. The first `key_count` arguments are
    /// KEYS. `None` if the arguments exceed the script memory limit.
    pub fn start(
        &mut self,
        function: &Function,
        callee: &Callee,
        args: Args<'_>,
        key_count: usize,
    ) -> Option<Box<Run>> {
        const SLOT_BYTES: usize = 64;
        if self.used_bytes() + args.span_bytes() + args.len() * SLOT_BYTES > MEMORY_BYTES_MAX {
            return None;
        }
        let mut run = self.spare.take().unwrap_or_else(|| {
            Box::new(Run {
                thread: self.state.new_thread(),
                session: Session::default(),
                callee: callee.clone(),
                uses_fiber: false,
            })
        });
        run.callee = callee.clone();
        run.uses_fiber = false;
        self.state.prepare(&mut run.thread, function, callee.is_function(), args, key_count);
        Some(run)
    }

    /// Continues a run. [`Pace::Go`] means that it finished and wrote its reply. The run stays in
    /// `slot` only after [`Pace::Pause`].
    pub fn resume(
        &mut self,
        slot: &mut Option<Box<Run>>,
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) -> Pace {
        let Some(mut run) = slot.take() else { return Pace::Stop };
        let Run { thread, session, callee, uses_fiber } = &mut *run;
        match self.state.resume(thread, session, host, *uses_fiber, |frame, ending| match ending {
            Ending::Returned => Ok(write_result(frame, reply)),
            Ending::Failed { line } => Err((error_text(frame), line)),
        }) {
            Resumed::Ended(result) => {
                let pace = result.unwrap_or_else(|(text, line)| {
                    if self.state.is_out_of_memory() {
                        host.on_exhausted();
                    }
                    reply.error(match line {
                        Some(line) => locate_error(text, line as usize, callee, host),
                        None => text,
                    });
                    Pace::Go
                });
                self.recycle(run);
                pace
            }
            Resumed::Paused => {
                *slot = Some(run);
                Pace::Pause
            }
            Resumed::Stopped => {
                if self.state.is_out_of_memory() {
                    host.on_exhausted();
                }
                self.abandon(*run);
                Pace::Stop
            }
        }
    }

    pub fn abandon(&mut self, run: Run) {
        self.state.drop_thread(run.thread);
    }

    pub fn used_bytes(&self) -> usize {
        self.state.used_bytes()
    }

    /// The part of [`Sandbox::used_bytes`] that belongs to function libraries.
    pub fn function_bytes(&self) -> usize {
        self.state.function_bytes()
    }

    /// Sets `redis.REDIS_VERSION` and `redis.REDIS_VERSION_NUM`.
    #[inline]
    pub fn set_version(&mut self, version: [u8; 3]) {
        if self.version != version {
            self.version = version;
            let [major, minor, patch] = version;
            let text = format!("{major}.{minor}.{patch}");
            let number = u32::from_be_bytes([0, major, minor, patch]);
            self.state.set_constant(c"REDIS_VERSION", Value::Bytes(text.as_bytes()));
            self.state.set_constant(c"REDIS_VERSION_NUM", Value::Number(number.into()));
        }
    }

    /// Whether scripts may have left much garbage. Luau collects only while they allocate.
    pub fn has_garbage(&self) -> bool {
        self.gc_cycles_left > 0
            || self.used_bytes() > 2 * self.collected_bytes + IDLE_GARBAGE_BYTES_MAX
    }

    pub fn collect_slice(&mut self) {
        if self.gc_cycles_left == 0 {
            // The current cycle may have marked objects that have since become garbage.
            self.gc_cycles_left = 2;
        }
        self.gc_cycles_left -= u8::from(self.state.collect_step());
        self.collected_bytes = self.used_bytes();
    }

    fn recycle(&mut self, mut run: Box<Run>) {
        let Session { protocol, random, json, args: words, reply, .. } = &mut run.session;
        (*protocol, *random, *json) = Default::default();
        if words.memory_bytes() + reply.capacity() > BUFFER_KEPT_BYTES_MAX {
            (*words, *reply) = Default::default();
        }
        if let Some(other) = self.spare.replace(run) {
            self.abandon(*other);
        }
    }
}

fn write_result(frame: &mut Frame<'_>, reply: &mut Reply<'_>) -> Pace {
    if frame.stack.arguments() == 0 {
        reply.null();
        return Pace::Go;
    }
    let written = match frame.session.paused_result.take() {
        Some(remaining) => write_elements(frame, 1, remaining, 1, reply),
        None => {
            frame.session.result_start = reply.position();
            write_value(frame, 1, 0, reply)
        }
    };
    match written {
        Ok(()) => {}
        Err(Exit::Pause) => return Pace::Pause,
        Err(Exit::Error(text)) => {
            frame.host.on_exhausted();
            reply.truncate(frame.session.result_start);
            reply.error(format!("ERR {text}"));
        }
        Err(_) => return Pace::Stop,
    }
    Pace::Go
}

#[cold]
fn locate_error(text: Vec<u8>, line: usize, callee: &Callee, host: &dyn Host) -> Vec<u8> {
    let named = host.source(callee).and_then(|source| name_called_field(&text, source, line));
    let chunk = if callee.is_function() { "user_function" } else { "user_script" };
    let location = format!(" script: {}, on @{chunk}:{line}.", callee.name().escape_ascii());
    [named.unwrap_or(text), location.into_bytes()].concat()
}

fn error_text(Frame { stack, .. }: &mut Frame<'_>) -> Vec<u8> {
    let top = stack.top();
    let plain = |text: &str| format!("ERR {text}").into_bytes();
    match stack.get(top) {
        Value::Table => {
            let field = stack.push_field(top, c"err");
            match stack.get(field) {
                Value::Bytes(text) => text.to_vec(),
                _ => plain("unknown error"),
            }
        }
        Value::Bytes(text) => {
            reword(text).map_or_else(|| [b"ERR ", text].concat(), |text| plain(&text))
        }
        Value::Number(number) => with_number(number, 14, plain),
        Value::Boolean(flag) => plain(&flag.to_string()),
        _ => plain(stack.type_name(top)),
    }
}
