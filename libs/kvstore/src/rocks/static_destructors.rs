//! Keeps RocksDB's static objects alive until the process has ended.
//!
//! `exit` destroys C++ static objects while other threads still run. A flush, compaction, open or close in such a
//! thread would use freed memory. Closing all stores first is not always possible, because a disk may hang. An exit
//! handler cannot stop those threads in time either: RocksDB constructs some of the objects on first use, and `exit`
//! destroys them before it runs any older handler.
//!
//! This module therefore replaces the function that registers the destructors, in every program that links this crate.
//! That has the effect of clang's `-fno-c++-static-destructors`, but also covers GCC and the prebuilt library. A store
//! that is open at the exit is left as after a crash.
//!
//! The module is built only for glibc, because it needs `on_exit`. O3 supports servers with no other C library.

#![expect(unsafe_code, reason = "replaces functions of the C library")]

use std::ffi::{c_int, c_void};

// SAFETY: this is the signature in glibc's `stdlib.h`.
unsafe extern "C" {
    fn on_exit(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
}

/// Reports success without registering the destructor.
// SAFETY: this is the signature in the Itanium C++ ABI.
#[unsafe(no_mangle)]
extern "C" fn __cxa_atexit(_destructor: *mut c_void, _object: *mut c_void, _library: *mut c_void) -> c_int {
    0
}

/// Registers an exit handler, such as the one that writes the profile of an instrumented build. glibc's `atexit` would
/// pass it to [`__cxa_atexit`].
// SAFETY: this is the signature in the C standard.
#[unsafe(no_mangle)]
extern "C" fn atexit(handler: extern "C" fn()) -> c_int {
    extern "C" fn run(_status: c_int, handler: *mut c_void) {
        // SAFETY: the argument was cast from this type below.
        unsafe { std::mem::transmute::<*mut c_void, extern "C" fn()>(handler)() }
    }
    // SAFETY: the argument points to code of the program, which stays loaded.
    unsafe { on_exit(run, handler as *mut c_void) }
}
