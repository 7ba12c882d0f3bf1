//! Keeps RocksDB running when a flush or a compaction exceeds a disk quota.
//!
//! RocksDB resumes by itself after `ENOSPC`. It takes `EDQUOT` for fatal, and then refuses all writes until it is
//! reopened, which would lose the memtables. An event listener may clear a background error, but the crate has no
//! interface for listeners.
//!
//! After a cleared error, RocksDB retries a compaction by itself. It retries a flush only on request.

use std::ffi::{CStr, c_char, c_void};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, Options};

use crate::storage::error::QUOTA_EXCEEDED;

#[derive(Default)]
pub(super) struct Quota {
    is_exceeded: AtomicBool,
    is_closing: AtomicBool,
}

impl Quota {
    /// Adds the listener to the options of a database.
    pub(super) fn listen(options: &mut Options) -> Arc<Self> {
        let quota = Arc::<Self>::default();
        // SAFETY: the options own the listener, and the listener owns one count of the `Arc` until `release`. RocksDB
        // calls every callback without checking it for null.
        unsafe {
            let listener = ffi::rocksdb_eventlistener_create(
                Arc::into_raw(Arc::clone(&quota)).cast_mut().cast(),
                Some(release),
                Some(ignore_job),
                Some(ignore_job),
                Some(ignore_job),
                Some(ignore_job),
                Some(ignore),
                Some(ignore),
                Some(ignore_job),
                Some(on_background_error),
                Some(ignore),
                Some(ignore),
            );
            ffi::rocksdb_options_add_eventlistener(options.as_raw_ptr(), listener);
        }
        quota
    }

    /// Returns whether background work has failed at the quota since the last [`Self::clear`].
    pub(super) fn is_exceeded(&self) -> bool {
        self.is_exceeded.load(SeqCst)
    }

    pub(super) fn clear(&self) {
        self.is_exceeded.store(false, SeqCst);
    }

    /// Lets later errors stand. Closing a database waits for a last flush, or for its error.
    pub(super) fn close(&self) {
        self.is_closing.store(true, SeqCst);
    }
}

unsafe extern "C" fn on_background_error(state: *mut c_void, _reason: u32, status: *mut ffi::rocksdb_status_ptr_t) {
    // SAFETY: `state` is the listener's `Arc`, and `status` is valid during this call. The text is null or a C string
    // that the caller must free.
    unsafe {
        let (quota, mut text) = (&*state.cast::<Quota>(), std::ptr::null_mut::<c_char>());
        ffi::rocksdb_status_ptr_get_error(status, &raw mut text);
        if !text.is_null()
            && CStr::from_ptr(text).to_string_lossy().contains(QUOTA_EXCEEDED)
            && !quota.is_closing.load(SeqCst)
        {
            quota.is_exceeded.store(true, SeqCst);
            ffi::rocksdb_reset_status(status);
        }
        ffi::rocksdb_free(text.cast());
    }
}

unsafe extern "C" fn release(state: *mut c_void) {
    // SAFETY: `state` comes from `Arc::into_raw`, and the listener is destroyed once.
    drop(unsafe { Arc::from_raw(state.cast::<Quota>().cast_const()) });
}

extern "C" fn ignore<Event>(_: *mut c_void, _: *const Event) {}

extern "C" fn ignore_job<Job>(_: *mut c_void, _: *mut ffi::rocksdb_t, _: *const Job) {}
