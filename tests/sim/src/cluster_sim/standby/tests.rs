//! Scripted scenes of a primary and its standby.

use std::cell::OnceCell;

use archive::catalogue::log_name;
use archive::reader::Cursor;
use archive::standby::follower::{Follower, Input, ShardState};
use archive::standby::progress::{Progress, Stage};
use archive::standby::role::{Role, Standby};
use faults::{Fault, plant};
use replication::version::Version;

use super::*;

fn pair_without_faults(base_every_ms: u64) -> Result<Pair, String> {
    let is_fit = |plan: &Plan| {
        [plan.seed, plan.seed ^ STANDBY_SEED].into_iter().all(|seed| {
            let settings = super::super::archives::settings(&Plan { seed, ..*plan });
            let keeps_all = settings.log_bytes > 0 && settings.policy.window_ms == u64::MAX;
            keeps_all && settings.policy.base_every_ms == base_every_ms && seed % 4 != 3
        })
    };
    let plan = (0..).map(super::super::planted::plan).find(is_fit).expect("the range is endless");
    let plan = Plan { nodes: 3, kinds: 0, archives: true, operations: 0, ..plan };
    let pair = Pair::new(plan)?;
    for it in [&pair.primary, &pair.standby] {
        it.hosts.store().end_faults();
    }
    Ok(pair)
}

#[test]
fn standby_runs_no_operations_while_it_splits() {
    let mut pair = pair_without_faults(300).unwrap();
    pair.standby.splits_into = Some(2 * pair.standby.plan.shards);
    pair.standby.after(0, Event::Split);
    (0..100).try_for_each(|_| pair.tick()).unwrap();
    assert!(pair.primary.last_value > 0);
    assert_eq!(pair.standby.last_value, 0);
}

fn stop_standby_of_busy_primary(extra_ticks: u64) -> Result<(), String> {
    let mut pair = pair_without_faults(300)?;
    let busy_tick = |pair: &mut Pair| {
        pair.primary.left = 6;
        pair.primary.wake_clients();
        pair.tick()
    };
    (0..300 + extra_ticks).try_for_each(|_| busy_tick(&mut pair))?;
    (0..3).for_each(|machine| pair.standby.add_to_all(machine, || QueuedInput::Shutdown));
    // A stopped machine does not boot again.
    pair.standby.machines.iter_mut().for_each(|it| it.is_lost = true);
    for _ in 0..500 {
        busy_tick(&mut pair)?;
        if pair.standby.machines.iter().all(|it| !it.is_up()) {
            pair.standby.machines.iter_mut().for_each(|it| it.is_lost = false);
            // A standby's own cuts split its source's transactions (ADR 84).
            let is_archived = pair.standby.is_all_restored_by(World::restore_shards)?;
            return is_archived.then_some(()).ok_or("the stop has left writes out".into());
        }
    }
    Err("the stop waits in vain".into())
}

#[test]
fn stopping_standby_archives_all_that_it_has_applied() {
    (0..3).try_for_each(stop_standby_of_busy_primary).unwrap();
    let found = Fault::StandbyIgnoresFinalCut
        .plant_in(|| (0..100).try_for_each(stop_standby_of_busy_primary));
    assert!(found.unwrap_err().contains("the stop"));
}

const DELAY_MS: u64 = 2_000;

fn pass_ms(pair: &mut Pair, ms: u64) {
    (0..ms * 1_000_000 / TICK_NS).try_for_each(|_| pair.tick()).unwrap();
}

fn applied_cut(pair: &Pair) -> Option<u64> {
    status(&pair.standby).and_then(|it| it.1.shards.iter().map(|it| it.1.cursor.cut).min())
}

fn delayed_pair(base_every_ms: u64) -> Pair {
    let mut pair = pair_without_faults(base_every_ms).unwrap();
    for machine in 0..3 {
        pair.standby.machines[machine].config.archive.standby.delay_ms = Some(DELAY_MS);
        pair.standby.stop(machine, false, 1);
    }
    pass_ms(&mut pair, 3 * DELAY_MS);
    pair
}

/// Damages the objects of the primary's next writes. Returns the last cut among them.
fn make_gap(pair: &mut Pair) -> Option<u64> {
    let fetch = |pair: &Pair| Catalogue::fetch(&pair.primary.hosts.store().inner).unwrap().unwrap();
    let first_lost = fetch(pair).object + 1;
    // The standby stands still meanwhile, so it reads none of these cuts.
    for _ in 0..20 {
        pair.primary.left = 6;
        pair.primary.wake_clients();
        pair.now_ns += 10 * TICK_NS;
        pair.primary.run_to(pair.now_ns).unwrap();
    }
    let Catalogue { object, last_cut, .. } = fetch(pair);
    let damaged = (first_lost..object).map(|number| (log_name(number), vec![0; 99]));
    pair.primary.hosts.store().inner.objects().extend(damaged);
    (0..3).for_each(|machine| pair.standby.stop(machine, false, 1));
    last_cut.map(|it| it.point.number)
}

fn await_error(pair: &mut Pair, text: &str) {
    let error = |pair: &Pair| status(&pair.standby).and_then(|it| it.1.error);
    let has_appeared = (0..6 * DELAY_MS / 50).any(|_| {
        pass_ms(pair, 50);
        error(pair).is_some_and(|it| it.contains(text))
    });
    assert!(has_appeared, "{text}: {:?}", error(pair));
}

#[test]
fn base_from_the_future_bridges_a_gap_after_the_delay() {
    let mut pair = delayed_pair(300);
    pair.primary.machines.iter_mut().for_each(|it| it.set_wall_clock(86_400_000));
    let last_lost = make_gap(&mut pair);
    await_error(&mut pair, "as old as standby-delay");
    pass_ms(&mut pair, 6 * DELAY_MS);
    assert!(applied_cut(&pair) > last_lost, "{:?}", status(&pair.standby));
}

#[test]
fn delay_beyond_the_window_is_named_as_the_cause() {
    let mut pair = delayed_pair(300);
    for machine in 0..3 {
        // Simulated clocks differ by minutes, and a standby whose clock is ahead delays nothing.
        pair.primary.machines[machine].set_wall_clock(86_400_000);
        pair.primary.machines[machine].config.archive.policy.window_ms = DELAY_MS / 4;
        pair.primary.stop(machine, false, 1);
    }
    pass_ms(&mut pair, DELAY_MS);
    make_gap(&mut pair);
    await_error(&mut pair, "beyond its archive-window");
}

#[test]
fn cut_from_the_future_waits_only_for_the_delay() {
    let mut pair = delayed_pair(u64::MAX);
    let mut newest_cut = None;
    for ahead_ms in [86_400_000, 0] {
        pair.primary.machines.iter_mut().for_each(|it| it.set_wall_clock(ahead_ms));
        pass_ms(&mut pair, 500);
        let catalogue = Catalogue::fetch(&pair.primary.hosts.store().inner).unwrap();
        newest_cut = catalogue.and_then(|it| it.last_cut).map(|it| it.point.number);
    }
    pass_ms(&mut pair, DELAY_MS / 4);
    assert!(applied_cut(&pair) < newest_cut, "the delay is skipped");
    pass_ms(&mut pair, 2 * DELAY_MS);
    assert!(applied_cut(&pair) >= newest_cut, "{:?} of {newest_cut:?}", applied_cut(&pair));
}

fn switch_with_spread_leaders() -> Result<(), String> {
    let plan = Plan { spreads: true, ..pair_without_faults(300)?.primary.plan };
    let mut pair = Pair::new(Plan { redirects: true, ..plan })?;
    [&mut pair.primary, &mut pair.standby].into_iter().for_each(World::keep_spread);
    (0..500).try_for_each(|_| pair.tick())?;
    pair.switch()?;
    pair.switch()?;
    (0..100).try_for_each(|_| pair.tick())
}

#[test]
fn promoted_standby_takes_writes_only_when_none_of_its_nodes_follows() {
    switch_with_spread_leaders().unwrap();
    let found = Fault::PromotedWritesEarly.plant_in(switch_with_spread_leaders);
    assert!(found.unwrap_err().contains("still follows its source"));
}

/// Drives a switch up to the demotion, and returns that order.
fn prepare_switch(pair: &mut Pair) -> Result<Role, String> {
    let demotion = OnceCell::new();
    pair.drive_to_completion(&|standby, primary| match promotion::planned(standby, primary)? {
        Step::AtPrimary(role) => {
            demotion.get_or_init(|| role);
            Ok(Step::Done)
        }
        step => Ok(step),
    })?;
    demotion.into_inner().ok_or("no demotion".into())
}

#[test]
fn old_primary_reports_a_switch_until_the_promotion() {
    let is_reported = |world: &World| status(world).unwrap().1.awaits_new_primary;
    let expect = |pair: &mut Pair, is_unfinished: bool| {
        pass_ms(pair, 3_000);
        assert_eq!(is_reported(&pair.primary), is_unfinished);
        (0..3).for_each(|machine| pair.primary.stop(machine, false, 1));
        pass_ms(pair, 6_000);
        assert_eq!(is_reported(&pair.primary), is_unfinished, "after a restart");
    };
    let mut pair = pair_without_faults(u64::MAX).unwrap();
    let demotion = prepare_switch(&mut pair).unwrap();
    let (leader, _) = status(&pair.primary).unwrap();
    pair.primary.add_to_all(leader, || QueuedInput::Role(demotion.clone()));
    expect(&mut pair, true);
    let positions = status(&pair.primary).unwrap().1.shards;
    assert!(positions.iter().all(|(_, it)| it.stage == Stage::Follow), "{positions:?}");
    pair.drive_to_completion(&promotion::planned).unwrap();
    expect(&mut pair, false);
}

/// The standby's archive is damaged at the point from which the old primary is to follow it.
/// With `has_new_base`, a base lies beyond the damage.
fn cancel_switch_at_gap(has_new_base: bool) -> Result<(), String> {
    let mut pair = pair_without_faults(if has_new_base { 300 } else { u64::MAX })?;
    let demotion = prepare_switch(&mut pair)?;
    let token = demotion.standby().and_then(|it| it.handover).ok_or("no token")?;
    (0..300).try_for_each(|_| pair.tick())?;
    pair.standby.hosts.store().inner.objects().insert(log_name(token.object), vec![0; 99]);
    let (leader, _) = status(&pair.primary).ok_or("no leader")?;
    pair.primary.add_to_all(leader, || QueuedInput::Role(demotion.clone()));
    (0..300).try_for_each(|_| pair.tick())?;
    pair.primary.is_standby().then_some(()).ok_or("the primary is not demoted")?;
    pair.drive_to_completion(&|standby, primary| Ok(promotion::cancel(standby, primary)))?;
    (0..200).try_for_each(|_| pair.tick())?;
    pair.primary.check_history()
}

#[test]
fn demoted_primary_keeps_its_data_although_the_next_archive_has_a_gap() {
    [false, true].into_iter().try_for_each(cancel_switch_at_gap).unwrap();
    let found = Fault::DemotedReloads.plant_in(|| cancel_switch_at_gap(true));
    // A client can meet the reload before the status shows it.
    let error = found.unwrap_err();
    assert!(error.contains("given up its data") || error.contains("LOADING Redis"), "{error}");
}

/// The primary's archive is damaged from `delay_ticks` after its demotion, until a later base.
fn switch_back_across_gap(delay_ticks: u64) -> Result<(), String> {
    let demote = |first_ticks| -> Result<Pair, String> {
        let mut pair = pair_without_faults(300)?;
        (0..first_ticks).try_for_each(|_| pair.tick())?;
        pair.switch()?;
        let demotion = prepare_switch(&mut pair)?;
        let (leader, _) = status(&pair.primary).ok_or("no leader")?;
        pair.primary.add_to_all(leader, || QueuedInput::Role(demotion.clone()));
        (0..delay_ticks).try_for_each(|_| pair.tick())?;
        Ok(pair)
    };
    let positions = |pair: &Pair| status(&pair.standby).map_or(Vec::new(), |it| it.1.shards);
    // A shard has a token only while no write has followed it, which depends on the timing.
    let has_token = |pair: &Pair| positions(pair).iter().any(|(_, it)| it.token.is_some());
    let found = (0..20).map(demote).find(|it| it.as_ref().map_or(true, has_token));
    let mut pair = found.ok_or("no shard has a token")??;

    let newest = |pair: &Pair| Catalogue::newest_number(&pair.primary.hosts.store().inner);
    let lost = newest(&pair)?.ok_or("no archive")? + 1;
    pair.now_ns += 1000 * TICK_NS;
    pair.primary.run_to(pair.now_ns)?;
    assert!(newest(&pair)? > Some(lost));
    pair.primary.hosts.store().inner.objects().insert(log_name(lost), vec![0; 99]);
    (0..300).try_for_each(|_| pair.tick())?;
    assert!(positions(&pair).iter().all(|(_, it)| it.cursor.cut_object > lost));
    pair.switch()?;
    (0..300).try_for_each(|_| pair.tick())?;
    assert_eq!(status(&pair.standby).ok_or("no leader")?.1.error, None);
    pair.primary.check_history()
}

/// Otherwise the base's keys would join those that the shard has, at the shard's old position.
#[test]
fn load_that_fails_at_its_first_part_begins_again() {
    let mut pair = pair_without_faults(300).unwrap();
    (0..200).try_for_each(|_| pair.tick()).unwrap();
    let shard = ShardState {
        shard: 0,
        progress: Progress::default(),
        has_keys: false,
        cluster_version: Version::NEWEST.0,
    };
    let input = Input {
        role: Standby { since: 1, epoch: 1, ..Standby::default() },
        shards: vec![shard],
        shard_count: pair.primary.plan.shards.into(),
        system: Default::default(),
        until_ms: i64::MAX,
        entry: Default::default(),
        local_history: 1,
        nonce: 1,
    };
    let (store, mut follower) = (pair.primary.hosts.store(), Follower::default());
    store.are_parts_unreadable.store(true, Relaxed);
    let failed = follower.step(Ok(store), &input);
    assert!(failed.error.is_some() && failed.batches.is_empty());
    store.are_parts_unreadable.store(false, Relaxed);
    let first = follower.step(Ok(store), &input).batches.remove(0);
    assert_eq!(first.progress.epoch, 1, "{first:?}");
}

#[test]
fn shards_with_an_earlier_token_cross_a_gap_during_a_switch() {
    switch_back_across_gap(0).unwrap();
}

#[test]
fn shards_with_the_awaited_token_cross_a_gap_during_a_switch() {
    switch_back_across_gap(300).unwrap();
}

#[test]
fn forced_promotion_waits_until_all_shards_are_at_one_cut() {
    let at = |cut| Progress {
        stage: Stage::Follow,
        cursor: Cursor { cut, ..Cursor::default() },
        reach: cut,
        ..Progress::default()
    };
    let standby = Standby { until_cut: Some(8), ..Standby::default() };
    let role = Role { mode: standby.into(), is_confirmed: true, ..Role::default() };
    let promotes = |cuts: [u64; 2]| {
        let shards = (0..).zip(cuts.map(at)).collect();
        let status = Status { role: role.clone(), shard_count: 2, shards, ..Status::default() };
        let step = promotion::forced(&status, Force { until_ms: None, is_offline: true });
        matches!(step, Ok(Step::AtStandby(Role { mode: Mode::Primary, .. })))
    };
    assert_eq!([[8, 8], [7, 8], [8, 7]].map(promotes), [true, false, false]);
    plant(Some(Fault::PromotesUnaligned));
    assert!(promotes([7, 8]));
}
