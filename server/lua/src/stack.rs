//! Safe access to one Lua stack frame.
//!
//! Invariant: no call here raises a Lua error, which would jump over Rust's destructors. The
//! allocator never fails while a [`Stack`] exists, tables are accessed raw, and the other causes
//! are checked first. Luau also raises by itself at 1 GiB for a string, a table and a stack. The
//! heap's limit is checked before each string and element, so it is reached before the first two.
//! A large stack gets its room before a native function begins.
//!
//! JUSTIFICATION: Luau is a C interface. `mlua` needs unwinding, which the server lacks (ADR 37).
#![allow(unsafe_code)]

use std::ffi::{CStr, c_int};
use std::marker::PhantomData;
use std::ptr;

use mlua_sys as ffi;

use crate::dialect;
use crate::limits::{MEMORY_BYTES_MAX, SOURCE_BYTES_MAX};

/// A position in the frame, from 1.
pub(crate) type At = u32;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    Bytes(&'a [u8]),
    Table,
    /// `cjson.null`.
    Null,
    Other,
}

impl Value<'_> {
    /// The value as an index of an array, if it is a positive integer.
    pub(crate) fn as_index(self) -> Option<usize> {
        let Value::Number(number) = self else { return None };
        let index = number as i64;
        (index >= 1 && index as f64 == number).then_some(index as usize)
    }
}

/// Compiler output. Luau does not verify bytecode, so there is no other constructor.
pub struct Bytecode(Vec<u8>);

impl Bytecode {
    /// The error begins with `:LINE:`.
    pub fn compile(source: &[u8]) -> Result<Bytecode, Vec<u8>> {
        if source.len() > SOURCE_BYTES_MAX {
            let len = source.len();
            return Err(
                format!(":1: {len} bytes, and a script has {SOURCE_BYTES_MAX} at most").into()
            );
        }
        // The rewrite does not know Luau's own syntax, such as type annotations.
        match dialect::rewrite(source) {
            Some(rewritten) => Bytecode::compile_luau(&rewritten)
                .or_else(|error| Bytecode::compile_luau(source).map_err(|_| error)),
            None => Bytecode::compile_luau(source),
        }
    }

    fn compile_luau(source: &[u8]) -> Result<Bytecode, Vec<u8>> {
        // The prelude replaces these two. Luau calls its own unless the source assigns to them.
        const ASSIGNMENT: &[u8] = b"if false then pcall, xpcall = nil, nil end ";
        let names_pcall = memchr::memmem::find(source, b"pcall").is_some();
        let source = &[if names_pcall { ASSIGNMENT } else { b"" }, source].concat();
        // KEYS and ARGV change per run. The others are absent, but would be inlined.
        let mutable_globals = [c"KEYS", c"ARGV", c"bit32", c"buffer", c"vector", c"typeof"];
        // The version is a setting, so it must not be bound when the script is loaded.
        let reads_version = memchr::memmem::find(source, b"REDIS_VERSION").is_some();
        let libraries = [c"redis", c"server"].into_iter().filter(|_| reads_version);
        let mutable_globals: Vec<_> = mutable_globals
            .into_iter()
            .chain(libraries)
            .map(|name| name.as_ptr())
            .chain([ptr::null()])
            .collect();
        let mut options = ffi::lua_CompileOptions::default();
        options.mutableGlobals = mutable_globals.as_ptr();
        // SAFETY: the list ends with a null pointer and outlives the call.
        let bytes = unsafe { ffi::luau_compile(source, options) };
        match bytes.split_first() {
            Some((0, error)) => Err(error.to_vec()),
            _ => Ok(Bytecode(bytes)),
        }
    }

    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

pub(crate) struct Stack<'a> {
    lua: *mut ffi::lua_State,
    /// The number of initial values. They are never popped, so their strings live for `'a`.
    arguments: At,
    top: At,
    /// Reserved stack capacity.
    capacity: At,
    frame: PhantomData<&'a ()>,
}

impl<'a> Stack<'a> {
    /// # Safety
    /// Nothing else uses the thread during `'a`, and the allocator refuses nothing.
    pub(crate) unsafe fn new(lua: *mut ffi::lua_State) -> Stack<'a> {
        // SAFETY: the thread is alive.
        let top = unsafe { ffi::lua_gettop(lua) } as At;
        Stack { lua, arguments: top, top, capacity: top, frame: PhantomData }
    }

    pub(crate) fn arguments(&self) -> At {
        self.arguments
    }

    pub(crate) fn top(&self) -> At {
        self.top
    }

    pub(crate) fn argument(&self, at: At) -> Value<'a> {
        if at > self.arguments { Value::Nil } else { self.read(at) }
    }

    #[inline]
    pub(crate) fn get(&self, at: At) -> Value<'_> {
        self.read(at)
    }

    #[inline(always)]
    fn read(&self, at: At) -> Value<'a> {
        let (lua, at) = (self.lua, self.index(at));
        // SAFETY: the index is valid. The two callers bound the life of a string by its slot's.
        unsafe {
            match ffi::lua_type(lua, at) {
                ffi::LUA_TNIL => Value::Nil,
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(lua, at) != 0),
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(lua, at)),
                ffi::LUA_TSTRING => {
                    let mut len = 0;
                    let start = ffi::lua_tolstringatom(lua, at, &mut len, ptr::null_mut());
                    Value::Bytes(std::slice::from_raw_parts(start.cast(), len))
                }
                ffi::LUA_TTABLE => Value::Table,
                ffi::LUA_TLIGHTUSERDATA => Value::Null,
                _ => Value::Other,
            }
        }
    }

    pub(crate) fn type_name(&self, at: At) -> &'static str {
        // SAFETY: the index is valid, and the names are static.
        let name = unsafe {
            CStr::from_ptr(ffi::lua_typename(self.lua, ffi::lua_type(self.lua, self.index(at))))
        };
        name.to_str().unwrap_or_default()
    }

    /// An argument that is a number, or a string that reads as one.
    pub(crate) fn to_number(&self, at: At) -> Option<f64> {
        let (at, mut is_number) = ((at <= self.arguments).then(|| self.index(at))?, 0);
        // SAFETY: the index is valid.
        let number = unsafe { ffi::lua_tonumberx(self.lua, at, &mut is_number) };
        (is_number != 0).then_some(number)
    }

    /// An argument that is a string, or a number, which becomes one.
    pub(crate) fn coerce_to_bytes(&mut self, at: At) -> Option<&'a [u8]> {
        if let Value::Number(_) = self.argument(at) {
            // SAFETY: the index is valid.
            unsafe { ffi::lua_tolstring(self.lua, self.index(at), ptr::null_mut()) };
        }
        if let Value::Bytes(bytes) = self.argument(at) { Some(bytes) } else { None }
    }

    /// [`Value::Table`] pushes a new, empty table.
    #[inline(always)]
    pub(crate) fn push(&mut self, value: Value<'_>) -> At {
        let (lua, at) = (self.lua, self.grow(1));
        // SAFETY: there is room for one value, and a string is within Luau's bound.
        unsafe {
            match value {
                Value::Nil | Value::Other => ffi::lua_pushnil(lua),
                Value::Boolean(flag) => ffi::lua_pushboolean(lua, flag.into()),
                Value::Number(number) => ffi::lua_pushnumber(lua, number),
                Value::Bytes(bytes) => {
                    assert!(bytes.len() <= MEMORY_BYTES_MAX);
                    ffi::lua_pushlstring_(lua, bytes.as_ptr().cast(), bytes.len());
                }
                Value::Table => ffi::lua_createtable(lua, 0, 0),
                Value::Null => ffi::lua_pushlightuserdata(lua, ptr::null_mut()),
            }
        }
        at
    }

    /// Pushes a table with these capacity hints.
    pub(crate) fn push_table(&mut self, elements: usize, fields: usize) -> At {
        let (at, bounded) = (self.grow(1), |count: usize| count.min(1 << 12) as c_int);
        // SAFETY: there is room for one value.
        unsafe { ffi::lua_createtable(self.lua, bounded(elements), bounded(fields)) };
        at
    }

    pub(crate) fn push_function(&mut self, name: &CStr, Bytecode(code): &Bytecode) {
        self.grow(1);
        // SAFETY: the code is the compiler's. The loader catches its own errors, and leaves one
        // value in any case.
        unsafe { ffi::luau_load(self.lua, name.as_ptr(), code.as_ptr().cast(), code.len(), 0) };
    }

    #[inline]
    pub(crate) fn push_element(&mut self, table: At, nth: usize) -> At {
        let (table, at) = (self.table(table), self.grow(1));
        // SAFETY: it is a table, and there is room for one value.
        unsafe { ffi::lua_rawgeti_(self.lua, table, nth as c_int) };
        at
    }

    pub(crate) fn push_field(&mut self, table: At, name: &CStr) -> At {
        let (table, at) = (self.table(table), self.grow(1));
        // SAFETY: it is a table, and there is room for one value.
        unsafe { ffi::lua_rawgetfield(self.lua, table, name.as_ptr()) };
        at
    }

    /// Pushes the next key and its value, and returns the key's position. A walk begins at 0.
    #[inline]
    pub(crate) fn push_next(&mut self, table: At, cursor: &mut u32) -> Option<At> {
        let (table, key) = (self.table(table), self.grow(2) - 1);
        let from = c_int::try_from(*cursor).unwrap_or(c_int::MAX);
        // SAFETY: it is a table, there is room for two values, and any cursor from 0 is allowed.
        let Ok(next) = u32::try_from(unsafe { ffi::lua_rawiter(self.lua, table, from) }) else {
            self.top -= 2;
            return None;
        };
        *cursor = next;
        Some(key)
    }

    pub(crate) fn push_metatable(&mut self, table: At) -> Option<At> {
        let (table, at) = (self.table(table), self.grow(1));
        // SAFETY: there is room for one value.
        let has_one = unsafe { ffi::lua_getmetatable(self.lua, table) } != 0;
        self.top -= At::from(!has_one);
        has_one.then_some(at)
    }

    /// Lets code with this environment use the globals that were bound when it was loaded.
    pub(crate) fn trust_environment(&mut self, table: At) {
        // SAFETY: it is a table.
        unsafe { ffi::lua_setsafeenv(self.lua, self.table(table), 1) };
    }

    /// A new reference to the top value, in the registry.
    pub(crate) fn refer_to_top(&mut self) -> c_int {
        assert!(self.top > 0);
        // SAFETY: the value is there.
        unsafe { ffi::lua_ref(self.lua, -1) }
    }

    /// Removes the contents and the metatable of a table, which keeps its capacity.
    pub(crate) fn clear_table(&mut self, table: At) {
        self.push(Value::Nil);
        let table = self.writable(table, 1);
        // SAFETY: the table may be written, and nil is at the top.
        unsafe {
            ffi::lua_setmetatable(self.lua, table);
            ffi::lua_cleartable(self.lua, table);
        }
    }

    /// Moves the top value into a table.
    pub(crate) fn set_element(&mut self, table: At, nth: usize) {
        let table = self.writable(table, 1);
        // SAFETY: the table may be written, and the value is there.
        unsafe { ffi::lua_rawseti_(self.lua, table, nth as c_int) };
    }

    pub(crate) fn set_field(&mut self, table: At, name: &CStr) {
        let table = self.writable(table, 1);
        // SAFETY: as above.
        unsafe { ffi::lua_rawsetfield(self.lua, table, name.as_ptr()) };
    }

    pub(crate) fn set_metatable(&mut self, table: At) {
        self.table(self.top);
        let table = self.writable(table, 1);
        // SAFETY: as above, and the value is a table.
        unsafe { ffi::lua_setmetatable(self.lua, table) };
    }

    /// Replaces the table at the top by a table that has it as its only field.
    pub(crate) fn wrap_top(&mut self, name: &CStr) {
        let inner = self.table(self.top);
        self.push_table(0, 1);
        self.top -= 1;
        // SAFETY: both are tables, so no borrowed string moves. The new one may be written.
        unsafe {
            ffi::lua_insert(self.lua, inner);
            ffi::lua_rawsetfield(self.lua, inner, name.as_ptr());
        }
    }

    /// Moves the key and the value at the top into a table.
    pub(crate) fn set_pair(&mut self, table: At) -> Result<(), &'static str> {
        let key = self.index(self.top - 1);
        // SAFETY: the index is valid.
        match unsafe { ffi::lua_type(self.lua, key) } {
            ffi::LUA_TNIL => return Err("table index is nil"),
            // SAFETY: as above.
            ffi::LUA_TNUMBER if unsafe { ffi::lua_tonumber(self.lua, key) }.is_nan() => {
                return Err("table index is NaN");
            }
            _ => {}
        }
        let table = self.writable(table, 2);
        // SAFETY: as above, and the key is valid.
        unsafe { ffi::lua_rawset(self.lua, table) };
        Ok(())
    }

    /// Moves the top value to an earlier position.
    pub(crate) fn replace(&mut self, at: At) {
        assert!(at > self.arguments && at < self.top);
        self.top -= 1;
        // SAFETY: the index is valid, and not an argument's.
        unsafe { ffi::lua_replace(self.lua, at as c_int) };
    }

    /// Drops the values from this position on.
    pub(crate) fn drop_from(&mut self, at: At) {
        assert!(at > self.arguments && at <= self.top + 1);
        self.top = at - 1;
        // SAFETY: the frame only shrinks, and keeps its arguments.
        unsafe { ffi::lua_settop(self.lua, self.top as c_int) };
    }

    #[inline]
    fn index(&self, at: At) -> c_int {
        assert!((1..=self.top).contains(&at));
        at as c_int
    }

    #[inline]
    fn table(&self, at: At) -> c_int {
        // SAFETY: the index is valid.
        assert!(unsafe { ffi::lua_type(self.lua, self.index(at)) } == ffi::LUA_TTABLE);
        at as c_int
    }

    /// Checks that the table is writable, and accounts for `popped` values about to be popped.
    #[inline(always)]
    fn writable(&mut self, at: At, popped: At) -> c_int {
        assert!(self.top >= self.arguments + popped);
        self.top -= popped;
        // SAFETY: it is a table.
        assert!(unsafe { ffi::lua_getreadonly(self.lua, self.table(at)) } == 0);
        at as c_int
    }

    /// Reserves slots for `count` values about to be pushed.
    #[inline]
    fn grow(&mut self, count: At) -> At {
        const STEP: At = 16;
        if self.top + count > self.capacity {
            // SAFETY: the thread is alive. The stack is far below its limit, or has room already.
            unsafe { ffi::lua_rawcheckstack(self.lua, STEP as c_int) };
            self.capacity = self.top + STEP;
        }
        self.top += count;
        self.top
    }
}
