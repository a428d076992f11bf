//! The execution context of a simulated thread: a coroutine with its own thread-local storage.
//!
//! Only the C library can create thread-local storage. Each context therefore starts a real thread, the *donor*, which
//! sleeps for as long as the context exists. While the coroutine runs, the CPU's thread pointer points to the donor's
//! storage. A switch thus costs a few instructions, whereas a switch between real threads costs microseconds.

#![expect(unsafe_code, reason = "switches stacks and thread-local storage")]

use std::arch::asm;
use std::cell::{Cell, RefCell, UnsafeCell};
use std::ffi::c_void;
use std::mem::{ManuallyDrop, MaybeUninit};
use std::rc::Rc;
use std::{io, ptr};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use super::Kernel;
use crate::interpose::threads::{pthread_create, pthread_join};

/// The stack of a simulated thread. Only the pages that it touches use memory.
const STACK_BYTES: usize = 16 << 20;
/// The stack of a donor, which also contains the thread-local storage.
const DONOR_STACK_BYTES: usize = 256 << 10;

thread_local! {
    /// The kernel of a simulated thread, and null in a real thread.
    static KERNEL: Cell<*const RefCell<Kernel>> = const { Cell::new(ptr::null()) };
    static YIELDER: Cell<*const Yielder<(), ()>> = const { Cell::new(ptr::null()) };
}

/// Returns whether the calling thread is simulated.
pub(crate) fn is_simulated() -> bool {
    !KERNEL.get().is_null()
}

/// Calls `call` with the kernel of the calling thread. `call` must not block.
pub(crate) fn with<T>(call: impl FnOnce(&mut Kernel) -> T) -> T {
    // SAFETY: the pointer is set only while the coroutine, which owns a reference to the kernel, runs.
    let kernel = unsafe { KERNEL.get().as_ref() }.expect("this function works only inside a simulation");
    call(&mut kernel.borrow_mut())
}

/// Returns a new reference to the kernel of the calling thread.
pub(super) fn shared_kernel() -> Rc<RefCell<Kernel>> {
    assert!(is_simulated(), "this function works only inside a simulation");
    // SAFETY: the pointer came from an `Rc` that the running coroutine owns, and the count covers the new reference.
    unsafe {
        Rc::increment_strong_count(KERNEL.get());
        Rc::from_raw(KERNEL.get())
    }
}

/// Switches from a simulated thread to the scheduler, and returns when the scheduler resumes the thread.
pub(super) fn suspend() {
    // SAFETY: the pointer is set only while the coroutine runs, and the yielder lives on the coroutine's stack.
    unsafe { YIELDER.get().as_ref() }.expect("only a simulated thread can be suspended").suspend(());
}

/// Calls `call` as a real thread would, so that the C library's own functions serve it.
fn outside_simulation<T>(call: impl FnOnce() -> T) -> T {
    let kernel = KERNEL.replace(ptr::null());
    let result = call();
    KERNEL.set(kernel);
    result
}

/// A thread that can be resumed. If it is dropped before it has finished, its stack and its donor are leaked, because
/// other threads may have pointers into both.
pub(super) struct Context {
    coroutine: ManuallyDrop<Coroutine<(), (), ()>>,
    donor: Donor,
}

impl Context {
    /// Creates a thread that runs `main`, which must not unwind.
    pub fn new(kernel: Rc<RefCell<Kernel>>, main: impl FnOnce() + 'static) -> io::Result<Self> {
        let coroutine = Coroutine::with_stack(DefaultStack::new(STACK_BYTES)?, move |yielder, ()| {
            KERNEL.set(Rc::as_ptr(&kernel));
            YIELDER.set(yielder);
            main();
            KERNEL.set(ptr::null());
            YIELDER.set(ptr::null());
        });
        Ok(Self { coroutine: ManuallyDrop::new(coroutine), donor: outside_simulation(Donor::start)? })
    }

    /// Runs the thread until it suspends itself. Returns `None` if it has finished instead.
    pub fn resume(mut self) -> Option<Self> {
        let own = thread_pointer();
        // SAFETY: the donor is asleep, so only the coroutine uses its storage. The code between the two calls uses no
        // thread-local variable outside the coroutine, and the coroutine always sees the same storage.
        let result = unsafe {
            set_thread_pointer(self.donor.thread_pointer);
            let result = self.coroutine.resume(());
            set_thread_pointer(own);
            result
        };
        if matches!(result, CoroutineResult::Yield(())) {
            return Some(self);
        }
        drop(ManuallyDrop::into_inner(self.coroutine));
        self.donor.finish();
        None
    }
}

/// The memory that a donor shares with its creator. Semaphores order the accesses, because the donor must not use the
/// locks of `std`, which have thread-local state.
struct Rendezvous {
    started: UnsafeCell<libc::sem_t>,
    released: UnsafeCell<libc::sem_t>,
    thread_pointer: UnsafeCell<usize>,
}

struct Donor {
    handle: libc::pthread_t,
    thread_pointer: usize,
    rendezvous: *mut Rendezvous,
}

impl Donor {
    fn start() -> io::Result<Self> {
        // SAFETY: all fields are valid as zeros, and the C calls get pointers to memory of the right types. The
        // rendezvous is freed only when no donor uses it.
        unsafe {
            let rendezvous = Box::into_raw(Box::new(std::mem::zeroed::<Rendezvous>()));
            libc::sem_init((*rendezvous).started.get(), 0, 0);
            libc::sem_init((*rendezvous).released.get(), 0, 0);
            let (mut attributes, mut handle) = (MaybeUninit::uninit(), 0);
            libc::pthread_attr_init(attributes.as_mut_ptr());
            libc::pthread_attr_setstacksize(attributes.as_mut_ptr(), DONOR_STACK_BYTES);
            let status = pthread_create(&raw mut handle, attributes.as_ptr(), lend_storage, rendezvous.cast());
            libc::pthread_attr_destroy(attributes.as_mut_ptr());
            if status != 0 {
                drop(Box::from_raw(rendezvous));
                return Err(io::Error::from_raw_os_error(status));
            }
            wait_for(&(*rendezvous).started);
            Ok(Self { handle, thread_pointer: *(*rendezvous).thread_pointer.get(), rendezvous })
        }
    }

    /// Lets the donor exit, and waits for that, so that its cleanup cannot race with simulated threads.
    fn finish(self) {
        // SAFETY: the donor has not been joined yet, and it no longer uses the rendezvous once it has been.
        unsafe {
            libc::sem_post((*self.rendezvous).released.get());
            assert_eq!(pthread_join(self.handle, ptr::null_mut()), 0, "failed to join a donor");
            drop(Box::from_raw(self.rendezvous));
        }
    }
}

/// The main function of a donor.
extern "C" fn lend_storage(rendezvous: *mut c_void) -> *mut c_void {
    // SAFETY: the rendezvous outlives the donor, and the creator reads the thread pointer only after `started`.
    unsafe {
        let rendezvous = &*rendezvous.cast::<Rendezvous>();
        *rendezvous.thread_pointer.get() = thread_pointer();
        libc::sem_post(rendezvous.started.get());
        wait_for(&rendezvous.released);
    }
    ptr::null_mut()
}

fn wait_for(semaphore: &UnsafeCell<libc::sem_t>) {
    // SAFETY: the semaphore is initialized. The call then fails only if a signal interrupts it.
    while unsafe { libc::sem_wait(semaphore.get()) } != 0 {}
}

fn thread_pointer() -> usize {
    let pointer;
    // SAFETY: the ELF ABI stores the thread pointer at this address or in this register.
    unsafe {
        #[cfg(target_arch = "x86_64")]
        asm!("mov {}, fs:[0]", out(reg) pointer, options(nostack, preserves_flags));
        #[cfg(target_arch = "aarch64")]
        asm!("mrs {}, tpidr_el0", out(reg) pointer, options(nostack, preserves_flags));
    }
    pointer
}

/// # Safety
/// `pointer` must belong to a live thread that does not use its storage meanwhile.
#[cfg(target_arch = "x86_64")]
// SAFETY: see above.
unsafe fn set_thread_pointer(pointer: usize) {
    /// The bit of `AT_HWCAP2` that permits `wrfsbase`, which Linux does since 5.9.
    const HWCAP2_FSGSBASE: libc::c_ulong = 2;
    const ARCH_SET_FS: usize = 0x1002;
    // SAFETY: the caller vouches for the pointer. `getauxval` writes `errno` only if the entry is missing.
    unsafe {
        if libc::getauxval(libc::AT_HWCAP2) & HWCAP2_FSGSBASE != 0 {
            asm!("wrfsbase {}", in(reg) pointer, options(nostack, preserves_flags));
        } else {
            asm!(
                "syscall", inout("rax") libc::SYS_arch_prctl => _, in("rdi") ARCH_SET_FS, in("rsi") pointer,
                out("rcx") _, out("r11") _, options(nostack),
            );
        }
    }
}

/// # Safety
/// `pointer` must belong to a live thread that does not use its storage meanwhile.
#[cfg(target_arch = "aarch64")]
// SAFETY: see above.
unsafe fn set_thread_pointer(pointer: usize) {
    // SAFETY: the caller vouches for the pointer.
    unsafe { asm!("msr tpidr_el0, {}", in(reg) pointer, options(nostack, preserves_flags)) };
}
