//! Tests scripts and transactions that ask for a rollback, on every route (ADR 98).

use faults::Fault;

use super::manual_node::{ManualDriver, config};
use super::routes::{assert_finds, run, send};

const FLAGGED: &str = "EVAL #!lua\tflags=rollback\n";

#[test]
fn a_failure_undoes_everything_only_if_that_was_asked_for() {
    assert_finds(Fault::RollbackSkipped, || {
        [("NEAR", "NEAR"), ("FAR", "FAR"), ("NEAR", "FAR")].iter().all(|(a, b)| {
            let driver = &mut ManualDriver::start(config(2), 2);
            run(driver, 1, "CONFIG SET notify-keyspace-events EA event-stream-classes A; PSUBSCRIBE *");
            let body = format!("redis.call('SET','{a}',1)redis.call('PUBLISH','c',1)redis.call('SET','{b}',1)redis.call('LPOP','{b}')");
            let exec = format!("MULTI; SET {a} 1; SET {b} 1; LPOP {b}; SET {a} 2; EXEC");
            let library = format!("#!lua\tname=l\nredis.register_function{{function_name='f',flags={{'rollback'}},callback=function(){body}end}}");
            run(driver, 0, &format!("FUNCTION LOAD {library}"));
            let are_undone = [
                (format!("{FLAGGED}{body} 1 {a}"), "-WRONGTYPE"),
                (format!("FCALL f 2 {a} {b}"), "-WRONGTYPE"),
                (format!("MULTI; SET x 1; {FLAGGED}{body} 0; EXEC"), "command 2 failed: WRONGTYPE"),
                (format!("CLIENT ROLLBACK ON; {exec}"), "command 3 failed: WRONGTYPE"),
                (format!("MGET NEAR FAR; {exec}; {exec}"), "command 3 failed: WRONGTYPE"),
            ]
            .iter()
            .all(|(commands, error)| {
                let replies = run(driver, 0, &format!("{commands}; DBSIZE"));
                replies.contains(error) && replies.ends_with(" :0 ") && driver.text(1).is_empty()
            });
            are_undone && run(driver, 0, &format!("RESET; {exec}; INCR {a}")).ends_with(" :3 ")
        })
    });
}

#[test]
fn an_error_inside_an_array_causes_a_rollback() {
    let driver = &mut ManualDriver::start(config(2), 1);
    run(driver, 0, "CLIENT ROLLBACK ON; TS.CREATE t; SET text x\n-ERR");
    let replies =
        run(driver, 0, "MULTI; SET a 1; TS.MADD t 1 1 none 1 1; EXEC; EXISTS a; TS.GET t");
    assert!(replies.contains("command 2 failed: ERR TSDB") && replies.ends_with(" :0 *0 "));
    assert!(run(driver, 0, "MULTI; SET a 1; MGET none text; EXEC; EXISTS a").ends_with(" :1 "));
}

#[test]
fn an_error_that_the_script_handles_undoes_nothing() {
    let driver = &mut ManualDriver::start(config(2), 1);
    let body = "redis.call('SET','k',1)redis.pcall('LPOP','k')";
    assert_eq!(run(driver, 0, &format!("{FLAGGED}{body} 0; INCR k")), "$-1 :2 ");
}

#[test]
fn a_large_rollback_runs_on_a_thread_and_keeps_its_error() {
    let mut config = config(2);
    config.large.command_elements = 100;
    let count = config.large.huge_elements() + 1;
    let driver = &mut ManualDriver::start(config, 1);
    let body = format!("for\ti=1,{count}\tdo\tredis.call('SET',i,i)end\treturn{{err='E\tno'}}");
    assert_eq!(run(driver, 0, &format!("{FLAGGED}{body} 0; DBSIZE")), "-E\tno :0 ");
}

#[test]
fn the_error_waits_for_the_data_that_it_shows() {
    assert_finds(Fault::RollbackUnfenced, || {
        let driver = &mut ManualDriver::start(config(2), 2);
        send(driver, 0, "SET FAR unwritten");
        (0..20).for_each(|turn| _ = driver.turn(turn % 2));
        let writes = std::mem::take(&mut driver.disk);
        let script = format!("{FLAGGED}error(redis.call('GETDEL',KEYS[1])) 1 FAR");
        let has_waited = run(driver, 1, &script).is_empty();
        driver.disk = writes;
        has_waited && run(driver, 1, "PING").contains("unwritten")
    });
}
