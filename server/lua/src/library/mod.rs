//! The libraries available to scripts. `prelude.lua` installs them and makes them read-only.

mod arguments;
mod base;
mod bit;
mod json;
mod json_reader;
mod msgpack;
pub(crate) mod redis;
mod structs;

use std::ffi::CStr;

pub(crate) const PRELUDE: &str = concat!(include_str!("prelude.lua"), include_str!("opener.lua"));

pub(crate) static LIBRARIES: &[(&CStr, arguments::Functions)] = &[
    (c"base", base::FUNCTIONS),
    (c"bit", bit::FUNCTIONS),
    (c"cjson", json::FUNCTIONS),
    (c"cmsgpack", msgpack::FUNCTIONS),
    (c"redis", redis::FUNCTIONS),
    (c"struct", structs::FUNCTIONS),
];
