use engine::command::table::find_command;

use super::*;

fn command(words: &str) -> Vec<u8> {
    let mut out = Vec::new();
    write_command(&mut out, words.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    out
}

fn push(queue: &mut Queue, words: &str, passed: ProxiedCommand) {
    queue.push(passed, None, |text| text.extend_from_slice(&command(words)));
}

fn push_exec(queue: &mut Queue, commands: &[&str]) {
    let commands: Vec<OwnedArgs> = commands
        .iter()
        .map(|words| OwnedArgs::from_words(words.split(' ').map(str::as_bytes)))
        .collect();
    let passed = ProxiedCommand {
        kind: Kind::Exec,
        hidden: 1 + commands.len(),
        ..ProxiedCommand::default()
    };
    queue.push(passed, None, |text| write_transaction(text, &commands));
}

/// Feeds complete replies, and returns the client's output.
fn answer(queue: &mut Queue, replies: &[&str]) -> String {
    let mut out = Vec::new();
    for reply in replies {
        assert!(queue.on_piece(reply.as_bytes(), &mut out));
        queue.on_reply_end(reply.starts_with('*'), &mut out);
    }
    String::from_utf8(out).unwrap()
}

#[test]
fn replies_made_here_keep_their_place() {
    let mut queue = Queue::default();
    push(&mut queue, "SET a 1", ProxiedCommand::default());
    queue.push_said(b"+PONG\r\n".to_vec());
    push(&mut queue, "GET a", ProxiedCommand { silent: true, ..ProxiedCommand::default() });
    queue.push_said(b"+again\r\n".to_vec());
    push_exec(&mut queue, &["SET b 1", "GET b"]);
    let sent = queue.take_unsent(usize::MAX);
    let all = ["SET a 1", "GET a", "MULTI", "SET b 1", "GET b", "EXEC"].map(command).concat();
    assert_eq!(sent, all);
    assert_eq!(answer(&mut queue, &["+OK\r\n"]), "+OK\r\n+PONG\r\n");
    assert_eq!(answer(&mut queue, &["$1\r\n1\r\n"]), "+again\r\n");
    let hidden = ["+OK\r\n", "+QUEUED\r\n", "+QUEUED\r\n"];
    assert_eq!(answer(&mut queue, &hidden), "");
    assert_eq!(answer(&mut queue, &["*1\r\n+OK\r\n"]), "*1\r\n+OK\r\n");
    assert!(queue.is_empty() && !queue.is_under_way() && queue.bytes() == 0);
    assert!(!queue.on_piece(b"+OK\r\n", &mut Vec::new()), "nobody has asked");
}

#[test]
fn what_is_not_answered_is_sent_again_from_its_start() {
    let mut queue = Queue::default();
    queue.push(ProxiedCommand::default(), Some(b"one;"), |text| text.extend_from_slice(b"a;"));
    push(&mut queue, "SET a 1", ProxiedCommand::default());
    queue.push(ProxiedCommand::default(), Some(b"two;"), |text| text.extend_from_slice(b"b;"));
    assert_eq!(queue.take_unsent(10), b"one;a;*3\r\n");
    assert!(queue.is_under_way() && !queue.is_sent());
    assert_eq!(answer(&mut queue, &["+OK\r\n"]), "+OK\r\n");
    assert!(!queue.rewind() && !queue.is_under_way());
    assert_eq!(queue.session(), b"one;");
    let rest = [&command("SET a 1")[..], b"two;b;"].concat();
    assert_eq!(queue.take_unsent(usize::MAX), rest);
    assert_eq!(answer(&mut queue, &["+OK\r\n", "+OK\r\n"]), "+OK\r\n+OK\r\n");
    assert_eq!(queue.session(), b"two;");
}

#[test]
fn a_wait_that_goes_on_elsewhere_has_what_is_left_of_its_time() {
    let mut queue = Queue::default();
    let words = OwnedArgs::from_words(["BLPOP", "a", "2"].map(str::as_bytes));
    let spec = find_command(words.as_args()).unwrap();
    let patience = BlockingTimeout::of(spec, words.as_args()).map(Box::new);
    queue.push(ProxiedCommand { patience, ..ProxiedCommand::default() }, Some(b"one;"), |text| {
        text.extend_from_slice(&command("BLPOP a 2"));
    });
    push(&mut queue, "GET b", ProxiedCommand::default());
    let rest = |time: &str| {
        [b"one;".to_vec(), command(&format!("BLPOP a {time}")), command("GET b")].concat()
    };
    queue.begin_wait(0);
    queue.shorten_wait(500_000_000);
    assert_eq!(queue.take_unsent(usize::MAX), rest("2"), "it had not been sent");
    queue.begin_wait(1_000_000_000);
    queue.shorten_wait(2_000_000_000);
    assert!(queue.is_sent(), "it is under way");
    for (now_ms, left) in [(1_250, "1.750"), (2_000, "1.000"), (9_000, "0.001")] {
        queue.rewind();
        queue.shorten_wait(now_ms * 1_000_000);
        assert_eq!(queue.take_unsent(usize::MAX), rest(left));
    }
    assert_eq!(answer(&mut queue, &["*-1\r\n", "$-1\r\n"]), "*-1\r\n$-1\r\n");
    assert!(queue.is_empty() && queue.bytes() == 0);
}

#[test]
fn only_reads_of_which_nothing_was_told_may_be_repeated() {
    let read = || ProxiedCommand { harmless: true, ..ProxiedCommand::default() };
    let mut queue = Queue::default();
    push(&mut queue, "GET a", read());
    queue.take_unsent(usize::MAX);
    push(&mut queue, "SET a 1", ProxiedCommand::default());
    assert!(queue.may_repeat(), "the write was not sent");
    queue.take_unsent(1);
    assert!(!queue.may_repeat());
    let mut queue = Queue::default();
    push(&mut queue, "GET a", read());
    queue.take_unsent(usize::MAX);
    queue.on_piece(b"$2\r\n", &mut Vec::new());
    assert!(!queue.may_repeat(), "the client has a part of it");
    let mut queue = Queue::default();
    assert!(!queue.is_asked());
    push(&mut queue, "SUBSCRIBE a b", ProxiedCommand { kind: Kind::Subscribe, ..read() });
    assert!(!queue.is_asked(), "it was not sent");
    queue.take_unsent(usize::MAX);
    assert!(queue.is_asked() && queue.may_repeat());
    queue.note_push();
    assert!(!queue.may_repeat(), "the client has a confirmation of it");
    queue.on_reply_end(false, &mut Vec::new());
    push(&mut queue, "GET a", read());
    queue.take_unsent(usize::MAX);
    queue.note_push();
    assert!(queue.may_repeat(), "an invalidation is no part of a reply");
}

#[test]
fn costly_reads_are_given_up_with_the_third_lost_primary() {
    let read = || ProxiedCommand { harmless: true, reads: true, ..ProxiedCommand::default() };
    let mut queue = Queue::default();
    push(&mut queue, "GET first", read());
    queue.push(read(), Some(b"two;"), |text| text.extend_from_slice(b"KEYS"));
    push(&mut queue, "WAIT 1 0", ProxiedCommand { harmless: true, ..ProxiedCommand::default() });
    push_exec(&mut queue, &["GET a"]);
    queue.commands[3].reads = true;
    queue.take_unsent(usize::MAX);
    assert_eq!(answer(&mut queue, &["$-1\r\n"]), "$-1\r\n");
    for term in [1, 2] {
        queue.count_loss(Some(Term(term)));
        assert!(!queue.rewind());
        assert!(queue.take_unsent(usize::MAX).starts_with(b"two;KEYS"));
    }
    push(&mut queue, "GET later", read());
    queue.count_loss(Some(Term(3)));
    assert!(!queue.rewind());
    let rest =
        [b"two;".to_vec(), ["PING", "WAIT 1 0", "UNWATCH", "GET later"].map(command).concat()];
    assert_eq!(queue.take_unsent(usize::MAX), rest.concat());
    let said = answer(&mut queue, &["+PONG\r\n", ":1\r\n", "+OK\r\n", "$1\r\nx\r\n"]);
    assert_eq!(said, format!("-{NOT_RETRIED}\r\n:1\r\n-{NOT_RETRIED}\r\n$1\r\nx\r\n"));
    assert!(queue.is_empty() && queue.bytes() == 0 && queue.session() == b"two;");
}

#[test]
fn costly_read_outlasts_many_connections_to_one_leader() {
    let losses_until_given_up = |term| {
        let mut queue = Queue::default();
        let read = ProxiedCommand { harmless: true, reads: true, ..ProxiedCommand::default() };
        push(&mut queue, "KEYS *", read);
        (0..100).position(|_| {
            let is_given_up = queue.take_unsent(usize::MAX) == command("PING");
            queue.count_loss(term);
            queue.rewind();
            is_given_up
        })
    };
    assert_eq!(losses_until_given_up(Some(Term(1))), Some(17));
    assert_eq!(losses_until_given_up(None), Some(3));
}

#[test]
fn an_exec_that_rests_on_lost_watches_is_refused() {
    let mut queue = Queue::default();
    push(&mut queue, "WATCH k", ProxiedCommand { kind: Kind::Watch, ..ProxiedCommand::default() });
    queue.take_unsent(usize::MAX);
    assert_eq!(answer(&mut queue, &["+OK\r\n"]), "+OK\r\n");
    assert!(queue.watches());
    push(&mut queue, "GET k", ProxiedCommand::default());
    push_exec(&mut queue, &["SET k 1"]);
    push(&mut queue, "SET after 1", ProxiedCommand::default());
    queue.take_unsent(usize::MAX);
    assert!(!queue.rewind(), "it is here");
    let text = ["GET k", "UNWATCH", "SET after 1"].map(command).concat();
    assert_eq!(queue.take_unsent(usize::MAX), text);
    let replies = ["$1\r\n1\r\n", "+OK\r\n", "+OK\r\n"];
    assert_eq!(answer(&mut queue, &replies), "$1\r\n1\r\n*-1\r\n+OK\r\n");

    push(&mut queue, "WATCH k", ProxiedCommand { kind: Kind::Watch, ..ProxiedCommand::default() });
    queue.take_unsent(usize::MAX);
    answer(&mut queue, &["+OK\r\n"]);
    assert!(queue.rewind() && !queue.watches(), "the EXEC is still to come");

    let mut queue = Queue::default();
    push(&mut queue, "WATCH k", ProxiedCommand { kind: Kind::Watch, ..ProxiedCommand::default() });
    push_exec(&mut queue, &["SET k 1"]);
    queue.take_unsent(usize::MAX);
    assert!(!queue.rewind(), "it will be watched anew");
    assert_eq!(queue.bytes(), ["WATCH k", "MULTI", "SET k 1", "EXEC"].map(command).concat().len());
}

#[test]
fn without_a_primary_each_gets_its_error() {
    let mut queue = Queue::default();
    push(&mut queue, "SET a 1", ProxiedCommand::default());
    queue.push_said(b"+PONG\r\n".to_vec());
    push(&mut queue, "SET b 1", ProxiedCommand { silent: true, ..ProxiedCommand::default() });
    push_exec(&mut queue, &["SET k 1"]);
    let mut out = Vec::new();
    queue.refuse_all("DOWN", &mut out);
    assert_eq!(out, b"-DOWN\r\n+PONG\r\n-DOWN\r\n");
    assert!(queue.is_empty() && queue.bytes() == 0);
}

/// A long transaction does not go out at once: the leader answers its first commands meanwhile.
#[test]
fn a_transaction_is_answered_while_it_is_sent() {
    let mut queue = Queue::default();
    push_exec(&mut queue, &["SET b 1"]);
    assert_eq!(queue.take_unsent(command("MULTI").len()), command("MULTI"));
    assert_eq!(answer(&mut queue, &["+OK\r\n"]), "");
    queue.take_unsent(command("SET b 1").len());
    assert_eq!(answer(&mut queue, &["+QUEUED\r\n"]), "");
    assert!(!queue.on_piece(b"*1\r\n", &mut Vec::new()), "EXEC was not sent");
    assert_eq!(queue.take_unsent(usize::MAX), command("EXEC"));
    assert_eq!(answer(&mut queue, &["*1\r\n+OK\r\n"]), "*1\r\n+OK\r\n");
    assert!(queue.is_empty());
}

/// The follower may have to hold the next command back, or to announce how it is logged.
#[test]
fn send_that_completes_a_large_command_takes_no_later_one() {
    let (mut queue, large) = (Queue::default(), format!("GET {}", "k".repeat(100)));
    push(&mut queue, &large, ProxiedCommand::default());
    let start = queue.take_unsent(80);
    push(&mut queue, "INCR n", ProxiedCommand::default());
    assert!(!queue.begins_command());
    assert_eq!([start, queue.take_unsent(80)].concat(), command(&large));
    assert!(queue.begins_command());
    assert_eq!(queue.take_unsent(80), command("INCR n"));
}
