//! The definition of one setting: a row of the settings table.

use std::ffi::OsStr;

use super::values::SetError;
use crate::config::Config;

/// How a value is parsed and stored.
#[derive(Clone, Copy)]
pub enum Set {
    Text(fn(&mut Config, &str) -> Result<(), SetError>),
    /// Accepts non-UTF-8 values.
    Bytes(fn(&mut Config, &OsStr) -> Result<(), SetError>),
    /// The value is derived or constant.
    Never,
}

/// Whether CONFIG SET changes a setting.
#[derive(Clone, Copy)]
pub enum Change {
    /// Fixed at startup.
    Never,
    Always,
    /// Only if the function allows the transition from the current value.
    If(fn(&Config, &str) -> Result<(), SetError>),
}

pub struct Setting {
    pub name: &'static str,
    /// The value's syntax. A trailing ellipsis means that the flag takes several words.
    pub form: &'static str,
    /// The description, without a final period.
    pub help: &'static str,
    pub(super) get: fn(&Config) -> String,
    pub(super) set: Set,
    pub(super) change: Change,
    /// Whether all nodes of a cluster share one value.
    pub is_cluster_wide: bool,
    /// The default, where that depends on the machine.
    pub(super) default_note: Option<&'static str>,
    /// The environment variable, if the reference recommends it. Every setting has one.
    pub variable: Option<&'static str>,
    /// The setting of which this is an alias.
    pub second_name_of: Option<&'static str>,
    /// If set, the setting is ignored at startup, and this advice is logged.
    pub(super) ignored_at_start: Option<&'static str>,
}

impl Setting {
    pub(super) const fn new(
        name: &'static str,
        form: &'static str,
        help: &'static str,
        get: fn(&Config) -> String,
        set: Set,
    ) -> Setting {
        let change = Change::Never;
        let default_note = None;
        let variable = None;
        let second_name_of = None;
        let ignored_at_start = None;
        let is_cluster_wide = false;
        Setting {
            name,
            form,
            help,
            get,
            set,
            change,
            is_cluster_wide,
            default_note,
            variable,
            second_name_of,
            ignored_at_start,
        }
    }

    /// A read-only setting, visible only in CONFIG GET.
    pub(super) const fn read_only(
        name: &'static str,
        help: &'static str,
        get: fn(&Config) -> String,
    ) -> Setting {
        Setting::new(name, "", help, get, Set::Never)
    }

    pub(super) const fn changes(self, change: Change) -> Setting {
        Setting { change, ..self }
    }

    pub(super) const fn cluster_wide(self) -> Setting {
        Setting { is_cluster_wide: true, ..self }
    }

    /// Lets CONFIG SET change the setting cluster-wide.
    pub(super) const fn changes_everywhere(self) -> Setting {
        self.changes(Change::Always).cluster_wide()
    }

    pub(super) const fn default_is(self, default_note: &'static str) -> Setting {
        Setting { default_note: Some(default_note), ..self }
    }

    pub(super) const fn env(self, variable: &'static str) -> Setting {
        Setting { variable: Some(variable), ..self }
    }

    pub(super) const fn alias_of(self, name: &'static str) -> Setting {
        Setting { second_name_of: Some(name), ..self }
    }

    pub(super) const fn ignored_at_start(self, advice: &'static str) -> Setting {
        Setting { ignored_at_start: Some(advice), ..self }
    }

    /// Whether a value in the file takes effect at startup.
    pub fn counts_at_start(&self) -> bool {
        self.ignored_at_start.is_none()
    }

    /// The default value as text.
    pub fn default_text(&self) -> String {
        self.default_note.map_or_else(|| (self.get)(&Config::default()), str::to_owned)
    }

    /// The default, unless it depends on the machine or cannot be written as a value.
    pub fn fixed_default(&self) -> Option<String> {
        self.default_note.is_none().then(|| self.default_text())
    }

    /// Whether the setting can be given as a flag or in the file.
    pub fn is_told(&self) -> bool {
        !matches!(self.set, Set::Never)
    }

    pub fn is_changeable(&self) -> bool {
        !matches!(self.change, Change::Never)
    }

    pub(in crate::config) fn apply(
        &self,
        config: &mut Config,
        value: &OsStr,
    ) -> Result<(), SetError> {
        match self.set {
            Set::Text(set) => set(config, value.to_str().ok_or("argument must be text")?),
            Set::Bytes(set) => set(config, value),
            Set::Never if value.eq_ignore_ascii_case((self.get)(config)) => Ok(()),
            Set::Never => Err(format!("this server has '{}' only", (self.get)(config))),
        }
    }
}
