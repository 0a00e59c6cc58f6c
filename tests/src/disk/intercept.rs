//! The macro that puts a test program's own I/O functions in the place of the C library's.

/// Lets a [`Disk`](crate::disk::Disk) simulate power loss and I/O errors. Write it once, at the top level of
/// a test program.
///
/// It defines `fsync`, `msync`, `write`, `read`, `fopen` and their relatives, so the linker binds all Rust, C
/// and C++ code of that program to them, also in shared libraries. Calls on other files go to the kernel. It
/// does nothing except on 64-bit Linux with glibc.
#[macro_export]
macro_rules! intercept_io {
    () => {
        #[cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]
        const _: () = {
            use $crate::disk::calls::{self, libc, libc::c_char, libc::c_void, libc::iovec};
            $crate::intercept_io! {
                @define
                SYS_fsync: fsync(fd: i32) -> i32;
                SYS_fdatasync: fdatasync(fd: i32) -> i32;
                SYS_syncfs: syncfs(fd: i32) -> i32;
                SYS_msync: msync(address: *mut c_void, len: usize, flags: i32) -> i32;
                SYS_ftruncate: ftruncate(fd: i32, len: i64) -> i32;
                SYS_ftruncate: ftruncate64(fd: i32, len: i64) -> i32;
                SYS_write: write(fd: i32, data: *const c_void, len: usize) -> isize;
                SYS_writev: writev(fd: i32, parts: *const iovec, count: i32) -> isize;
                SYS_pwrite64: pwrite(fd: i32, data: *const c_void, len: usize, at: i64) -> isize;
                SYS_pwrite64: pwrite64(fd: i32, data: *const c_void, len: usize, at: i64) -> isize;
                SYS_pwritev: pwritev(fd: i32, parts: *const iovec, count: i32, at: i64) -> isize;
                SYS_pwritev: pwritev64(fd: i32, parts: *const iovec, count: i32, at: i64) -> isize;
                SYS_read: read(fd: i32, data: *mut c_void, len: usize) -> isize;
                SYS_pread64: pread(fd: i32, data: *mut c_void, len: usize, at: i64) -> isize;
                SYS_pread64: pread64(fd: i32, data: *mut c_void, len: usize, at: i64) -> isize;
                SYS_copy_file_range: copy_file_range(
                    from: i32, from_at: *mut i64, to: i32, to_at: *mut i64, len: usize, flags: u32
                ) -> isize;
            }
            $crate::intercept_io!(@fadvise posix_fadvise, posix_fadvise64);
            $crate::intercept_io!(@pwritev2 pwritev2, pwritev64v2);
            $crate::intercept_io!(@stdio fopen(*const c_char) c"fopen", fopen64(*const c_char) c"fopen64", fdopen(i32) c"fdopen");
            #[unsafe(no_mangle)]
            unsafe extern "C" fn sync() {
                let _ = unsafe { calls::call(libc::SYS_sync, &[]) };
            }
        };
    };
    (@define $($number:ident: $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)+) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($argument: $type),*) -> $result {
            calls::to_c(unsafe { calls::call(libc::$number, &[$($argument as i64),*]) }) as $result
        }
    )+};
    (@fadvise $($name:ident),+) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name(fd: i32, at: i64, len: i64, advice: i32) -> i32 {
            unsafe { calls::call(calls::SYS_FADVISE, &[fd.into(), at, len, advice.into()]) }.err().unwrap_or(0)
        }
    )+};
    (@pwritev2 $($name:ident),+) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name(fd: i32, parts: *const iovec, count: i32, at: i64, flags: i32) -> isize {
            let arguments = [fd.into(), parts as i64, count.into(), at, 0, flags.into()];
            calls::to_c(unsafe { calls::call(libc::SYS_pwritev2, &arguments) }) as isize
        }
    )+};
    (@stdio $($name:ident($file:ty) $symbol:literal),+) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name(file: $file, mode: *const c_char) -> *mut libc::FILE {
            unsafe { $crate::disk::stdio::open($symbol, file, mode) }
        }
    )+};
}
