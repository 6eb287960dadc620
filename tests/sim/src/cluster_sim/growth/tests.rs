use engine::rng::Rng;

use super::*;

/// Brute-force reference: tries every order.
fn is_linearizable(remaining: &[Step], list: &mut Vec<Option<u64>>) -> bool {
    // Unanswered writes need not have taken effect.
    if remaining.iter().all(|step| step.grows && step.answered_ns == u64::MAX) {
        return true;
    }
    let first_answer_ns = remaining.iter().map(|step| step.answered_ns).min().unwrap_or(u64::MAX);
    (0..remaining.len()).any(|index| {
        let step = &remaining[index];
        // A follower read may return any earlier state.
        if step.asked_ns > first_answer_ns && !step.stale {
            return false;
        }
        if step.grows {
            list.push(step.element);
        }
        let is_answered = step.answered_ns < u64::MAX;
        let same = |elements: &Vec<u64>| {
            elements.iter().map(|element| Some(*element)).eq(list.iter().copied())
        };
        let fits = !is_answered || step.length == list.len() as u64;
        let fits = fits && step.elements.as_ref().is_none_or(same);
        let mut rest = remaining.to_vec();
        rest.remove(index);
        let valid = fits && is_linearizable(&rest, list);
        if step.grows {
            list.pop();
        }
        valid
    })
}

/// A valid history of a few clients, sometimes corrupted afterwards.
fn random_history(rng: &mut Rng, is_list: bool) -> Vec<Step> {
    let count = 2 + rng.below(5);
    let mut moments: Vec<(u64, u64)> = (1..=count).map(|n| (2 + rng.below(12), n)).collect();
    moments.sort_unstable();
    let mut list: Vec<u64> = Vec::new();
    let mut steps: Vec<Step> = Vec::new();
    for (at_ns, number) in moments {
        let grows = rng.below(2) == 0;
        let is_answered = !grows || rng.below(3) > 0;
        // An unanswered write may or may not take effect.
        if grows && (is_answered || rng.below(2) == 0) {
            list.push(number);
        }
        let stale = !grows && rng.below(3) == 0;
        let seen = if stale { rng.below(list.len() as u64 + 1) as usize } else { list.len() };
        let elements = (is_list && !grows).then(|| list[..seen].to_vec());
        let answered_ns = if is_answered { at_ns + 1 + rng.below(5) } else { u64::MAX };
        let element = (is_list && grows).then_some(number);
        let asked_ns = at_ns.saturating_sub(rng.below(5));
        let length = if is_answered { seen as u64 } else { 0 };
        steps.push(Step { grows, element, asked_ns, answered_ns, length, elements, stale });
    }
    for _ in 0..rng.below(3) {
        let step = &mut steps[rng.below(count) as usize];
        match rng.below(4) {
            0 => step.asked_ns = rng.below(step.answered_ns.min(16)),
            1 if step.answered_ns < u64::MAX => {
                step.answered_ns = step.asked_ns + 1 + rng.below(6);
            }
            2 if step.answered_ns < u64::MAX => match &mut step.elements {
                Some(elements) => {
                    if rng.below(2) == 0 {
                        elements.pop();
                    } else {
                        elements.push(1 + rng.below(count));
                    }
                    step.length = elements.len() as u64;
                }
                None => step.length = rng.below(count + 1),
            },
            3 => {
                if let Some(elements) = step.elements.as_mut().filter(|list| list.len() > 1) {
                    let index = rng.below(elements.len() as u64 - 1) as usize;
                    elements.swap(index, index + 1);
                }
            }
            _ => {}
        }
    }
    steps
}

#[test]
fn the_check_says_what_a_search_of_all_orders_says() {
    let mut rng = Rng::new(1);
    for is_list in [false, true] {
        let mut valid = 0;
        for case in 0..40_000 {
            let steps = random_history(&mut rng, is_list);
            let expected = is_linearizable(&steps, &mut Vec::new());
            let found = check(&steps);
            assert_eq!(found.is_ok(), expected, "case {case}: {found:?}: {steps:#?}");
            valid += usize::from(expected);
        }
        assert!((10_000..36_000).contains(&valid), "{valid} are right");
    }
}
