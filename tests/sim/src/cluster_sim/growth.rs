//! Linearizability checker for a value that only grows: a counter, or an append-only list. Every
//! operation returns the current size.

use std::collections::{BTreeMap, BTreeSet};

/// One operation: a write (increment or push) if `grows`, otherwise a read.
#[derive(Clone, Debug)]
pub struct Step {
    pub grows: bool,
    /// The element pushed, for a list.
    pub element: Option<u64>,
    pub asked_ns: u64,
    /// `u64::MAX` if the outcome is unknown.
    pub answered_ns: u64,
    /// The size after the write, or the size read.
    pub length: u64,
    /// The result of a whole-list read.
    pub elements: Option<Vec<u64>>,
    /// A follower read, which may be stale.
    pub stale: bool,
}

pub fn check(steps: &[Step]) -> Result<(), String> {
    check_elements(steps)?;
    check_lengths(steps)
}

/// Maps each size to the write that produced it, if known from the write's reply or from its
/// element's position in a read.
fn writes_by_length(steps: &[Step]) -> Result<BTreeMap<u64, &Step>, String> {
    let longest_read =
        steps.iter().filter_map(|step| step.elements.as_ref()).max_by_key(|all| all.len());
    let positions = longest_read.into_iter().flatten().zip(1..);
    let positions: BTreeMap<u64, u64> =
        positions.map(|(element, position)| (*element, position)).collect();
    let mut by_length = BTreeMap::new();
    for step in steps.iter().filter(|step| step.grows) {
        let length = match step.answered_ns {
            u64::MAX => step.element.and_then(|element| positions.get(&element).copied()),
            _ => Some(step.length),
        };
        if let Some(other) = length.and_then(|length| by_length.insert(length, step)) {
            return Err(format!("one length for two: {other:?} and {step:?}"));
        }
    }
    Ok(by_length)
}

fn check_lengths(steps: &[Step]) -> Result<(), String> {
    let by_length = writes_by_length(steps)?;
    let answered = || steps.iter().filter(|step| step.answered_ns < u64::MAX);
    // The largest size returned up to each reply. Follower reads count: they show committed data.
    let mut by_reply_time: Vec<&Step> = answered().collect();
    by_reply_time.sort_by_key(|step| step.answered_ns);
    let mut longest = Vec::with_capacity(by_reply_time.len());
    for step in &by_reply_time {
        longest.push(step.length.max(longest.last().copied().unwrap_or(0)));
    }
    let reads = answered().filter(|step| !step.grows && !step.stale);
    let positioned = reads.map(|step| (step.length, step));
    for (length, step) in positioned.chain(by_length.iter().map(|(length, step)| (*length, *step)))
    {
        let before = by_reply_time.partition_point(|other| other.answered_ns < step.asked_ns);
        let min_length = before.checked_sub(1).map_or(0, |position| longest[position]);
        if length < min_length + u64::from(step.grows) {
            return Err(format!("{step:?} is {length} though it was {min_length} long before"));
        }
    }
    check_causes(steps, &by_length)
}

/// Checks that a reply of size n is explained by n writes sent before that reply: all writes with a
/// known position up to n, and one of unknown position for each gap.
fn check_causes(steps: &[Step], by_length: &BTreeMap<u64, &Step>) -> Result<(), String> {
    // By size: how many positioned writes lie at or below it, and the last one sent.
    let mut latest: BTreeMap<u64, (u64, &Step)> = BTreeMap::new();
    for (count, (length, step)) in (1..).zip(by_length) {
        let before = latest.last_key_value().map(|(_, (_, before))| *before);
        let last = before.filter(|before| before.asked_ns > step.asked_ns).unwrap_or(step);
        latest.insert(*length, (count, last));
    }
    let positioned: BTreeSet<*const Step> =
        by_length.values().map(|step| std::ptr::from_ref(*step)).collect();
    let others =
        steps.iter().filter(|step| step.grows && !positioned.contains(&std::ptr::from_ref(*step)));
    let mut sent_times: Vec<u64> = others.map(|step| step.asked_ns).collect();
    sent_times.sort_unstable();
    let longest = steps.iter().filter_map(|step| Some(step.elements.as_ref()?.len())).max();
    for step in steps.iter().filter(|step| step.answered_ns < u64::MAX) {
        let up_to = latest.range(..=step.length).next_back();
        let (count, last) = up_to.map_or((0, None), |(_, (count, last))| (*count, Some(last)));
        if let Some(last) = last.filter(|last| last.asked_ns > step.answered_ns) {
            return Err(format!("{step:?} has what was asked for later: {last:?}"));
        }
        let others = sent_times.partition_point(|sent_ns| *sent_ns <= step.answered_ns);
        // Within the longest list read, every position has a known writer.
        let others = if longest.is_some_and(|all| all as u64 >= step.length) { 0 } else { others };
        if count + (others as u64) < step.length {
            return Err(format!("{step:?} is longer than anybody had asked for"));
        }
    }
    Ok(())
}

fn check_elements(steps: &[Step]) -> Result<(), String> {
    let reads = || steps.iter().filter_map(|step| Some((step, step.elements.as_ref()?)));
    let Some((_, all)) = reads().max_by_key(|(_, elements)| elements.len()) else { return Ok(()) };
    for (step, elements) in reads() {
        if !all.starts_with(elements) {
            let same = all.iter().zip(elements).take_while(|(a, b)| a == b).count();
            return Err(format!("elements differ from {same} on: {step:?}, later {all:?}"));
        }
    }
    if all.iter().collect::<BTreeSet<_>>().len() < all.len() {
        return Err(format!("an element is there twice: {all:?}"));
    }
    let pushes = steps.iter().filter(|step| step.grows);
    let pushes: BTreeMap<u64, &Step> =
        pushes.filter_map(|step| Some((step.element?, step))).collect();
    for (position, element) in all.iter().enumerate() {
        let Some(push) = pushes.get(element) else {
            return Err(format!("{element} is there, which nobody pushed or which was refused"));
        };
        let early = reads()
            .find(|(read, elements)| elements.len() > position && read.answered_ns < push.asked_ns);
        if let Some((read, _)) = early {
            return Err(format!("{element} was seen before it was pushed: {read:?}"));
        }
    }
    for push in pushes.values().filter(|push| push.answered_ns < u64::MAX) {
        let Some(position) = (push.length as usize).checked_sub(1) else {
            return Err(format!("{push:?} has left nothing there"));
        };
        if all.get(position).is_some_and(|element| Some(*element) != push.element) {
            return Err(format!("{push:?} is not at its place: {all:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
