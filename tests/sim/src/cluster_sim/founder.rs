//! A grown cluster whose first node alone names a setting. The value must outlast that node.

use base::config::Config;

use super::plan::Plan;
use super::world::World;

const SETTING: &str = "slowlog-log-slower-than";
const VALUE: &str = "7777777";
const ADOPTION_NS_MAX: u64 = 20_000_000_000;

pub(crate) fn configure(config: &mut Config, plan: &Plan, machine: usize) {
    if plan.grows && machine == 0 {
        config.set(SETTING, VALUE).expect("the value is valid");
    }
}

impl World {
    pub(super) fn audit_founder_setting(&mut self) -> Result<(), String> {
        if !self.plan.grows {
            return Ok(());
        }
        self.run_until(ADOPTION_NS_MAX, "the founder's setting", |world| {
            world.members().into_iter().filter_map(|machine| world.inspect(machine, 0)).all(|it| {
                base::config::settings::all(it.config()).any(|it| it == (SETTING, VALUE.into()))
            })
        })
    }
}
