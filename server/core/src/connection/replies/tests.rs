use super::*;

fn write(replies: &mut Replies, bytes: &[u8], hold: Option<Hold>) {
    let (buffer, start) = replies.begin();
    buffer.extend_from_slice(bytes);
    hold.map(|hold| replies.hold_from(start, hold));
}

fn release(index: u64) -> Option<Hold> {
    Some(Hold::Release { shard: 0, index })
}

#[test]
fn replies_leave_in_order_up_to_the_first_hold() {
    let mut replies = Replies::default();
    write(&mut replies, b"a", None);
    write(&mut replies, b"b", release(1));
    write(&mut replies, b"c", None);
    replies.expect_answer(7, true, false);
    write(&mut replies, b"d", release(2));
    replies.open(|_| 0);
    assert_eq!(replies.take_ready().as_deref(), Some(&b"a"[..]));
    assert_eq!(replies.take_ready(), None);
    replies.on_sent(Vec::new());
    replies.open(|_| 1);
    assert_eq!(replies.take_ready().as_deref(), Some(&b"bc"[..]));
    replies.on_sent(Vec::new());
    replies.open(|_| 2);
    assert!(!replies.has_ready());
    assert!(replies.answer(7, Hold::Open, b"x"));
    assert!(!replies.answer(7, Hold::Open, b"x"));
    replies.open(|_| 2);
    assert_eq!(replies.take_ready().as_deref(), Some(&b"xd"[..]));
    replies.on_sent(Vec::new());
    assert!(replies.is_empty());
}

/// Random use against a plain list of replies, each with what it waits for.
#[test]
fn a_part_with_answers_is_held_as_one() {
    let mut replies = Replies::default();
    write(&mut replies, b"before", None);
    let part = replies.begin_part();
    write(&mut replies, b"[", None);
    replies.expect_answer(1, false, false);
    write(&mut replies, b"]", None);
    replies.expect_answer(2, false, true);
    let entries = [(0, 3), (1, 4)].map(|(shard, index)| Hold::Release { shard, index });
    replies.hold_part(part, &entries);
    write(&mut replies, b"after", None);
    assert!(replies.answer(1, Hold::Open, b"x"));
    assert!(replies.answer(2, Hold::Open, b"unwanted"));
    replies.open(|_| 2);
    assert_eq!(replies.take_ready().as_deref(), Some(&b"before"[..]));
    replies.on_sent(Vec::new());
    replies.open(|_| 3);
    assert!(!replies.has_ready());
    replies.open(|_| 4);
    assert_eq!(replies.take_ready().as_deref(), Some(&b"[x]after"[..]));
    replies.on_sent(Vec::new());
    let part = replies.begin_part();
    write(&mut replies, b"unwanted", None);
    replies.expect_answer(3, false, true);
    write(&mut replies, b"unwanted", None);
    replies.discard_part(part);
    write(&mut replies, b"wanted", None);
    assert!(replies.answer(3, Hold::Open, b"unwanted"));
    replies.open(|_| 4);
    assert_eq!(replies.take_ready().as_deref(), Some(&b"wanted"[..]));
    replies.on_sent(Vec::new());
    assert!(replies.is_empty());
}

#[test]
fn so_much_is_asked_of_other_cores_as_their_answers_let_expect() {
    let mut replies = Replies::default();
    let mut ticket = 0;
    // Forwards as many commands as allowed, and answers each with `answer_bytes`.
    let mut round = |replies: &mut Replies, answer_bytes: usize| {
        let first = ticket + 1;
        while !replies.is_owed_plenty() && ticket + 1 - first < 100 {
            ticket += 1;
            replies.expect_forwarded(ticket, true, false, 100);
        }
        for ticket in first..=ticket {
            assert!(replies.answer(ticket, Hold::Open, &vec![b'x'; answer_bytes]));
        }
        ticket + 1 - first
    };
    assert_eq!(round(&mut replies, 10), 4);
    assert!((8..64).contains(&round(&mut replies, 10)));
    assert!(round(&mut replies, 10) > 64);
    assert!(round(&mut replies, 1 << 20) > 64);
    assert_eq!(round(&mut replies, 1 << 20), 4);
    assert_eq!(round(&mut replies, 20 << 20), 4);
    assert_eq!(round(&mut replies, 20 << 20), 1);
    // Commands count too, until all are answered.
    let mut replies = Replies::default();
    replies.expect_forwarded(1, true, false, UNSENT_REPLY_BYTES_MAX);
    assert!(!replies.is_owed_plenty());
    replies.expect_forwarded(2, true, false, 1);
    assert!(replies.is_owed_plenty());
    (1..=2).for_each(|ticket| assert!(replies.answer(ticket, Hold::Open, b"")));
    replies.expect_forwarded(3, true, true, 1);
    assert!(!replies.is_owed_plenty());
}

#[test]
fn brief_answers_are_expected_of_more_commands() {
    let expected = |brief| {
        let mut replies = Replies::default();
        let tickets = (1..).take_while(|ticket| {
            let more = !replies.expects_many(|| true);
            if more {
                replies.expect_forwarded(*ticket, false, brief, 30);
            }
            more
        });
        let count = tickets.count();
        (1..=count as u64).for_each(|ticket| _ = replies.answer(ticket, Hold::Open, b"+"));
        assert!(!replies.expects_many(|| true) && replies.take_ready().is_some());
        count
    };
    assert_eq!(expected(true), EXPECTED_BRIEF_ANSWERS_MAX);
    assert_eq!(expected(false), EXPECTED_ANSWERS_MAX);
}

#[test]
fn parts_that_wait_for_the_same_share_a_stretch() {
    let mut replies = Replies::default();
    for _ in 0..4 {
        let part = replies.begin_part();
        write(&mut replies, b"+OK\r\n", None);
        replies.hold_part(part, &[Hold::Release { shard: 0, index: 9 }]);
    }
    write(&mut replies, b"+OK\r\n", release(9));
    assert_eq!(replies.held.len(), 1);
    replies.open(|_| 9);
    assert_eq!(replies.take_ready().map(|bytes| bytes.len()), Some(25));
}

#[test]
fn any_order_of_events_gives_the_replies_in_order() {
    let mut rng = engine::rng::Rng::new(7);
    for _ in 0..300 {
        let mut replies = Replies::default();
        let (mut said, mut sent) = (Vec::new(), Vec::new());
        let mut tickets = Vec::new();
        let mut released = 0;
        let mut ticket = 0;
        for step in 0..200u64 {
            let text = format!("{step};").repeat(rng.below(4) as usize + 1).into_bytes();
            match rng.below(6) {
                0 => write(&mut replies, &text, None),
                1 | 2 => write(&mut replies, &text, release(step / 8)),
                3 => {
                    ticket += 1;
                    replies.expect_answer(ticket, true, false);
                    tickets.push((ticket, text.clone()));
                }
                4 if !tickets.is_empty() => {
                    let place = rng.below(tickets.len() as u64) as usize;
                    let (ticket, text) = tickets.remove(place);
                    assert!(replies.answer(ticket, Hold::Open, &text));
                    continue;
                }
                _ => {
                    released = step / 8;
                    replies.open(|_| released);
                    if let Some(bytes) = replies.take_ready() {
                        sent.extend_from_slice(&bytes);
                        replies.on_sent(bytes);
                    }
                    continue;
                }
            }
            said.extend_from_slice(&text);
        }
        assert!(said.starts_with(&sent));
        let waiting: usize = tickets.iter().map(|(_, text)| text.len()).sum();
        assert_eq!(replies.unsent_bytes(), said.len() - sent.len() - waiting);
        for (ticket, text) in tickets {
            assert!(replies.answer(ticket, Hold::Open, &text));
        }
        replies.open(|_| u64::MAX);
        sent.extend(replies.take_ready().unwrap_or_default());
        replies.on_sent(Vec::new());
        assert!(sent == said);
        assert!(replies.is_empty() && replies.unsent_bytes() == 0 && released < 200);
    }
}

#[test]
fn a_part_that_waits_for_nothing_is_ready() {
    let mut replies = Replies::default();
    let part = replies.begin_part();
    write(&mut replies, b"*0\r\n", None);
    replies.hold_part(part, &[]);
    assert!(replies.has_ready());
    replies.open(|_| 0);
    assert_eq!(replies.take_ready().as_deref(), Some(&b"*0\r\n"[..]));
    assert!(!replies.has_ready());
}

#[test]
fn a_reply_may_wait_for_several_entries() {
    let mut replies = Replies::default();
    write(&mut replies, b"before", None);
    let (buffer, start) = replies.begin();
    buffer.extend_from_slice(b"reply");
    let start = replies.hold_from(start, Hold::Release { shard: 0, index: 1 });
    let start = replies.hold_from(start, Hold::Release { shard: 1, index: 1 });
    replies.discard_from(start + 4);
    replies.open(|_| 0);
    assert_eq!(replies.take_ready().as_deref(), Some(&b"before"[..]));
    replies.on_sent(Vec::new());
    replies.open(|shard| u64::from(shard == 0));
    assert!(!replies.has_ready());
    replies.open(|_| 1);
    assert_eq!(replies.take_ready().as_deref(), Some(&b"repl"[..]));
}

#[test]
fn one_segment_serves_all_writes_of_a_turn() {
    let mut replies = Replies::default();
    for _ in 0..16 {
        write(&mut replies, b"+OK\r\n", release(9));
    }
    assert_eq!(replies.held.len(), 1);
    assert_eq!(replies.unsent_bytes(), 80);
}

/// Two cores answer every other command each, behind a write that the disk holds up.
#[test]
fn answers_of_a_deep_pipeline_find_their_places_at_once() {
    const COMMANDS: u64 = 1_000;
    let mut replies = Replies::default();
    write(&mut replies, b"first", Some(Hold::Release { shard: 0, index: 1 }));
    (0..COMMANDS).for_each(|ticket| replies.expect_forwarded(ticket, false, true, 30));
    let mut looks = 0;
    for ticket in (0..COMMANDS).step_by(2).chain((1..COMMANDS).step_by(2)) {
        looks += 1 + replies.search_order().position(|at| replies.held[at].awaits(ticket)).unwrap();
        assert!(replies.answer(ticket, Hold::Open, &[ticket as u8]));
    }
    assert!(looks as u64 <= 3 * COMMANDS, "{looks} places");
    replies.open(|_| 1);
    let expected = b"first".iter().copied().chain((0..COMMANDS).map(|ticket| ticket as u8));
    assert_eq!(replies.take_ready(), Some(expected.collect()));
}

/// A deposed leader runs a client's other commands again, which can take as long as an election.
#[test]
fn replies_that_survive_a_deposition_do_not_wait_for_repeated_commands() {
    let mut replies = Replies::default();
    write(&mut replies, b":1\r\n", None);
    write(&mut replies, b":2\r\n", release(1));
    write(&mut replies, b":3\r\n", release(2));
    replies.open(|_| 1);
    assert!(replies.keep_first(2, |_| false));
    assert!(replies.has_overlapping_requests && !replies.has_held());
    assert_eq!(replies.take_ready().as_deref(), Some(&b":1\r\n:2\r\n"[..]));
}
