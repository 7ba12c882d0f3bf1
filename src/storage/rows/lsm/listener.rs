//! Receives RocksDB's events. The crate has no interface for listeners.

use std::ffi::{CStr, c_char, c_void};
use std::sync::Arc;

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, Options};

use super::quota::Quota;
use super::value_log::Syncer;

struct Listener {
    quota: Arc<Quota>,
    syncer: Arc<Syncer>,
}

/// Adds the listener to the options of a database. These must not let it flush on shutdown, because [`on_flush_begin`]
/// may shut it down, and would then wait for itself.
pub(super) fn listen(options: &mut Options, quota: Arc<Quota>, syncer: Arc<Syncer>) {
    // SAFETY: the options own the listener, and the listener owns the box until `release`. RocksDB calls every
    // callback without checking it for null.
    unsafe {
        let listener = ffi::rocksdb_eventlistener_create(
            Box::into_raw(Box::new(Listener { quota, syncer })).cast(),
            Some(release),
            Some(on_flush_begin),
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
}

/// Runs on the flushing thread, after it has chosen its memtables. A listener cannot fail a flush, but RocksDB discards
/// one that ends after its shutdown has begun.
unsafe extern "C" fn on_flush_begin(
    state: *mut c_void,
    db: *mut ffi::rocksdb_t,
    _: *const ffi::rocksdb_flushjobinfo_t,
) {
    // SAFETY: `state` is the listener's box. `db` is valid during this call, for which RocksDB has released its mutex.
    unsafe {
        if (*state.cast::<Listener>()).syncer.sync().is_err() {
            ffi::rocksdb_cancel_all_background_work(db, 0);
        }
    }
}

unsafe extern "C" fn on_background_error(state: *mut c_void, _reason: u32, status: *mut ffi::rocksdb_status_ptr_t) {
    // SAFETY: `state` is the listener's box, and `status` is valid during this call. The text is null or a C string
    // that the caller must free.
    unsafe {
        let (listener, mut text) = (&*state.cast::<Listener>(), std::ptr::null_mut::<c_char>());
        ffi::rocksdb_status_ptr_get_error(status, &raw mut text);
        if !text.is_null() && listener.quota.absorbs(&CStr::from_ptr(text).to_string_lossy()) {
            ffi::rocksdb_reset_status(status);
        }
        ffi::rocksdb_free(text.cast());
    }
}

unsafe extern "C" fn release(state: *mut c_void) {
    // SAFETY: `state` comes from `Box::into_raw`, and the listener is destroyed once.
    drop(unsafe { Box::from_raw(state.cast::<Listener>()) });
}

extern "C" fn ignore<Event>(_: *mut c_void, _: *const Event) {}

extern "C" fn ignore_job<Job>(_: *mut c_void, _: *mut ffi::rocksdb_t, _: *const Job) {}
