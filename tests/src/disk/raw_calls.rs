//! Learns from seccomp of the I/O that bypasses the functions of [`intercept_io!`](crate::intercept_io).
//!
//! A filter on the thread that uses a disk, which its later threads and processes inherit, passes those system calls
//! to a listener. That simulates the calls of this process, and notes the others for the report.

#![expect(unsafe_code, reason = "seccomp has only a C interface")]

use std::cell::LazyCell;
use std::mem::{offset_of, zeroed};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::{fs, thread};

use libc::{
    BPF_ABS, BPF_JEQ, BPF_JGT, BPF_JMP, BPF_LD, BPF_RET, c_long, seccomp_data, seccomp_notif, sock_filter,
};

use super::attached::device_of;
use super::calls::{ROUTED, Returned, SYS_FADVISE, SystemCall};
use super::notes::Notes;

const WATCHED: [c_long; 13] = [
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pwrite64,
    libc::SYS_pwritev,
    libc::SYS_pwritev2,
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_msync,
    libc::SYS_syncfs,
    libc::SYS_sync,
    SYS_FADVISE,
    libc::SYS_io_uring_enter,
    libc::SYS_io_submit,
];

const ASYNCHRONOUS: &str = "power loss and I/O errors: the disk cannot see the store's io_uring or Linux AIO";
const OTHER_PROCESS: &str =
    "power loss and I/O errors: the disk cannot see the I/O of the store's other processes";

thread_local! {
    /// The notes to which this thread's listener adds.
    static LISTENER: LazyCell<Arc<Mutex<Notes>>> = const { LazyCell::new(start) };
}

/// Does nothing before Linux 5.19, or if the thread has a listener already.
pub(super) fn watch_this_thread() {
    LISTENER.with(|notes| *notes.lock().unwrap_or_else(PoisonError::into_inner) = Notes::current());
}

fn start() -> Arc<Mutex<Notes>> {
    let notes = Arc::<Mutex<Notes>>::default();
    let (sender, receiver) = mpsc::channel();
    // It starts first, so that it does not inherit the filter.
    thread::spawn({
        let notes = notes.clone();
        move || receiver.recv().map(|listener| listen(&listener, &notes))
    });
    drop(install().map(|listener| sender.send(listener)));
    notes
}

fn install() -> Option<OwnedFd> {
    let step = |code: u32, k: u32, skip: usize| sock_filter { code: code as u16, k, jt: skip as u8, jf: 0 };
    let load = |offset: usize| step(BPF_LD | BPF_ABS, offset as u32, 0);
    let skip_if = |value, steps| step(BPF_JMP | BPF_JEQ, value, steps);
    let allow = step(BPF_RET, libc::SECCOMP_RET_ALLOW, 0);
    let low_half = if cfg!(target_endian = "big") { 4 } else { 0 };
    let number = load(offset_of!(seccomp_data, nr));
    let argument = |at: usize| load(offset_of!(seccomp_data, args) + 8 * at + low_half);

    // The output of a child process neither waits for the listener nor depends on it.
    let mut steps = vec![
        number,
        sock_filter { jf: 3, ..skip_if(libc::SYS_write as u32, 0) },
        argument(0),
        step(BPF_JMP | BPF_JGT, libc::STDERR_FILENO as u32, 1),
        allow,
        number,
    ];
    steps.extend(WATCHED.iter().enumerate().map(|(at, number)| skip_if(*number as u32, WATCHED.len() - at)));
    steps.extend([
        allow,
        argument(ROUTED.0),
        skip_if(ROUTED.1, 1),
        step(BPF_RET, libc::SECCOMP_RET_USER_NOTIF, 0),
        allow,
    ]);
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    // Without the second flag, a signal would restart a write that the listener has already made.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    // SAFETY: the program outlives the call, which returns a new descriptor.
    unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize);
        let fd = libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program);
        (0 <= fd).then(|| OwnedFd::from_raw_fd(fd as i32))
    }
}

/// Returns when no thread has the filter any more.
fn listen(listener: &OwnedFd, notes: &Mutex<Notes>) {
    let mut polled = libc::pollfd { fd: listener.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    while polled.revents & libc::POLLHUP == 0 {
        // SAFETY: each call gets a struct of its type, and zeros are valid for all their fields.
        unsafe {
            let mut call: seccomp_notif = zeroed();
            if libc::poll(&raw mut polled, 1, -1) != 1
                || polled.revents & libc::POLLIN == 0
                || libc::ioctl(polled.fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) != 0
            {
                continue;
            }
            let mut response = libc::seccomp_notif_resp { id: call.id, ..zeroed() };
            match handle(&call, notes) {
                Some(Ok(value)) => response.val = value as i64,
                Some(Err(errno)) => response.error = -errno,
                None => response.flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32,
            }
            libc::ioctl(polled.fd, libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response);
        }
    }
}

fn handle(seccomp_notif { pid, data, .. }: &seccomp_notif, notes: &Mutex<Notes>) -> Option<Returned> {
    let unseen = match data.nr.into() {
        libc::SYS_io_uring_enter | libc::SYS_io_submit => ASYNCHRONOUS,
        number if Path::new(&format!("/proc/self/task/{pid}")).exists() => {
            // SAFETY: the thread that has made this call waits for its result.
            return unsafe { SystemCall::new(number, &data.args.map(|value| value as i64)) }.simulate();
        }
        libc::SYS_sync | libc::SYS_msync => OTHER_PROCESS,
        _ => {
            let path = fs::read_link(format!("/proc/{pid}/fd/{}", data.args[0] as i32)).ok()?;
            device_of(&path).map(|_| OTHER_PROCESS)?
        }
    };
    notes.lock().unwrap_or_else(PoisonError::into_inner).lock().unseen = Some(unseen);
    None
}
