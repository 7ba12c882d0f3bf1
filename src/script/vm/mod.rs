//! The Lua interpreter, with budgets and images. All unsafe code of scripts is in this folder.
//!
//! An [`Image`] is the whole memory of a Lua state. Each call begins with a copy of one, and its state is thrown away
//! afterwards. So no call sees a trace of another, and a call can be ended at any point.
//!
//! # Two ways out of a function
//! - An error of Lua is a `longjmp`, which must not pass a Rust frame that owns anything. So [`Lua`] offers only
//!   operations that raise no error. A [`Native`] returns its error, and `enter` raises it.
//! - An [`Abort`] unwinds the stack, through Lua's frames too. No `pcall` sees it. The allocator never fails: it aborts.

#![expect(unsafe_code, reason = "Lua is a C library")]

mod heap;
mod stack;

use std::cell::Cell;
use std::ffi::c_void;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use mlua_sys as ffi;

use super::context::Context;
use super::host::Abort;
use super::invocation::Budget;
use heap::{Heap, Saved};
pub(super) use stack::{GLOBALS, Lua, ORIGINAL, Raise, Returned, Standard, Type, format_number, upvalue};

/// Instructions that are counted at once.
const INSTRUCTIONS_PER_HOOK: i32 = 100;
/// Steps before the first question to the host, and between two. One step may take a second.
const FIRST_POLL_STEPS: u64 = 4000;
const STEPS_PER_POLL: u64 = 150;
/// Steps of one allocation, besides those for its bytes.
const ALLOCATION_STEPS: usize = 8;

/// What Lua's callbacks reach through the allocator's argument.
struct Core {
    heap: Heap,
    steps: Cell<u64>,
    steps_max: Cell<u64>,
    poll_at: Cell<u64>,
    /// The [`Context`] of the call under way.
    context: Cell<*const c_void>,
}

impl Core {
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
        // SAFETY: steps are charged only inside `Vm::guarded`, which borrows the context.
        if let Err(why) = unsafe { &*self.context.get().cast::<Context<'_>>() }.poll() {
            abort(why);
        }
    }
}

/// Ends the call under way.
#[cold]
pub(super) fn abort(why: Abort) -> ! {
    resume_unwind(Box::new(why))
}

type Allocate = unsafe extern "C-unwind" fn(*mut c_void, *mut c_void, usize, usize) -> *mut c_void;

unsafe extern "C-unwind" fn allocate(core: *mut c_void, old: *mut c_void, had: usize, bytes: usize) -> *mut c_void {
    // SAFETY: Lua passes what `Vm::prepare` gave it, and its own blocks with their sizes.
    unsafe {
        let core = &*core.cast::<Core>();
        let new = core.heap.resize(old.cast(), had, bytes).unwrap_or_else(|| abort(Abort::Memory));
        core.charge(ALLOCATION_STEPS + bytes / 16);
        new.cast()
    }
}

unsafe extern "C-unwind" fn count(state: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua calls the hook with a running state.
    unsafe { Lua::of(state).charge(ffi::lua_gethookcount(state) as usize) };
}

/// An interpreter that runs one call at a time.
pub(super) struct Vm {
    /// Images hold its address.
    core: std::rc::Rc<Core>,
}

// SAFETY: nothing else refers to the core between calls, and Lua keeps nothing of a thread.
unsafe impl Send for Vm {}

/// A Lua state that is ready for a call.
pub(super) struct Image {
    saved: Saved,
    state: *mut ffi::lua_State,
}

// SAFETY: its addresses are used only by the interpreter that made it.
unsafe impl Send for Image {}

impl Image {
    pub(super) fn bytes(&self) -> usize {
        self.saved.bytes.len()
    }
}

impl Vm {
    pub(super) fn new() -> io::Result<Self> {
        let (steps, steps_max, poll_at, context) = Default::default();
        Ok(Self { core: Core { heap: Heap::new()?, steps, steps_max, poll_at, context }.into() })
    }

    /// Makes an image of an empty state after `work`.
    pub(super) fn prepare<T>(
        &mut self,
        context: &Context<'_>,
        budget: Budget,
        work: impl FnOnce(Lua<'_>) -> T,
    ) -> Result<(Image, T), Abort> {
        self.core.heap.clear();
        self.guarded(context, budget, |core| {
            // SAFETY: only C calls the allocator, and C lets it unwind. The core outlives the state.
            let (state, lua) = unsafe {
                let allocate = std::mem::transmute::<Allocate, ffi::lua_Alloc>(allocate);
                let state = ffi::lua_newstate(allocate, std::ptr::from_ref(core).cast_mut().cast());
                ffi::lua_sethook(state, Some(count), ffi::LUA_MASKCOUNT, INSTRUCTIONS_PER_HOOK);
                (state, Lua::of(state))
            };
            let result = work(lua);
            (Image { saved: core.heap.save(), state }, result)
        })
    }

    /// Does `work` on a copy of an image of this interpreter.
    pub(super) fn run<T>(
        &mut self,
        image: &Image,
        context: &Context<'_>,
        budget: Budget,
        work: impl FnOnce(Lua<'_>) -> T,
    ) -> Result<T, Abort> {
        self.core.heap.restore(&image.saved);
        // SAFETY: the heap is as it was when the state was saved.
        self.guarded(context, budget, |_| work(unsafe { Lua::of(image.state) }))
    }

    fn guarded<T>(&self, context: &Context<'_>, budget: Budget, work: impl FnOnce(&Core) -> T) -> Result<T, Abort> {
        let core = &*self.core;
        core.heap.allow(budget.memory_bytes);
        core.steps.set(0);
        core.steps_max.set(budget.steps);
        core.poll_at.set(FIRST_POLL_STEPS.min(budget.steps));
        core.context.set(std::ptr::from_ref(context).cast());
        let result = catch_unwind(AssertUnwindSafe(|| work(core)));
        core.heap.release();
        result.map_err(|payload| *payload.downcast::<Abort>().unwrap_or_else(|panic| resume_unwind(panic)))
    }
}
