//! Lua 5.1, with the changes that scripts of many users need.
//!
//! Scripts for Redis are written for Lua 5.1, which gets no more releases. `build.rs` takes its sources from the crate
//! `lua-src`, applies the changes in `c/lua.patch`, and compiles them with `c/sandbox.c`. The crate `mlua` binds to the
//! result. This crate has no Rust interface: its users name it (`use rondache_lua_sys as _`), so that it is linked.
//!
//! A new interpreter has a global table `sandbox`, which must be hidden from scripts. `c/sandbox.c` describes it.
//!
//! Read-only tables, a hook that a script cannot evade, and a hash of whole strings all need changes in Lua's C code.

use mlua_sys as _;
