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

fn elements_of(state: &State, object: Object) -> &[u64] {
    state.get(&object).map_or(&[], Vec::as_slice)
}

/// Whether `observation` is valid for an operation that turns `before` into `after`.
fn is_consistent(object: Object, observation: &Observation, before: &State, after: &State) -> bool {
    let same = |all: &[u64], state: &State| match object {
        Object::List(_) => elements_of(state, object) == all,
        _ => {
            let set = |all: &[u64]| all.iter().copied().collect::<BTreeSet<_>>();
            all.len() == elements_of(state, object).len()
                && set(all) == set(elements_of(state, object))
        }
    };
    match observation {
        Observation::All(all) => same(all, before) || same(all, after),
        Observation::Length(length) => elements_of(after, object).len() as u64 == *length,
        Observation::Has(element) => elements_of(before, object).contains(element),
        Observation::Lacks(element) => !elements_of(before, object).contains(element),
        Observation::Copied { .. } => false,
    }
}

/// Brute-force reference: tries every order.
fn is_linearizable(remaining: &[&ClientOp], state: &State) -> bool {
    // Unanswered operations need not have taken effect.
    let first_answer_ns = remaining.iter().map(|op| answered_ns(op)).min().unwrap_or(u64::MAX);
    if first_answer_ns == u64::MAX {
        return true;
    }
    (0..remaining.len()).any(|index| {
        let next = remaining[index];
        let mut after = state.clone();
        for (object, element) in &next.puts {
            after.entry(*object).or_default().push(*element);
        }
        let is_valid = next
            .sights
            .iter()
            .all(|(of, observation)| is_consistent(*of, observation, state, &after));
        let mut rest = remaining.to_vec();
        rest.remove(index);
        next.asked_ns <= first_answer_ns && is_valid && is_linearizable(&rest, &after)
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
        let read_kinds: Vec<u64> = OBJECTS.iter().map(|_| rng.below(4)).collect();
        for (object, read_kind) in OBJECTS.into_iter().zip(read_kinds) {
            let is_written = op.puts.iter().any(|(to, _)| *to == object);
            let seen = if rng.below(2) == 0 { &before } else { &state };
            let element = 1 + rng.below(count);
            let observation = match read_kind {
                0 => Observation::All(elements_of(seen, object).to_vec()),
                1 if is_written && object == OBJECTS[0] => {
                    Observation::Length(elements_of(&state, object).len() as u64)
                }
                1 if object == OBJECTS[2] && element != number => {
                    let is_present = elements_of(&before, object).contains(&element);
                    if is_present { Observation::Has(element) } else { Observation::Lacks(element) }
                }
                _ => continue,
            };
            op.sights.push((object, observation));
        }
        if op.fate == OpStatus::Unknown {
            op.sights.clear();
        }
        ops.push(op);
    }
    let observations =
        OBJECTS.map(|object| (object, Observation::All(elements_of(&state, object).to_vec())));
    ops.push(ClientOp {
        name: "last".into(),
        asked_ns: 1_000,
        fate: OpStatus::Done { at_ns: 1_001 },
        puts: Vec::new(),
        sights: observations.into(),
    });
    ops
}

fn random_op(rng: &mut Rng, number: u64, state: &mut State) -> ClientOp {
    let moment_ns = 20 + number * 6;
    let asked_ns = moment_ns - rng.below(15);
    let status = match rng.below(6) {
        0 => OpStatus::Unknown,
        _ => OpStatus::Done { at_ns: moment_ns + 1 + rng.below(15) },
    };
    let mut puts: Vec<_> = OBJECTS.iter().map(|object| (*object, number)).collect();
    puts.retain(|_| rng.below(3) == 0);
    // Some unanswered operations have no effect.
    if status != OpStatus::Unknown || rng.below(3) > 0 {
        for (object, element) in &puts {
            state.entry(*object).or_default().push(*element);
        }
    }
    ClientOp { name: format!("deed {number}"), asked_ns, fate: status, puts, sights: Vec::new() }
}

/// Corrupts one observation or request time.
fn corrupt(rng: &mut Rng, ops: &mut [ClientOp]) {
    let (index, other) = (rng.below(ops.len() as u64), rng.below(ops.len() as u64));
    let (index, other) = (index as usize, other as usize);
    match rng.below(4) {
        0 => {
            let times = (ops[index].asked_ns, ops[index].fate);
            let is_answered = |op: &ClientOp| matches!(op.fate, OpStatus::Done { .. });
            if is_answered(&ops[index]) && is_answered(&ops[other]) {
                (ops[index].asked_ns, ops[index].fate) = (ops[other].asked_ns, ops[other].fate);
                (ops[other].asked_ns, ops[other].fate) = times;
            }
        }
        kind => {
            let count = ops.len() as u64;
            let observations = ops[index].sights.len().max(1) as u64;
            let drawn = rng.below(observations) as usize;
            match ops[index].sights.get_mut(drawn).map(|(_, observation)| observation) {
                Some(Observation::All(all)) if !all.is_empty() && kind < 3 => {
                    let at = rng.below(all.len() as u64) as usize;
                    let removed = all.remove(at);
                    if kind == 2 {
                        all.insert(rng.below(all.len() as u64 + 1) as usize, removed);
                    }
                }
                Some(Observation::All(all)) => all.push(1 + rng.below(count)),
                Some(Observation::Length(length)) => {
                    *length = (*length + 1 - rng.below(2) * 2).max(1)
                }
                Some(observation) => {
                    *observation = match *observation {
                        Observation::Has(element) => Observation::Lacks(element),
                        Observation::Lacks(element) => Observation::Has(element),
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
    let (mut valid, mut cycles) = (0, 0);
    for case in 0..40_000 {
        let mut ops = random_history(&mut rng);
        let corruptions = rng.below(3);
        (0..corruptions).for_each(|_| corrupt(&mut rng, &mut ops));
        let result = check(ops.clone());
        let expected = is_linearizable(&ops.iter().collect::<Vec<_>>(), &State::new());
        assert_eq!(result.is_ok(), expected, "case {case}: {result:?}: {ops:#?}");
        assert!(expected || corruptions > 0, "case {case}: {ops:#?}");
        valid += usize::from(expected);
        cycles += usize::from(result.is_err_and(|error| error.starts_with("no order")));
    }
    assert!((15_000..30_000).contains(&valid), "{valid} are right");
    assert!(cycles > 3_000, "{cycles} have a cycle");
}

fn op(
    name: &str,
    times: (u64, u64),
    puts: &[(Object, u64)],
    observations: &[(Object, Observation)],
) -> ClientOp {
    let (name, status) = (name.into(), OpStatus::Done { at_ns: times.1 });
    ClientOp {
        name,
        asked_ns: times.0,
        fate: status,
        puts: puts.into(),
        sights: observations.into(),
    }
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
    let error = check(ops.to_vec()).unwrap_err();
    assert_eq!(
        error,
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
    let error = check(vec![read]).unwrap_err();
    assert_eq!(error, "1 is in List(0), which nobody put there: read");
}

/// An unanswered COPY captured an element that was later lost.
#[test]
fn what_a_copy_shows_was_there() {
    let [list, ..] = OBJECTS;
    let put = |name, element| ClientOp {
        fate: OpStatus::Unknown,
        ..op(name, (1, 2), &[(list, element)], &[])
    };
    let copy = Object::Copy(7);
    let made = ClientOp { fate: OpStatus::Unknown, ..op("copy", (3, 4), &[(copy, 7)], &[]) };
    let seen = |all: &[u64]| (copy, Observation::Copied { number: 7, of: list, all: all.into() });
    let last = |list_all: &[u64], copied: &[u64]| {
        op("last", (8, 9), &[], &[(list, Observation::All(list_all.into())), seen(copied)])
    };
    let check_with = |last| check(vec![put("one", 1), put("two", 2), made.clone(), last]);
    assert_eq!(check_with(last(&[1, 2], &[1])), Ok(()));
    assert_eq!(check_with(last(&[1], &[])), Ok(()));
    assert!(check_with(last(&[2], &[1])).unwrap_err().contains("neither can become the other"));
    assert!(check_with(last(&[1], &[1, 2])).unwrap_err().starts_with("no order is possible"));
}
