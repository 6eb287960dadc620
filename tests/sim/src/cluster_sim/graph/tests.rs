use std::collections::{BTreeMap, BTreeSet};

use engine::rng::Rng;

use super::{ClientOp, Object, Observation, OpStatus, check};

/// Each object's elements, in write order.
type State = BTreeMap<Object, Vec<u64>>;

const OBJECTS: [Object; 3] = [Object::List(0), Object::List(1), Object::Sets(0)];

fn answered_ns(op: &ClientOp) -> u64 {
    match op.fate {
        OpStatus::Done { at_ns } => at_ns,
        _ => u64::MAX,
    }
}

fn has(state: &State, object: Object) -> &[u64] {
    state.get(&object).map_or(&[], Vec::as_slice)
}

/// Whether `sight` is valid for an operation that turns `before` into `after`.
fn fits(object: Object, sight: &Observation, before: &State, after: &State) -> bool {
    let same = |all: &[u64], state: &State| match object {
        Object::List(_) => has(state, object) == all,
        _ => {
            let set = |all: &[u64]| all.iter().copied().collect::<BTreeSet<_>>();
            all.len() == has(state, object).len() && set(all) == set(has(state, object))
        }
    };
    match sight {
        Observation::All(all) => same(all, before) || same(all, after),
        Observation::Length(length) => has(after, object).len() as u64 == *length,
        Observation::Has(what) => has(before, object).contains(what),
        Observation::Lacks(what) => !has(before, object).contains(what),
        Observation::Copied { .. } => false,
    }
}

/// Brute-force reference: tries every order.
fn is_linearizable(left: &[&ClientOp], state: &State) -> bool {
    // Unanswered operations need not have taken effect.
    let first_answer_ns = left.iter().map(|op| answered_ns(op)).min().unwrap_or(u64::MAX);
    if first_answer_ns == u64::MAX {
        return true;
    }
    (0..left.len()).any(|place| {
        let next = left[place];
        let mut after = state.clone();
        for (object, what) in &next.puts {
            after.entry(*object).or_default().push(*what);
        }
        let right = next.sights.iter().all(|(of, sight)| fits(*of, sight, state, &after));
        let mut rest = left.to_vec();
        rest.remove(place);
        next.asked_ns <= first_answer_ns && right && is_linearizable(&rest, &after)
    })
}

/// A valid history, from a serial execution.
fn random_history(rng: &mut Rng) -> Vec<ClientOp> {
    let mut state = State::new();
    let count = 2 + rng.below(5);
    let mut ops = Vec::new();
    for number in 1..=count {
        let before = state.clone();
        let mut op = random_op(rng, number, &mut state);
        let looks: Vec<u64> = OBJECTS.iter().map(|_| rng.below(4)).collect();
        for (object, look) in OBJECTS.into_iter().zip(looks) {
            let own = op.puts.iter().any(|(to, _)| *to == object);
            let seen = if rng.below(2) == 0 { &before } else { &state };
            let some = 1 + rng.below(count);
            let sight = match look {
                0 => Observation::All(has(seen, object).to_vec()),
                1 if own && object == OBJECTS[0] => {
                    Observation::Length(has(&state, object).len() as u64)
                }
                1 if object == OBJECTS[2] && some != number => {
                    let there = has(&before, object).contains(&some);
                    if there { Observation::Has(some) } else { Observation::Lacks(some) }
                }
                _ => continue,
            };
            op.sights.push((object, sight));
        }
        if op.fate == OpStatus::Unknown {
            op.sights.clear();
        }
        ops.push(op);
    }
    let sights = OBJECTS.map(|object| (object, Observation::All(has(&state, object).to_vec())));
    ops.push(ClientOp {
        name: "last".into(),
        asked_ns: 1_000,
        fate: OpStatus::Done { at_ns: 1_001 },
        puts: Vec::new(),
        sights: sights.into(),
    });
    ops
}

fn random_op(rng: &mut Rng, number: u64, state: &mut State) -> ClientOp {
    let moment_ns = 20 + number * 6;
    let asked_ns = moment_ns - rng.below(15);
    let fate = match rng.below(6) {
        0 => OpStatus::Unknown,
        _ => OpStatus::Done { at_ns: moment_ns + 1 + rng.below(15) },
    };
    let mut puts: Vec<_> = OBJECTS.iter().map(|object| (*object, number)).collect();
    puts.retain(|_| rng.below(3) == 0);
    // Some unanswered operations have no effect.
    if fate != OpStatus::Unknown || rng.below(3) > 0 {
        for (object, what) in &puts {
            state.entry(*object).or_default().push(*what);
        }
    }
    ClientOp { name: format!("deed {number}"), asked_ns, fate, puts, sights: Vec::new() }
}

/// Corrupts one observation or request time.
fn spoil(rng: &mut Rng, ops: &mut [ClientOp]) {
    let (place, other) = (rng.below(ops.len() as u64), rng.below(ops.len() as u64));
    let (place, other) = (place as usize, other as usize);
    match rng.below(4) {
        0 => {
            let times = (ops[place].asked_ns, ops[place].fate);
            let known = |op: &ClientOp| matches!(op.fate, OpStatus::Done { .. });
            if known(&ops[place]) && known(&ops[other]) {
                (ops[place].asked_ns, ops[place].fate) = (ops[other].asked_ns, ops[other].fate);
                (ops[other].asked_ns, ops[other].fate) = times;
            }
        }
        kind => {
            let count = ops.len() as u64;
            let sights = ops[place].sights.len().max(1) as u64;
            let drawn = rng.below(sights) as usize;
            match ops[place].sights.get_mut(drawn).map(|(_, sight)| sight) {
                Some(Observation::All(all)) if !all.is_empty() && kind < 3 => {
                    let at = rng.below(all.len() as u64) as usize;
                    let gone = all.remove(at);
                    if kind == 2 {
                        all.insert(rng.below(all.len() as u64 + 1) as usize, gone);
                    }
                }
                Some(Observation::All(all)) => all.push(1 + rng.below(count)),
                Some(Observation::Length(length)) => {
                    *length = (*length + 1 - rng.below(2) * 2).max(1)
                }
                Some(sight) => {
                    *sight = match *sight {
                        Observation::Has(what) => Observation::Lacks(what),
                        Observation::Lacks(what) => Observation::Has(what),
                        ref other => other.clone(),
                    }
                }
                None => {}
            }
        }
    }
}

#[test]
fn the_graph_says_what_a_search_of_all_orders_says() {
    let mut rng = Rng::new(1);
    let (mut right, mut cycles) = (0, 0);
    for case in 0..40_000 {
        let mut ops = random_history(&mut rng);
        let spoilt = rng.below(3);
        (0..spoilt).for_each(|_| spoil(&mut rng, &mut ops));
        let verdict = check(ops.clone());
        let expected = is_linearizable(&ops.iter().collect::<Vec<_>>(), &State::new());
        assert_eq!(verdict.is_ok(), expected, "case {case}: {verdict:?}: {ops:#?}");
        assert!(expected || spoilt > 0, "case {case}: {ops:#?}");
        right += usize::from(expected);
        cycles += usize::from(verdict.is_err_and(|what| what.starts_with("no order")));
    }
    assert!((15_000..30_000).contains(&right), "{right} are right");
    assert!(cycles > 3_000, "{cycles} have a cycle");
}

fn op(
    name: &str,
    times: (u64, u64),
    puts: &[(Object, u64)],
    sights: &[(Object, Observation)],
) -> ClientOp {
    let (name, fate) = (name.into(), OpStatus::Done { at_ns: times.1 });
    ClientOp { name, asked_ns: times.0, fate, puts: puts.into(), sights: sights.into() }
}

/// Two lists order two operations differently; each list alone is valid.
#[test]
fn a_cycle_is_told_in_words() {
    let [left, right, _] = OBJECTS;
    let all = |list, all: &[u64]| (list, Observation::All(all.into()));
    let ops = [
        op("one", (1, 9), &[(left, 1), (right, 1)], &[]),
        op("two", (2, 9), &[(left, 2), (right, 2)], &[]),
        op("last", (10, 11), &[], &[all(left, &[1, 2]), all(right, &[2, 1])]),
    ];
    let told = check(ops.to_vec()).unwrap_err();
    assert_eq!(
        told,
        "no order is possible:\n    one\n  in List(0) comes behind it\n    two\n  in List(1) comes \
         behind it\n    one"
    );
    for (list, seen) in [(left, [1, 2]), (right, [2, 1])] {
        let alone = ops.clone().map(|op| ClientOp {
            puts: op.puts.iter().copied().filter(|(to, _)| *to == list).collect(),
            sights: op.sights.iter().map(|_| all(list, &seen)).take(1).collect(),
            ..op
        });
        assert_eq!(check(alone.to_vec()), Ok(()));
    }
}

/// Reads must not see refused writes, or values never written.
#[test]
fn what_must_not_be_there_is_found() {
    let [list, ..] = OBJECTS;
    let read = op("read", (3, 4), &[], &[(list, Observation::All(vec![1]))]);
    let put = op("put", (1, 2), &[(list, 1)], &[]);
    assert_eq!(check(vec![put.clone(), read.clone()]), Ok(()));
    let refused = ClientOp { fate: OpStatus::Refused, ..put };
    assert_eq!(
        check(vec![refused, read.clone()]),
        Err("read saw in List(0) what was refused: put".into())
    );
    let told = check(vec![read]).unwrap_err();
    assert_eq!(told, "1 is in List(0), which nobody put there: read");
}

/// An unanswered COPY captured an element that was later lost.
#[test]
fn what_a_copy_shows_was_there() {
    let [list, ..] = OBJECTS;
    let put =
        |name, what| ClientOp { fate: OpStatus::Unknown, ..op(name, (1, 2), &[(list, what)], &[]) };
    let copy = Object::Copy(7);
    let made = ClientOp { fate: OpStatus::Unknown, ..op("copy", (3, 4), &[(copy, 7)], &[]) };
    let seen = |all: &[u64]| (copy, Observation::Copied { number: 7, of: list, all: all.into() });
    let last = |list_all: &[u64], copied: &[u64]| {
        op("last", (8, 9), &[], &[(list, Observation::All(list_all.into())), seen(copied)])
    };
    let verdict = |last| check(vec![put("one", 1), put("two", 2), made.clone(), last]);
    assert_eq!(verdict(last(&[1, 2], &[1])), Ok(()));
    assert_eq!(verdict(last(&[1], &[])), Ok(()));
    assert!(verdict(last(&[2], &[1])).unwrap_err().contains("neither can become the other"));
    assert!(verdict(last(&[1], &[1, 2])).unwrap_err().starts_with("no order is possible"));
}
