//! Adapters that give some of Luau's library functions the behaviour of Lua 5.1. Each adjusts its
//! arguments and then runs the original in the same frame, so errors keep their positions.
//!
//! JUSTIFICATION: as in `stack.rs`. These functions own nothing, so they may raise Lua errors.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_int};

use mlua_sys as ffi;

use super::callbacks::interrupt;
use crate::limits::SORTED_AT_ONCE_MAX;

const ADAPTERS: [(&CStr, &CStr, ffi::lua_CFunction); 5] = [
    (c"string", c"byte", byte),
    (c"string", c"find", search),
    (c"string", c"match", search),
    (c"table", c"insert", insert),
    (c"table", c"sort", sort),
];

/// # Safety
/// The state has its standard libraries, which are still writable.
pub(super) unsafe fn install(lua: *mut ffi::lua_State) {
    for (library, name, adapter) in ADAPTERS {
        // SAFETY: by the caller. The original becomes the adapter's upvalue.
        unsafe {
            ffi::lua_rawgetfield(lua, ffi::LUA_GLOBALSINDEX, library.as_ptr());
            ffi::lua_rawgetfield(lua, -1, name.as_ptr());
            ffi::lua_pushcclosurek(lua, adapter, name.as_ptr(), 1, None);
            ffi::lua_rawsetfield(lua, -2, name.as_ptr());
            ffi::lua_pop(lua, 1);
        }
    }
}

unsafe fn original(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: `install` has set the upvalue, and no original has upvalues of its own.
    unsafe {
        ffi::lua_tocfunction(lua, ffi::lua_upvalueindex(1)).map_or(0, |function| function(lua))
    }
}

/// Limits a position in the first argument to one past its end.
unsafe fn clamp_position(lua: *mut ffi::lua_State, at: c_int) {
    // SAFETY: a C function has room for a few values, and may read absent arguments.
    unsafe {
        let (position, mut len) = (ffi::lua_tonumber(lua, at), 0);
        if position > 1.0 && !ffi::lua_tolstring(lua, 1, &mut len).is_null() {
            ffi::lua_pushnumber(lua, position.min(len as f64 + 1.0));
            ffi::lua_replace(lua, at);
        }
    }
}

unsafe extern "C-unwind" fn byte(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: Luau calls this as an adapter.
    unsafe {
        clamp_position(lua, 2);
        clamp_position(lua, 3);
        original(lua)
    }
}

unsafe extern "C-unwind" fn search(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: Luau calls this as an adapter.
    unsafe {
        clamp_position(lua, 3);
        original(lua)
    }
}

/// An insertion below position 1 also moves the later elements up.
unsafe extern "C-unwind" fn insert(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: Luau calls this as an adapter, and the first argument is checked to be a table.
    unsafe {
        if ffi::lua_gettop(lua) == 3
            && ffi::lua_type(lua, 1) == ffi::LUA_TTABLE
            && let first @ ..=0 = ffi::luaL_checknumber(lua, 2) as c_int
        {
            for at in (first..=ffi::lua_objlen(lua, 1) as c_int).rev() {
                ffi::lua_pushcclosurek(lua, poll, c"poll".as_ptr(), 0, None);
                ffi::lua_call(lua, 0, 0);
                ffi::lua_rawgeti_(lua, 1, at);
                ffi::lua_rawseti_(lua, 1, at + 1);
            }
        }
        original(lua)
    }
}

/// Luau's default comparison never polls the host, so a long sort gets one that does.
unsafe extern "C-unwind" fn sort(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: Luau calls this as an adapter.
    unsafe {
        if ffi::lua_type(lua, 2) <= ffi::LUA_TNIL
            && ffi::lua_objlen(lua, 1) as usize > SORTED_AT_ONCE_MAX
        {
            ffi::lua_settop(lua, 1);
            ffi::lua_pushcclosurek(lua, less, c"less".as_ptr(), 0, None);
        }
        original(lua)
    }
}

unsafe extern "C-unwind" fn less(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: the sort calls this with two values.
    unsafe {
        poll(lua);
        ffi::lua_pushboolean(lua, ffi::lua_lessthan(lua, 1, 2));
    }
    1
}

unsafe extern "C-unwind" fn poll(lua: *mut ffi::lua_State) -> c_int {
    // SAFETY: a function that is called from C cannot yield, so the interrupt does not try to.
    unsafe { interrupt(lua, -1) };
    0
}
