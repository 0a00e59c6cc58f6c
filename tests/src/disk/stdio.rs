//! Routes the writes of C's stdio to their device. Inside glibc, they bypass the intercepted `write`.

#![expect(unsafe_code, reason = "stdio has only a C interface")]

use std::ffi::{CStr, c_char, c_void};
use std::mem::transmute_copy;

use libc::FILE;

use super::calls::{call, to_c};
use super::target::Target;

/// glibc's `cookie_io_functions_t`.
#[repr(C)]
struct Functions {
    read: unsafe extern "C" fn(*mut FILE, *mut c_char, usize) -> isize,
    write: unsafe extern "C" fn(*mut FILE, *const c_char, usize) -> isize,
    seek: unsafe extern "C" fn(*mut FILE, *mut libc::off_t, i32) -> i32,
    close: unsafe extern "C" fn(*mut FILE) -> i32,
}

/// The start of glibc's `FILE`, which is part of its binary interface.
#[repr(C)]
struct Stream {
    _flags: i32,
    _pointers: [*mut c_void; 13],
    fileno: i32,
}

unsafe extern "C" {
    fn fopencookie(cookie: *mut FILE, mode: *const c_char, functions: Functions) -> *mut FILE;
}

/// Calls glibc's function `name`. A stream that can write to a disk is wrapped in one that makes the routed
/// calls.
///
/// # Safety
///
/// That function must open a stream, and take these arguments.
pub unsafe fn open<T>(name: &CStr, file: T, mode: *const c_char) -> *mut FILE {
    // SAFETY: the caller's promise. The wrapper owns `inner`, which is used only for its descriptor.
    unsafe {
        let open: unsafe extern "C" fn(T, *const c_char) -> *mut FILE =
            transmute_copy(&libc::dlsym(libc::RTLD_NEXT, name.as_ptr()));
        let inner = open(file, mode);
        let target = if inner.is_null() { None } else { Target::of(libc::fileno(inner).into()) };
        let is_writable = |target: &Target| target.flags() & libc::O_ACCMODE != libc::O_RDONLY;
        let Some(target) = target.filter(|target| is_writable(target) && target.device().is_some()) else {
            return inner;
        };
        let mode = if target.flags() & libc::O_APPEND == 0 { c"r+" } else { c"a+" };
        let outer = fopencookie(inner, mode.as_ptr(), Functions { read, write, seek, close: libc::fclose });
        // The store needs `fileno` for its fsync.
        outer.cast::<Stream>().as_mut().expect("out of memory").fileno = libc::fileno(inner);
        outer
    }
}

unsafe extern "C" fn read(inner: *mut FILE, data: *mut c_char, len: usize) -> isize {
    // SAFETY: glibc passes an open stream, and a buffer of that length.
    to_c(unsafe { call(libc::SYS_read, &[libc::fileno(inner).into(), data as i64, len as i64]) }) as isize
}

/// As glibc does, it continues a short write, and returns less than `len` only after an error.
unsafe extern "C" fn write(inner: *mut FILE, data: *const c_char, len: usize) -> isize {
    let (mut done, len) = (0, len as i64);
    while done < len {
        // SAFETY: as in `read`.
        match to_c(unsafe {
            call(libc::SYS_write, &[libc::fileno(inner).into(), data as i64 + done, len - done])
        }) {
            ..=0 => break,
            bytes => done += bytes,
        }
    }
    done as isize
}

unsafe extern "C" fn seek(inner: *mut FILE, offset: *mut libc::off_t, whence: i32) -> i32 {
    // SAFETY: glibc passes an open stream, and a valid offset.
    unsafe {
        *offset = libc::lseek(libc::fileno(inner), *offset, whence);
        if *offset < 0 { -1 } else { 0 }
    }
}
