//! The macro that puts a test program's own I/O functions in the place of the C library's.

/// Lets a [`Disk`](crate::disk::Disk) simulate power loss and I/O errors. Write it once, at the top level of a
/// test program.
///
/// It defines `fsync`, `fdatasync`, `write`, `read` and their variants, so the linker binds all Rust, C and C++
/// code of that program to them, also in shared libraries. Calls on other files go to the kernel. It does
/// nothing except on 64-bit Linux with glibc.
#[macro_export]
macro_rules! intercept_io {
    () => {
        #[cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]
        const _: () = {
            use $crate::disk::calls::{self, libc};
            $crate::intercept_io!(@fsync fsync SYS_fsync, fdatasync SYS_fdatasync);
            $crate::intercept_io!(@write write SYS_write, writev SYS_writev);
            $crate::intercept_io!(@pwrite pwrite SYS_pwrite64, pwrite64 SYS_pwrite64);
            $crate::intercept_io!(@pwrite pwritev SYS_pwritev, pwritev64 SYS_pwritev);
            $crate::intercept_io!(@pread pread, pread64);

            #[unsafe(no_mangle)]
            unsafe extern "C" fn read(fd: i32, data: *mut libc::c_void, len: usize) -> isize {
                calls::read(fd, || unsafe { libc::syscall(libc::SYS_read, fd, data, len) }) as isize
            }

            #[unsafe(no_mangle)]
            unsafe extern "C" fn copy_file_range(
                from: i32,
                from_at: *mut i64,
                to: i32,
                to_at: *mut i64,
                len: usize,
                flags: u32,
            ) -> isize {
                let len = len.min(calls::COPY_BYTES_MAX);
                calls::write(to, unsafe { to_at.as_ref() }.copied(), || unsafe {
                    libc::syscall(libc::SYS_copy_file_range, from, from_at, to, to_at, len, flags)
                }) as isize
            }
        };
    };
    (@fsync $($name:ident $number:ident),+) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name(fd: i32) -> i32 {
            calls::fsync(fd, || unsafe { libc::syscall(libc::$number, fd) }) as i32
        }
    )+};
    (@write $($name:ident $number:ident),+) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name(fd: i32, data: *const libc::c_void, len: $crate::intercept_io!(@len $number)) -> isize {
            calls::write(fd, None, || unsafe { libc::syscall(libc::$number, fd, data, len as usize) }) as isize
        }
    )+};
    (@pwrite $($name:ident $number:ident),+) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name(
            fd: i32,
            data: *const libc::c_void,
            len: $crate::intercept_io!(@len $number),
            at: i64,
        ) -> isize {
            let call = || unsafe { libc::syscall(libc::$number, fd, data, len as usize, at, 0_i64) };
            calls::write(fd, Some(at), call) as isize
        }
    )+};
    (@pread $($name:ident),+) => {$(
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name(fd: i32, data: *mut libc::c_void, len: usize, at: i64) -> isize {
            calls::read(fd, || unsafe { libc::syscall(libc::SYS_pread64, fd, data, len, at) }) as isize
        }
    )+};
    (@len SYS_writev) => { i32 };
    (@len SYS_pwritev) => { i32 };
    (@len $other:ident) => { usize };
}
