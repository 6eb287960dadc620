//! Fuzzes Lua: mutated scripts with random arguments, and corrupt input for the codecs.
//!
//! Nothing may crash, a script stops on request, and it produces exactly one complete reply.
//! Decoded values must round-trip through their codec.

use std::sync::LazyLock;

use engine::args::{Args, OwnedArgs};
use engine::rdb::seal;
use engine::rdb_file::libraries;
use engine::reply::{Protocol, Reply};
use engine::system::library::Library;
use lua::limits::MEMORY_BYTES_MAX;
use lua::{Bytecode, Callee, Function, Host, Pace, Sandbox, sha_of};
use server_core::script::top_level::split_head;
use simulator::sim::client::parse;

use crate::differential::random::Random;
use crate::transcript::words;

/// Scripts of one case. They share a sandbox, as those of a core do.
const SCRIPTS: usize = 40;

const TOKENS: &str = "nil {} -1 0/0 2^31 -2^31 2^53 1e308 ARGV[1] ARGV _G ... pcall error cjson.null '' \
                      redis.call coroutine.yield coroutine.wrap setmetatable unpack string.rep ('x'):rep(1e5)";

const REPLIES: &[&str] = &[
    "+OK\r\n",
    "-ERR no\r\n",
    ":7\r\n",
    "$-1\r\n",
    "*2\r\n$1\r\na\r\n*0\r\n",
    "%1\r\n,1.5\r\n_\r\n",
];

const ROUND_TRIP: &str = "
    local function same(a, b, depth)
      if depth == 16 then return true end
      if type(a) == 'number' then return a ~= a or a == b or tostring(a) == tostring(b) end
      if type(a) ~= 'table' then return a == b end
      for k, v in pairs(a) do
        if type(k) ~= 'table' and not same(v, b[k], depth + 1) then return false end
      end
      return true
    end
    cjson.encode_invalid_numbers(true)
    local codecs = {[cjson.decode] = cjson.encode, [cmsgpack.unpack] = cmsgpack.pack}
    for decode, encode in pairs(codecs) do
      local ok, value = pcall(decode, ARGV[1])
      if ok then
        -- As in Redis, a key that is nested 16 deep is packed as nil.
        local is_back, back = pcall(decode, encode(value))
        assert(is_back and same(value, back, 0) or string.find(back, 'index is nil'))
      end
    end
    pcall(cmsgpack.unpack_limit, ARGV[1], #ARGV[2] % 3, #ARGV[2])
    pcall(struct.size, ARGV[2])
    pcall(struct.pack, ARGV[2], select(2, pcall(struct.unpack, ARGV[2], ARGV[1])))
    return 1";

const LIBRARY: &str = "#!lua name=\"a\"
    server.register_function{function_name = 'g', description = ('d'):rep(3),
      flags = {'no-writes', 'allow-oom'}, callback = redis.register_function}
    redis.register_function('f', function(KEYS, ARGV) ";

const ENCODED: &[&[u8]] = &[
    br#"{"a":[1,-2.5e3,true,null,{"b":"\u00e9\ud83d\ude00\n"}],"c":{},"d":[[],0x1f,inf]}"#,
    br#"[0,"x",1e-7]"#,
    b"\x83\xa1a\x94\x01\xd0\x80\xc3\xc0\xa1b\xcb?\xb9\x99\x99\x99\x99\x99\x9a\x02\xdc\0\x01\xd9\x01x",
    b"\xde\0\x01\xca?\xc0\0\0\xdd\0\0\0\x02\xcf\0\0\0\x01\0\0\0\0\xdb\0\0\0\x02ab",
];

static SOURCES: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let lines = include_str!("../../transcripts/scripts.txt").lines();
    lines.filter_map(|line| Some(words(line.strip_prefix("> EVAL ")?).ok()?.remove(0))).collect()
});

pub(crate) fn source_case(seed: u64) {
    let (mut random, mut sandbox) = (Random::new(seed), Sandbox::default());
    for _ in 0..SCRIPTS {
        let mut source = random.pick(&SOURCES).clone();
        (0..random.between(1, 3)).for_each(|_| replace_token(&mut source, &mut random));
        if random.percent(20) {
            source = damaged(&source, &mut random);
        }
        if let Ok(code) = Bytecode::compile(&source)
            && let Some(reply) = run(&mut sandbox, &code, &mut random)
        {
            assert_eq!(parse(&reply).map(|parsed| Some(parsed?.1)), Ok(Some(reply.len())));
        }
    }
}

/// Loads and calls a corrupt FUNCTION RESTORE payload that has a valid checksum.
pub(crate) fn library_case(seed: u64) {
    let (mut random, mut sandbox) = (Random::new(seed), Sandbox::default());
    for _ in 0..SCRIPTS {
        let payload = payload(&mut random);
        for source in libraries::sources(&payload).unwrap_or_default() {
            let Ok(Ok(code)) = split_head(&source).map(|(_, body)| Bytecode::compile(body)) else {
                continue;
            };
            let host = &mut RandomHost { random: &mut random, polls_left: 200 };
            let Some(Ok(registered)) = sandbox.open_library(&code, host) else { continue };
            let (functions, loaded): (_, Vec<_>) = registered.into_iter().unzip();
            let library = Library { source: &source, functions };
            Library::decode(&damaged(&library.encode(), &mut random));
            assert_eq!(Library::decode(&library.encode()), Some(library));
            for function in loaded {
                let callee = Callee::Function(b"f"[..].into());
                let Some(reply) = call(&mut sandbox, function, &callee, &mut random) else {
                    continue;
                };
                assert_eq!(parse(&reply).map(|parsed| Some(parsed?.1)), Ok(Some(reply.len())));
            }
        }
    }
}

fn payload(random: &mut Random) -> Vec<u8> {
    let mut source = [LIBRARY.as_bytes(), random.pick(&SOURCES).as_slice(), b" end)"].concat();
    (0..random.below(3)).for_each(|_| replace_token(&mut source, random));
    let mut payload = [&[245, 0x80], &(source.len() as u32).to_be_bytes()[..], &source].concat();
    if random.percent(40) {
        let head_bytes = *random.pick(&[8, 24, payload.len()]);
        let head = damaged(&payload[..head_bytes], random);
        payload.splice(..head_bytes, head);
    }
    seal(&mut payload, 10);
    payload
}

pub(crate) fn codec_case(seed: u64) {
    let (mut random, mut sandbox) = (Random::new(seed), Sandbox::default());
    let code = Bytecode::compile(ROUND_TRIP.as_bytes()).expect("it compiles");
    for _ in 0..10 * SCRIPTS {
        if let Some(reply) = run(&mut sandbox, &code, &mut random) {
            assert_eq!(String::from_utf8_lossy(&reply), ":1\r\n");
        }
    }
}

fn replace_token(source: &mut Vec<u8>, random: &mut Random) {
    let is_gap = |byte: &u8| b" ,(){}".contains(byte);
    let at = random.below(source.len() + 1);
    let start = source[..at].iter().rposition(is_gap).map_or(0, |gap| gap + 1);
    let end = source[at..].iter().position(is_gap).map_or(source.len(), |gap| at + gap);
    let tokens: Vec<&[u8]> = match random.percent(50) {
        true => TOKENS.split(' ').map(str::as_bytes).collect(),
        false => random.pick(&SOURCES).split(is_gap).collect(),
    };
    source.splice(start..end, random.pick(&tokens).iter().copied());
}

fn damaged(bytes: &[u8], random: &mut Random) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..random.below(3) {
        let start = random.below(bytes.len() + 1);
        let part = start..bytes.len().min(start + random.below(5));
        let new = match random.below(8) {
            0 => bytes[part.clone()].repeat(random.below(3000)),
            1 | 2 => bytes.iter().skip(random.below(start + 1)).take(3).copied().collect(),
            3 => Vec::new(),
            _ => part.clone().map(|_| random.next_u64() as u8).collect(),
        };
        bytes.splice(part, new);
    }
    bytes
}

/// The reply, unless the script had to be stopped.
fn run(sandbox: &mut Sandbox, code: &Bytecode, random: &mut Random) -> Option<Vec<u8>> {
    let function = sandbox.load(code);
    call(sandbox, function, &Callee::Script(sha_of(b"")), random)
}

fn call(
    sandbox: &mut Sandbox,
    function: Function,
    callee: &Callee,
    random: &mut Random,
) -> Option<Vec<u8>> {
    let args = [
        b"key".to_vec(),
        damaged(ENCODED[random.below(ENCODED.len())], random),
        damaged(b">!4bi3Hc2<dBc0xs", random),
    ];
    let args = OwnedArgs::from_words(args.iter().map(Vec::as_slice));
    let mut execution = sandbox.start(&function, callee, args.as_args(), 1);
    let mut out = Vec::new();
    sandbox.unload(function);
    let mut host = RandomHost { random, polls_left: 200 };
    loop {
        let pace =
            sandbox.resume(&mut execution, &mut host, &mut Reply::new(&mut out, Protocol::Resp2));
        assert!(sandbox.used_bytes() <= 2 * MEMORY_BYTES_MAX);
        if pace != Pace::Pause {
            return (pace == Pace::Go).then_some(out);
        }
    }
}

struct RandomHost<'a> {
    random: &'a mut Random,
    polls_left: usize,
}

impl Host for RandomHost<'_> {
    fn call(&mut self, _: Args<'_>, _: Protocol, reply: &mut Vec<u8>, can_pause: bool) -> Pace {
        reply.extend(self.random.pick(REPLIES).bytes());
        *self.random.weighted(&[
            (10, Pace::Go),
            (5 * u32::from(can_pause), Pace::Pause),
            (1, Pace::Stop),
        ])
    }

    fn pace(&mut self, _: bool) -> Pace {
        self.polls_left = self.polls_left.checked_sub(1).expect("a stopped script asks no more");
        if self.polls_left == 0 { Pace::Stop } else { *self.random.pick(&[Pace::Go, Pace::Pause]) }
    }

    fn clock_s(&mut self) -> f64 {
        0.0
    }

    fn seed(&mut self) -> u32 {
        self.random.next_u64() as u32
    }

    fn log(&mut self, _: u8, _: &[u8]) {}
}
