//! Fuzzes ACL rules. A user must round-trip through its record and its ACL file line, with the same
//! description and the same verdict on any command.

use base::acl::check::Request;
use base::acl::commands::CATEGORIES;
use base::acl::file;
use base::acl::record::Record;
use base::acl::selector::ParseOptions;
use base::acl::user::User;
use engine::args::OwnedArgs;
use engine::command::spec::CommandSpec;
use engine::command::table;
use engine::rng::Rng;

const RULES: &str = "on off nopass resetpass reset clearselectors skip-sanitize-payload >a <a >b \
    allkeys resetkeys ~* ~a ~a* ~[ab] ~ %R~* %W~* %RW~* %R~a* %w~b %R allchannels resetchannels \
    &* &a &a* & alldbs resetdbs db=0 db=1,2 db=99 +@all +@all -@all allcommands +select|1 +get|a \
    resetlogin login=password login=iam login=certificate login=jwt:a login=jwt:a:b:* \
    maxclients=3 maxclients=0 maxrate=1000000000 maxrate=-1 \
    +debug|object -module|load -ft.search +@json ( ) (+@all ~a) \
    #ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb";
const ARGUMENTS: &str =
    "a b ab a* 0 1 2 -1 9223372036854775807 store storedist by get keys streams db";
const ODD_BYTES: &[u8] = b"() |@*\"'\\#\n\r\t\x0b\x0c\0\xff";

pub fn case(seed: u64) {
    let rng = &mut Rng::new(seed);
    let all: Vec<_> = table::all().flat_map(|top| top.subcommands.iter().chain([top])).collect();
    // Use few commands, so that rules often match them.
    let mut specs: Vec<_> = (0..6).map(|_| pick(rng, &all)).collect();
    specs.extend([&b"get"[..], b"select"].into_iter().filter_map(table::find));
    let parse_options =
        |rng: &mut Rng| ParseOptions { grants_channels: rng.below(2) == 0, is_stored: false };
    let mut user = User::new(b"u", parse_options(rng));
    for _ in 0..rng.below(24) {
        let rules: Vec<_> = (0..=rng.below(3)).map(|_| rule(rng, &specs)).collect();
        user = user
            .clone()
            .with_rules(rules.iter().map(Vec::as_slice), parse_options(rng))
            .unwrap_or(user);
    }
    let mut record = Record::of(user.clone()).encode();
    let mut copies = vec![Record::decode(b"u", &record).user.expect("it is not deleted")];
    if let Ok(line) = String::from_utf8(user.line()) {
        copies.extend(file::parse("file", &line, parse_options(rng)).expect(&line));
    }
    for copy in copies {
        compare(rng, &specs, &user, &copy);
    }
    damage(rng, &mut record);
    Record::decode(b"u", &record);
}

fn compare(rng: &mut Rng, specs: &[&'static CommandSpec], user: &User, copy: &User) {
    let line = user.line().escape_ascii().to_string();
    assert_eq!(copy.line().escape_ascii().to_string(), line);
    let arguments: Vec<_> = ARGUMENTS.split(' ').collect();
    for spec in specs {
        let count = spec.arity.unsigned_abs() as usize
            + usize::from(spec.arity < 0) * rng.below(6) as usize;
        let command =
            spec.full_name.split('|').chain(std::iter::repeat_with(|| pick(rng, &arguments)));
        let command = OwnedArgs::from_words(command.take(count).map(str::as_bytes));
        let request = Request { spec, args: command.as_args(), db: rng.below(3) as u16 };
        let decision = |user| {
            let denial = request.check(user).map_err(|denial| request.explain_fully(user, denial));
            (denial, request.check_patterns(user))
        };
        assert_eq!(decision(user), decision(copy), "{spec:?} by {line}");
        assert!(user.is_limited() || decision(user) == (Ok(()), Ok(())), "{spec:?} by {line}");
    }
}

fn rule(rng: &mut Rng, specs: &[&CommandSpec]) -> Vec<u8> {
    let sign = pick(rng, b"+-") as char;
    let mut text: Vec<u8> = match rng.below(10) {
        0 => [&b"("[..], &rule(rng, specs), b" ", &rule(rng, specs), b")"].concat(),
        1 => format!("{sign}@{}", pick(rng, &CATEGORIES).0).into(),
        2 => format!("{sign}{}", pick(rng, specs).full_name).into(),
        3 => format!("{sign}{}", pick(rng, specs).full_name.split('|').next().unwrap_or("")).into(),
        _ => pick(rng, &RULES.split(' ').collect::<Vec<_>>()).into(),
    };
    if rng.below(8) == 0 {
        damage(rng, &mut text);
    }
    text
}

fn damage(rng: &mut Rng, text: &mut Vec<u8>) {
    let at = rng.below(text.len() as u64 + 1) as usize;
    match rng.below(4) {
        0 => text.truncate(at),
        1 => text.insert(at, rng.next_u64() as u8),
        _ => text.insert(at, pick(rng, ODD_BYTES)),
    }
}

fn pick<T: Copy>(rng: &mut Rng, items: &[T]) -> T {
    items[rng.below(items.len() as u64) as usize]
}
