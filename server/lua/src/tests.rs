//! Pauses and stops. The transcripts compare the libraries and errors with real servers.

use engine::args::{Args, OwnedArgs};
use engine::reply::{Protocol, Reply};

use crate::{Bytecode, Callee, Host, Pace, Run, Sandbox, sha_of};

/// Pauses wherever it can, echoes commands, and stops after a number of polls.
struct Impatient {
    questions_left: usize,
    has_paused: bool,
}

impl Host for Impatient {
    fn call(
        &mut self,
        args: Args<'_>,
        protocol: Protocol,
        reply: &mut Vec<u8>,
        can_pause: bool,
    ) -> Pace {
        self.has_paused = can_pause && !self.has_paused;
        Reply::new(reply, protocol).bulk(args.at(0));
        if self.has_paused { Pace::Pause } else { Pace::Go }
    }

    fn pace(&mut self, _: bool) -> Pace {
        self.questions_left -= 1;
        match self.questions_left {
            0 => Pace::Stop,
            _ => Pace::Pause,
        }
    }

    fn clock_s(&mut self) -> f64 {
        0.0
    }

    fn seed(&mut self) -> u32 {
        0
    }

    fn log(&mut self, _: u8, _: &[u8]) {}
}

fn start(sandbox: &mut Sandbox, source: &str, word: &str) -> Option<Box<Run>> {
    let function = sandbox.load(&Bytecode::compile(source.as_bytes()).unwrap());
    let words = OwnedArgs::from_words([word.as_bytes()]);
    let run = sandbox.start(&function, &Callee::Script(sha_of(b"")), words.as_args(), 0);
    sandbox.unload(function);
    run
}

/// The reply, unless the script is stopped. Another script runs in each pause.
fn run(sandbox: &mut Sandbox, source: &str, word: &str) -> Option<String> {
    let (mut place, mut out) = (start(sandbox, source, word), Vec::new());
    let mut host = Impatient { questions_left: 300, has_paused: false };
    loop {
        match sandbox.resume(&mut place, &mut host, &mut Reply::new(&mut out, Protocol::Resp2)) {
            Pace::Go => return Some(String::from_utf8_lossy(&out).into()),
            Pace::Stop => return None,
            Pace::Pause => assert_eq!(run(sandbox, "return #ARGV[1]", "").unwrap(), ":0\r\n"),
        }
    }
}

#[test]
fn paused_script_keeps_its_words_and_handlers() {
    let source = "local sum = 0
        for i = 1, 100 do
          local _, word = pcall(redis.call, ARGV[1])
          local ok, raised = pcall(function() for j = 1, 200 do end error({redis.call(i)}) end)
          sum = sum + word + raised[1] + coroutine.wrap(redis.call)(1)
        end
        return sum";
    assert_eq!(run(&mut Sandbox::default(), source, "7").unwrap(), ":5850\r\n");
}

#[test]
fn endless_script_is_stopped_wherever_it_loops() {
    let mut sandbox = Sandbox::default();
    let common = "local function spin() while true do end end
        local wide = {} for i = 1, 15 do wide = {wide, wide, wide, wide, wide, wide} end";
    for body in [
        "spin()",
        "while true do pcall(spin) end",
        "while true do xpcall(error, spin) end",
        "while true do coroutine.resume(coroutine.create(spin)) end",
        "table.sort({1, 2}, function() while true do pcall(spin) end end)",
        "return setmetatable({}, {__index = spin}).x",
        "while true do pcall(string.find, ('a'):rep(99), ('a*'):rep(99) .. 'b') end",
        "while true do pcall(cjson.encode, wide) end",
        "cmsgpack.pack(wide)",
        "return wide",
        "loadstring('while true do end')()",
    ] {
        assert_eq!(run(&mut sandbox, &format!("{common} {body}"), ""), None, "{body}");
        assert_eq!(run(&mut sandbox, "return 0.1 + 0.2 .. ''", "").unwrap(), "$3\r\n0.3\r\n");
    }
}

#[test]
fn garbage_of_a_large_script_is_collected_without_another() {
    let mut sandbox = Sandbox::default();
    assert!(
        run(&mut sandbox, "return #('x'):rep(2^31)", "").unwrap().contains("not enough memory")
    );
    assert_eq!(run(&mut sandbox, "return #('x'):rep(2e7)", "").unwrap(), ":20000000\r\n");
    for _ in 0..1000 {
        if sandbox.has_garbage() {
            sandbox.collect_slice();
        }
    }
    assert!(sandbox.used_bytes() < 2 << 20 && !sandbox.has_garbage());
}
