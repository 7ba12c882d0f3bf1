//! The Lua interpreter, with budgets and images. This folder contains all of the unsafe code for scripts.
//!
//! An [`Image`] is a copy of the entire memory of a Lua state. Each call starts from an image, and its state is
//! discarded afterwards. So calls cannot affect each other, and a call can be aborted at any point.
//!
//! # Errors and aborts
//! - A Lua error is a `longjmp`, which must not skip a Rust frame that owns anything. So [`Lua`] only offers operations
//!   that cannot raise an error. A [`Native`] returns its error, and `enter` raises it.
//! - An [`Abort`] unwinds the stack, including Lua's frames, and `pcall` cannot catch it. The allocator aborts instead
//!   of returning null.

#![expect(unsafe_code, reason = "Lua is a C library")]

mod heap;
mod layout;
mod pins;
mod region;
mod stack;
mod strings;

use std::cell::Cell;
use std::ffi::c_void;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use mlua_sys as ffi;

use super::context::Context;
use super::host::Abort;
use super::invocation::Budget;
use crate::level::Level;
use heap::{Heap, Saved};
use layout::{Global, global_of};
pub(super) use stack::{GLOBALS, Lua, Native, ORIGINAL, Raise, Returned, Standard, Type, format_number, upvalue};

const INSTRUCTIONS_PER_HOOK: i32 = 100;
/// Steps before the first poll of the host, and between polls. Polls are frequent, as a slow step can take a second.
const FIRST_POLL_STEPS: u64 = 4000;
const STEPS_PER_POLL: u64 = 150;
/// The fixed cost of an allocation, in addition to the cost per byte.
const ALLOCATION_STEPS: usize = 8;

/// Even near the memory limit, `pace_collector` waits for memory use to grow by 1/`COLLECTION_GAP_DIVISOR`.
const COLLECTION_GAP_DIVISOR: usize = 32;

/// A version of the interpreter's observable behavior. The feature level of a log entry selects the edition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Edition {
    /// Up to level 4: Lua's own string hash and incremental collector. Free blocks are reused only within a size class.
    #[default]
    First,
    /// From level 5 on: strings are hashed in full, collections run to completion, and free blocks are split and
    /// merged. The libraries behave as in Redis 8.
    Second,
}

impl Edition {
    pub(super) fn of(level: Level) -> Self {
        if level >= Level::INTEGRITY { Self::Second } else { Self::First }
    }
}

/// The state that Lua's callbacks access through the allocator's user data pointer.
struct Core {
    heap: Heap,
    steps: Cell<u64>,
    steps_max: Cell<u64>,
    poll_at: Cell<u64>,
    /// The [`Context`] of the current call.
    context: Cell<*const c_void>,
    edition: Cell<Edition>,
    /// The Lua state whose collections `pace_collector` schedules. Null in `Vm::prepare` and in `Edition::First`.
    paced: Cell<*mut Global>,
    /// The collector's threshold as `pace_collector` last left it. A different value means that Lua has set a new one.
    threshold_bytes: Cell<usize>,
    pins: Cell<pins::Pins>,
}

impl Core {
    #[inline]
    fn context(&self) -> &Context<'_> {
        // SAFETY: Lua runs only inside `Vm::guarded`, which borrows the context.
        unsafe { &*self.context.get().cast() }
    }

    fn admit_heap(&self, bytes: usize) -> Result<(), Abort> {
        self.context().claim.reserve_heap(bytes, &mut || self.context().poll())
    }

    /// Schedules the next collection early if the memory limit would be reached first. By default Lua waits until its
    /// memory has doubled, and Lua 5.1 cannot collect inside an allocation.
    #[inline]
    fn pace_collector(&self) {
        // SAFETY: the state belongs to the current call, and Lua does not run while the reference exists.
        let Some(global) = (unsafe { self.paced.get().as_mut() }) else { return };
        if global.threshold_bytes == self.threshold_bytes.get() {
            return;
        }
        let live_bytes = global.total_bytes;
        let latest_bytes = live_bytes + (self.heap.room_bytes() / 2).max(live_bytes / COLLECTION_GAP_DIVISOR);
        let is_early = latest_bytes < global.threshold_bytes;
        global.threshold_bytes = global.threshold_bytes.min(latest_bytes);
        self.threshold_bytes.set(global.threshold_bytes);
        if is_early {
            // Charge for the extra collection. Allocation costs only cover collections at the normal pace.
            self.charge(live_bytes / 16);
        }
    }

    /// Returns whether to collect garbage before allocating a block of this size.
    #[inline]
    fn lacks_room_for(&self, bytes: usize) -> bool {
        bytes >= region::UNIT_BYTES / 16 && !self.paced.get().is_null() && bytes > self.heap.room_bytes() / 2
    }

    #[inline]
    fn charge(&self, steps: usize) {
        self.steps.set(self.steps.get().saturating_add(steps as u64));
        if self.steps.get() > self.poll_at.get() {
            self.poll();
        }
    }

    #[cold]
    fn poll(&self) {
        if self.steps.get() > self.steps_max.get() {
            abort(Abort::Steps);
        }
        self.poll_at.set(self.steps.get().saturating_add(STEPS_PER_POLL).min(self.steps_max.get()));
        if let Err(why) = self.context().poll() {
            abort(why);
        }
    }
}

/// Aborts the current call by unwinding.
#[cold]
pub(super) fn abort(why: Abort) -> ! {
    resume_unwind(Box::new(why))
}

type Allocate = unsafe extern "C-unwind" fn(*mut c_void, *mut c_void, usize, usize) -> *mut c_void;

unsafe extern "C-unwind" fn allocate(core: *mut c_void, old: *mut c_void, had: usize, bytes: usize) -> *mut c_void {
    // SAFETY: Lua passes the `Core` pointer from `Vm::prepare`, and its own blocks with their sizes.
    unsafe {
        let core = &*core.cast::<Core>();
        core.pace_collector();
        let new = core.heap.resize((old.cast(), had), bytes, &|bytes| core.admit_heap(bytes));
        let new = new.unwrap_or_else(|why| abort(why));
        core.charge(ALLOCATION_STEPS + bytes / 16 + core.heap.take_steps());
        new.cast()
    }
}

unsafe extern "C-unwind" fn count(state: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua calls the hook with a running state.
    unsafe { Lua::of(state).charge(ffi::lua_gethookcount(state) as usize) };
}

pub(super) struct Vm {
    /// Its address must stay fixed, because images contain it.
    core: std::rc::Rc<Core>,
}

// SAFETY: nothing else refers to the core between calls, and Lua keeps no thread-local state.
unsafe impl Send for Vm {}

/// A Lua state that is ready for a call.
pub(super) struct Image {
    saved: Saved,
    state: *mut ffi::lua_State,
    edition: Edition,
}

// SAFETY: the image's pointers are only used by the interpreter that created it.
unsafe impl Send for Image {}

impl Image {
    pub(super) fn bytes(&self) -> usize {
        self.saved.bytes.len()
    }
}

impl Vm {
    pub(super) fn new() -> io::Result<Self> {
        let (steps, steps_max, poll_at, context, edition, paced, threshold_bytes, pins) = Default::default();
        let core =
            Core { heap: Heap::new()?, steps, steps_max, poll_at, context, edition, paced, threshold_bytes, pins };
        Ok(Self { core: core.into() })
    }

    /// Runs `work` on a new Lua state and saves the result as an image. The image does not depend on the budget.
    pub(super) fn prepare<T>(
        &mut self,
        context: &Context<'_>,
        (budget, edition): (Budget, Edition),
        work: impl FnOnce(Lua<'_>) -> T,
    ) -> Result<(Image, T), Abort> {
        self.guarded(context, (budget, edition), |core| {
            core.heap.clear(budget.memory_bytes);
            // SAFETY: only C code calls the allocator, and unwinding through that code is allowed. The core outlives
            // the state.
            let (state, lua) = unsafe {
                let allocate = std::mem::transmute::<Allocate, ffi::lua_Alloc>(allocate);
                let state = ffi::lua_newstate(allocate, std::ptr::from_ref(core).cast_mut().cast());
                ffi::lua_sethook(state, Some(count), ffi::LUA_MASKCOUNT, INSTRUCTIONS_PER_HOOK);
                (state, Lua::of(state))
            };
            let result = work(lua);
            (Image { saved: core.heap.save(), state, edition }, result)
        })
    }

    /// Restores an image, which this interpreter must have created, and runs `work` on it.
    pub(super) fn run<T>(
        &mut self,
        image: &Image,
        context: &Context<'_>,
        budget: Budget,
        work: impl FnOnce(Lua<'_>) -> T,
    ) -> Result<T, Abort> {
        self.guarded(context, (budget, image.edition), |core| {
            let (is_second, admit) = (image.edition == Edition::Second, |bytes| core.admit_heap(bytes));
            core.heap.restore(&image.saved, budget.memory_bytes, is_second, &admit).unwrap_or_else(|why| abort(why));
            // SAFETY: the heap has been restored to its contents when the state was saved.
            work(unsafe {
                if is_second {
                    // Make each collection run to completion (0 means no limit). An incremental step does a fixed
                    // amount of work, and would fall behind large allocations.
                    ffi::lua_gc(image.state, ffi::LUA_GCSETSTEPMUL, 0);
                    core.paced.set(global_of(image.state));
                }
                Lua::of(image.state)
            })
        })
    }

    fn guarded<T>(
        &self,
        context: &Context<'_>,
        (budget, edition): (Budget, Edition),
        work: impl FnOnce(&Core) -> T,
    ) -> Result<T, Abort> {
        let core = &*self.core;
        core.edition.set(edition);
        core.paced.set(std::ptr::null_mut());
        core.threshold_bytes.set(0);
        core.pins.take();
        core.steps.set(0);
        core.steps_max.set(budget.steps);
        core.poll_at.set(FIRST_POLL_STEPS.min(budget.steps));
        core.context.set(std::ptr::from_ref(context).cast());
        let result = catch_unwind(AssertUnwindSafe(|| work(core)));
        core.heap.release();
        result.map_err(|payload| *payload.downcast::<Abort>().unwrap_or_else(|panic| resume_unwind(panic)))
    }
}
