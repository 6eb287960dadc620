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
fn protected_calls_are_those_of_the_prelude() {
    for (source, reply) in [
        ("return select(2, pcall(error, {err = 'text'}))", "$4\r\ntext\r\n"),
        ("return select(2, xpcall(function(...) return select('#', ...) end, type, 1))", ":0\r\n"),
        ("-- pcall", "$-1\r\n"),
    ] {
        assert_eq!(run(&mut Sandbox::default(), source, "").unwrap(), reply, "{source}");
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
fn script_sees_nothing_of_the_previous_keys_and_arguments() {
    let mut sandbox = Sandbox::default();
    let source = "local seen = 0
        for _, words in pairs({KEYS, ARGV}) do
          for _ in pairs(words) do seen = seen + 1 end
          seen = seen + (getmetatable(words) and 100 or 0)
          setmetatable(words, {__metatable = 1}).field, words[#words + 1] = 1, 1
        end
        if ARGV[1] == 'pause' then redis.call('PING') end
        return {seen, #ARGV, ARGV[1]}";
    let function = sandbox.load(&Bytecode::compile(source.as_bytes()).unwrap());
    let mut host = Impatient { questions_left: 300, has_paused: false };
    let mut step = |sandbox: &mut Sandbox, place: &mut Option<Box<Run>>| {
        let mut out = Vec::new();
        sandbox.resume(place, &mut host, &mut Reply::new(&mut out, Protocol::Resp2));
        String::from_utf8(out).unwrap()
    };
    let start = |sandbox: &mut Sandbox, word: &str, count: usize| {
        let words = OwnedArgs::from_words(vec![word.as_bytes(); count]);
        sandbox.start(&function, &Callee::Script(sha_of(b"")), words.as_args(), 1)
    };
    for count in [5, 3, 2, 40, 2, 9] {
        let expected = |word| format!("*3\r\n:{count}\r\n:{count}\r\n$5\r\n{word}\r\n");
        let mut paused = start(&mut sandbox, "pause", count);
        assert_eq!(step(&mut sandbox, &mut paused), "");
        for word in ["first", "again"] {
            let mut place = start(&mut sandbox, word, count);
            assert_eq!(step(&mut sandbox, &mut place), expected(word));
        }
        assert_eq!(step(&mut sandbox, &mut paused), expected("pause"));
    }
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
        "table.insert({}, -2e9, 1)",
    ] {
        let mut place = start(&mut sandbox, &format!("{common} {body}"), "");
        (0..5).for_each(|_| _ = step_on_fiber(&mut sandbox, &mut place));
        assert_eq!(place.is_none(), body == "return wide", "{body}");
        if let Some(run) = place {
            sandbox.abandon(*run);
        }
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

/// Runs a script to its next pause. Returns its reply so far.
fn step_on_fiber(sandbox: &mut Sandbox, place: &mut Option<Box<Run>>) -> Vec<u8> {
    let (mut host, mut out) = (Impatient { questions_left: 9, has_paused: true }, Vec::new());
    place.iter_mut().for_each(|run| run.allow_any_pause());
    sandbox.resume(place, &mut host, &mut Reply::new(&mut out, Protocol::Resp2));
    out
}

#[test]
fn scripts_that_pause_in_native_code_keep_their_values_and_error_handlers() {
    let source = "local t, n = {}, tonumber(ARGV[1])
        for i = 1, n do t[i] = tostring(i * 7919 % n) end
        table.sort(t)
        t = cmsgpack.unpack(cmsgpack.pack(cjson.decode(cjson.encode(t))))
        local _, count = table.concat(t, ','):gsub('%d+', '<%0>')
        local _, raised = pcall(table.foreach, t, function(i, text)
          if coroutine.wrap(redis.call)(text) ~= text or i == n then error({i}) end
        end)
        return count + raised[1] + ARGV[1]";
    let mut sandbox = Sandbox::default();
    let mut runs = ["5000", "4200", "4600"].map(|count| {
        let mut place = start(&mut sandbox, source, count);
        (step_on_fiber(&mut sandbox, &mut place), place)
    });
    while runs.iter().any(|(_, place)| place.is_some()) {
        for (out, place) in &mut runs {
            out.extend(step_on_fiber(&mut sandbox, place));
        }
    }
    let replies = runs.map(|(out, _)| String::from_utf8(out).unwrap());
    assert_eq!(replies, [":15000\r\n", ":12600\r\n", ":13800\r\n"]);
}

#[test]
fn syntax_of_luau_keeps_its_meaning() {
    for source in [
        r"return '\x41\z  \u{42}'",
        "local function f(arg, ...) return arg .. ... end return f('A', 'B')",
        "local arg = 'AB' local function f(...): string return arg end return f()",
    ] {
        assert_eq!(run(&mut Sandbox::default(), source, "").unwrap(), "$2\r\nAB\r\n");
    }
}

#[test]
fn result_of_few_long_strings_pauses() {
    let mut sandbox = Sandbox::default();
    let mut place =
        start(&mut sandbox, "local v = ARGV[1] return {v, v, v, v, v, v}", &"x".repeat(1 << 20));
    let mebibytes = [(); 2].map(|()| step_on_fiber(&mut sandbox, &mut place).len() >> 20);
    assert!(mebibytes == [4, 2] && place.is_none());
}

#[test]
fn searches_and_sorts_of_long_strings_poll_the_host() {
    for body in [
        "for i = 1, 99 do long:find('b') end",
        "local t = {} for i = 1, 20 do t[i] = long end table.sort(t)",
    ] {
        let (mut sandbox, source) = (Sandbox::default(), format!("local long = ARGV[1] {body}"));
        let mut place = start(&mut sandbox, &source, &"a".repeat(1 << 20));
        (0..5).for_each(|_| _ = step_on_fiber(&mut sandbox, &mut place));
        sandbox.abandon(*place.expect(body));
    }
}

#[test]
fn plain_search_is_linear_and_agrees_with_patterns() {
    let source = "local text = ('ab.'):rep(500)
        for _, from in ipairs({-9999, -3, -2, 0, 1, 2, 2.5, 1498, 1499, 1501, 2^40}) do
          local function found(what, plain)
            return table.concat({text:find(what, from, plain)}, ' ')
          end
          assert(found('ab') == found('[a]b') and found('.a', true) == found('%.a'))
        end
        return (('a'):rep(4e6) .. 'b'):find(('a'):rep(1e6) .. 'b')";
    assert_eq!(run(&mut Sandbox::default(), source, "").unwrap(), ":3000001\r\n");
}

#[test]
fn top_level_is_not_a_coroutine() {
    let source = "return type(coroutine.running()) .. type(coroutine.wrap(coroutine.running)())";
    assert_eq!(run(&mut Sandbox::default(), source, "").unwrap(), "$9\r\nnilthread\r\n");
}

/// Each script takes about 850 MB.
#[test]
fn stack_at_the_limit_of_luau_causes_an_error() {
    let common = "local packed, wide = string.rep('\\1', 7000), {}
        for i = 1, 6000 do wide[i] = i end
        local depth = 0
        local function descend(...)
          depth = depth + 1
          if depth > 5000 then call(packed) end
          return 1 + descend(...)
        end";
    let mut sandbox = Sandbox::default();
    let mut reply_to = |call: &str, body: &str| {
        let source = format!("local call = {call} {common} {body}");
        let (mut place, mut out) = (start(&mut sandbox, &source, ""), Vec::new());
        let mut host = Impatient { questions_left: usize::MAX, has_paused: false };
        let mut reply = Reply::new(&mut out, Protocol::Resp2);
        while sandbox.resume(&mut place, &mut host, &mut reply) == Pace::Pause {}
        (0..10_000)
            .for_each(|_| sandbox.has_garbage().then(|| sandbox.collect_slice()).map_or((), drop));
        String::from_utf8(out).unwrap()
    };
    let caught = reply_to("cmsgpack.unpack", "return select(2, pcall(descend, unpack(wide)))");
    assert!(caught.contains("stack overflow"), "{caught}");
    let uncaught = reply_to("type", "return descend(unpack(wide))");
    assert!(uncaught.starts_with("-") && uncaught.contains("memory"), "{uncaught}");
    assert_eq!(reply_to("type", "return 1"), ":1\r\n");
}
