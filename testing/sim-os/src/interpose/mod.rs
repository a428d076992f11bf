//! The functions of the C library that the simulation replaces.
//!
//! Each function relies on its caller for the requirements of its manual page, such as valid pointers. The comment
//! "SAFETY: the C contract" refers to that.

#![expect(unsafe_code, reason = "implements functions of the C library")]

mod descriptors;
mod sockets;
pub(crate) mod threads;
mod time;

use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};

use crate::kernel;

/// Defines functions that run their body if their condition holds, and otherwise call the C library's function of the
/// same name. A variadic function is declared with all the arguments that it may have, which both supported ABIs pass
/// in the same way as fixed ones.
macro_rules! interpose {
    ($(fn $name:ident($($argument:ident: $type:ty),* $(,)?) -> $result:ty where $condition:expr => $body:block)*) => {$(
        // SAFETY: the signature is that of the C library's function.
        #[unsafe(no_mangle)]
        pub(crate) unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            static ORIGINAL: $crate::interpose::Original = $crate::interpose::Original::new();
            if $condition {
                return $body;
            }
            let original = ORIGINAL.find(concat!(stringify!($name), "\0"));
            // SAFETY: the original has the same signature and contract.
            unsafe {
                type Function = unsafe extern "C" fn($($type),*) -> $result;
                std::mem::transmute::<*mut std::ffi::c_void, Function>(original)($($argument),*)
            }
        }
    )*};
}
use interpose;

/// The address of a function of the C library, which is looked up at its first use.
struct Original(AtomicPtr<c_void>);

impl Original {
    const fn new() -> Self {
        Self(AtomicPtr::new(std::ptr::null_mut()))
    }

    /// `name` must end with a NUL byte.
    fn find(&self, name: &'static str) -> *mut c_void {
        let mut address = self.0.load(Ordering::Relaxed);
        if address.is_null() {
            // SAFETY: the name ends with a NUL byte.
            address = unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr().cast()) };
            assert!(!address.is_null(), "the C library has no function `{name}`");
            self.0.store(address, Ordering::Relaxed);
        }
        address
    }
}

/// Returns whether the simulated kernel owns a descriptor.
fn is_simulated_fd(fd: c_int) -> bool {
    fd >= kernel::descriptors::FIRST && kernel::is_simulated()
}

/// Converts a result to the C convention: the value, or -1 with `errno` set.
fn value_or_errno<T: From<i8>>(result: kernel::Result<T>) -> T {
    result.unwrap_or_else(|code| {
        // SAFETY: the location of `errno` is always valid.
        unsafe { *libc::__errno_location() = code };
        T::from(-1)
    })
}

/// Makes a system call that returns no value, and converts its result to the C convention.
fn call(call: impl FnOnce(&mut kernel::Kernel) -> kernel::Result<()>) -> c_int {
    value_or_errno(kernel::with(call).map(|()| 0))
}
