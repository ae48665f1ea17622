//! Blocks SIGINT, by which PostgreSQL cancels a statement, from just before a commit until its end. It also keeps background
//! workers, which `pg_hba.conf` does not affect, out of closed databases, and reports `search_path` to poolers.
//!
//! Each process of PostgreSQL has one thread. An error of PostgreSQL jumps over these functions, so they own nothing that must
//! be dropped.

#![no_std]

use core::ffi::{CStr, c_char, c_int, c_long, c_void};
use core::mem::transmute_copy;
use core::ptr::{null, null_mut};

const SIGINT: c_int = 2;
const SIG_BLOCK: c_int = 0;
const SIG_UNBLOCK: c_int = 1;
const FATAL: c_int = 22;

// The values of `XactEvent`.
const COMMIT: c_int = 0;
const ABORT: c_int = 2;
const PREPARE: c_int = 4;
const PRE_COMMIT: c_int = 5;
const PRE_PREPARE: c_int = 7;

type Pointer = *mut c_void;
type SignalSet = [u64; 16];
type Callback = unsafe extern "C" fn(c_int, Pointer);
type ProcessUtility =
    unsafe extern "C" fn(Pointer, Pointer, bool, c_int, Pointer, Pointer, Pointer, Pointer);

#[link(name = "c")]
#[link(name = "dl")]
#[link(name = "pthread")]
unsafe extern "C" {
    fn atoi(text: *const c_char) -> c_int;
    fn dlsym(handle: Pointer, name: *const c_char) -> Pointer;
    fn getenv(name: *const c_char) -> *const c_char;
    fn pthread_atfork(
        prepare: Option<unsafe extern "C" fn()>,
        parent: Pointer,
        child: Pointer,
    ) -> c_int;
    fn puts(text: *const c_char) -> c_int;
    fn raise(signal: c_int) -> c_int;
    fn setenv(name: *const c_char, value: *const c_char, overwrite: c_int) -> c_int;
    fn sigaddset(set: *mut SignalSet, signal: c_int) -> c_int;
    fn sigprocmask(how: c_int, set: *const SignalSet, old: *mut SignalSet) -> c_int;
    fn sigtimedwait(set: *const SignalSet, info: Pointer, timeout: *const [c_long; 2]) -> c_int;
    fn snprintf(text: *mut c_char, size: usize, format: *const c_char, ...) -> c_int;
    fn strchr(text: *const c_char, character: c_int) -> *const c_char;
    fn strstr(text: *const c_char, part: *const c_char) -> *const c_char;
    fn unsetenv(name: *const c_char) -> c_int;
}

/// What the library uses of the server.
#[derive(Clone, Copy)]
struct Server {
    register_callback: unsafe extern "C" fn(Callback, Pointer),
    transaction_id: unsafe extern "C" fn() -> u32,
    command_tag: unsafe extern "C" fn(Pointer) -> c_int,
    tag_name: unsafe extern "C" fn(c_int) -> *const c_char,
    setting: unsafe extern "C" fn(*const c_char, bool, bool) -> *const c_char,
    utility_hook: *mut Option<ProcessUtility>,
    next_utility: ProcessUtility,
    cancel_pending: *mut c_int,
    exit_pending: *const c_int,
    interrupt_pending: *mut c_int,
    active_portal: *const Pointer,
    top_memory_context: *const Pointer,
    background_worker: *const Pointer,
    parallel_worker: *const c_int,
    database: *const u32,
    database_name: unsafe extern "C" fn(u32) -> *const c_char,
    begin_error: unsafe extern "C" fn(c_int, *const c_char) -> bool,
    error_message: unsafe extern "C" fn(*const c_char, ...) -> c_int,
    finish_error: unsafe extern "C" fn(*const c_char, c_int, *const c_char),
}

/// `None` until the callbacks are installed.
static mut SERVER: Option<Server> = None;
static mut IS_BLOCKED: bool = false;

/// `T` must be the pointer type of the symbol.
unsafe fn symbol<T>(name: &CStr) -> Option<T> {
    // SAFETY: a null handle searches the program, and the caller knows the type.
    unsafe {
        let found = dlsym(null_mut(), name.as_ptr());
        (!found.is_null()).then(|| transmute_copy(&found))
    }
}

/// `None` in another program, such as a script that starts the server.
fn find_server() -> Option<Server> {
    // SAFETY: these are the declarations of PostgreSQL 14 to 19.
    unsafe {
        Some(Server {
            register_callback: symbol(c"RegisterXactCallback")?,
            transaction_id: symbol(c"GetTopTransactionIdIfAny")?,
            command_tag: symbol(c"CreateCommandTag")?,
            tag_name: symbol(c"GetCommandTagName")?,
            setting: symbol(c"GetConfigOption")?,
            utility_hook: symbol(c"ProcessUtility_hook")?,
            next_utility: symbol(c"standard_ProcessUtility")?,
            cancel_pending: symbol(c"QueryCancelPending")?,
            exit_pending: symbol(c"ProcDiePending")?,
            interrupt_pending: symbol(c"InterruptPending")?,
            active_portal: symbol(c"ActivePortal")?,
            top_memory_context: symbol(c"TopMemoryContext")?,
            background_worker: symbol(c"MyBgworkerEntry")?,
            parallel_worker: symbol(c"ParallelWorkerNumber")?,
            database: symbol(c"MyDatabaseId")?,
            database_name: symbol(c"get_database_name")?,
            begin_error: symbol(c"errstart")?,
            error_message: symbol(c"errmsg")?,
            finish_error: symbol(c"errfinish")?,
        })
    }
}

#[used]
#[unsafe(link_section = ".init_array")]
static ON_LOAD: unsafe extern "C" fn() = on_load;

/// With `LD_PRELOAD`, this runs before `main`. The server can accept callbacks only later, so that waits for its first child.
unsafe extern "C" fn on_load() {
    if find_server().is_none() {
        return;
    }
    // SAFETY: the strings end with a zero byte, and the library is never unloaded.
    unsafe {
        if !getenv(c"HOWDAH_TRY_LIBRARY".as_ptr()).is_null() {
            puts(c"the library works".as_ptr());
        }
        pthread_atfork(Some(before_fork), null_mut(), null_mut());
    }
}

unsafe extern "C" fn before_fork() {
    // SAFETY: there is one thread, and `getenv` returns a string or null.
    unsafe {
        if !install() {
            return;
        }
        // The library is the first entry. Programs such as `archive_command` get only the others.
        let (name, all) = (c"LD_PRELOAD".as_ptr(), getenv(c"LD_PRELOAD".as_ptr()));
        let space = if all.is_null() { null() } else { strchr(all, b' '.into()) };
        if space.is_null() {
            unsetenv(name)
        } else {
            setenv(name, space.add(1), 1)
        };
    }
}

/// Returns whether this call has installed the callbacks.
unsafe fn install() -> bool {
    // SAFETY: there is one thread, and the server's memory exists before it is used.
    unsafe {
        if { SERVER }.is_some() {
            return false;
        }
        let Some(mut server) = find_server() else { return false };
        if server.top_memory_context.read().is_null() {
            return false;
        }
        if let Some(of_other_library) = server.utility_hook.replace(Some(on_utility)) {
            server.next_utility = of_other_library;
        }
        (server.register_callback)(on_transaction, null_mut());
        SERVER = Some(server);
        report_search_path();
        true
    }
}

/// The beginning of `config_generic` in PostgreSQL 14 to 17.
#[repr(C)]
struct Parameter {
    name: *const c_char,
    context_and_group: [c_int; 2],
    descriptions: [Pointer; 2],
    flags: c_int,
}

/// Lets the server tell its clients the `search_path`, as version 18 does. PgBouncer 1.26 sets the path that a client has asked
/// for at its login only once in a session. Without the report, it does not notice that its own reset has removed that path.
unsafe fn report_search_path() -> Option<()> {
    // SAFETY: these are the declarations of PostgreSQL 14 to 17; later versions return early. Before version 16,
    // `get_guc_variables` has no argument, and ignores it.
    unsafe {
        let flags_of: unsafe extern "C" fn(*const c_char, bool) -> c_int =
            symbol(c"GetConfigOptionFlags")?;
        // This parameter has only the flag for the report, whose value differs between the versions.
        let report = flags_of(c"TimeZone".as_ptr(), true);
        let flags = flags_of(c"search_path".as_ptr(), true);
        if report.count_ones() != 1 || flags & report != 0 {
            return None;
        }
        let list: unsafe extern "C" fn(*mut c_int) -> *const *mut Parameter =
            symbol(c"get_guc_variables")?;
        let count_of: Option<unsafe extern "C" fn() -> c_int> = symbol(c"GetNumConfigOptions");
        let mut count = count_of.map_or(0, |count_of| count_of());
        let all = list(&raw mut count);
        for index in 0..count {
            let parameter = all.offset(index as isize).read();
            if CStr::from_ptr((*parameter).name) == c"search_path" && (*parameter).flags == flags {
                (*parameter).flags |= report;
            }
        }
        Some(())
    }
}

unsafe extern "C" fn on_transaction(event: c_int, _: Pointer) {
    // SAFETY: there is one thread, and the server calls this within a transaction.
    unsafe {
        let Some(server) = SERVER else { return };
        if event == PRE_COMMIT {
            end_worker_of_closed_database(&server);
        }
        match event {
            // A transaction without an id has nothing to wait for.
            PRE_COMMIT if (server.transaction_id)() != 0 => block(&server),
            PRE_PREPARE => block(&server),
            COMMIT | PREPARE => {
                // The death of the postmaster ends the wait, but not the process. The worker of a subscription would then
                // confirm the commit to its publisher.
                if server.exit_pending.read_volatile() != 0 {
                    server.interrupt_pending.write_volatile(1);
                }
                // A procedure continues after its COMMIT, and is canceled then. Otherwise, the statement has succeeded, and an
                // error would tell the client the opposite.
                unblock(server.active_portal.read().is_null());
            }
            ABORT => unblock(true),
            _ => {}
        }
    }
}

/// A worker's first transaction is the one that connects it to its database.
unsafe fn end_worker_of_closed_database(server: &Server) {
    // SAFETY: this runs within a transaction, and the buffer has room for the longest name.
    unsafe {
        // Parallel workers belong to a session that was admitted, such as the one that rebuilds the indexes.
        if server.background_worker.read().is_null() || server.parallel_worker.read() >= 0 {
            return;
        }
        let closed = (server.setting)(c"howdah.closed_databases".as_ptr(), true, false);
        if closed.is_null() || server.database.read() == 0 {
            return;
        }
        let name = (server.database_name)(server.database.read());
        let mut entry = [0; 1024];
        snprintf(entry.as_mut_ptr(), entry.len(), c"/%s/".as_ptr(), name);
        if !strstr(closed, entry.as_ptr()).is_null() && (server.begin_error)(FATAL, null()) {
            let text = c"database \"%s\" is closed until Howdah has rebuilt its indexes";
            (server.error_message)(text.as_ptr(), name);
            (server.finish_error)(c"howdah".as_ptr(), 0, null());
        }
    }
}

/// `COMMIT PREPARED` waits within its statement, before any callback of its own transaction.
#[allow(clippy::too_many_arguments)]
unsafe extern "C" fn on_utility(
    statement: Pointer,
    text: Pointer,
    is_read_only: bool,
    context: c_int,
    parameters: Pointer,
    environment: Pointer,
    receiver: Pointer,
    completion: Pointer,
) {
    // SAFETY: the arguments are passed on as the server has given them, and each tag has a name.
    unsafe {
        let Some(server) = SERVER else { return };
        let name = CStr::from_ptr((server.tag_name)((server.command_tag)(statement)));
        if name == c"COMMIT PREPARED" || name == c"ROLLBACK PREPARED" {
            block(&server);
        }
        (server.next_utility)(
            statement,
            text,
            is_read_only,
            context,
            parameters,
            environment,
            receiver,
            completion,
        );
    }
}

fn only_sigint() -> SignalSet {
    let mut set = [0; 16];
    // SAFETY: the array has the size of `sigset_t`.
    unsafe { sigaddset(&raw mut set, SIGINT) };
    set
}

unsafe fn block(server: &Server) {
    // SAFETY: the handler that writes the flag cannot run after `sigprocmask`.
    unsafe {
        sigprocmask(SIG_BLOCK, &only_sigint(), null_mut());
        IS_BLOCKED = true;
        // A request that has just arrived would end the wait, too. It becomes a pending signal again.
        if server.cancel_pending.read_volatile() != 0 {
            server.cancel_pending.write_volatile(0);
            raise(SIGINT);
        }
    }
}

unsafe fn unblock(discards_request: bool) {
    // SAFETY: there is one thread, and the pointers are valid during the calls.
    unsafe {
        if !IS_BLOCKED {
            return;
        }
        IS_BLOCKED = false;
        let set = only_sigint();
        // One signal can be pending for the thread, and one for the process.
        while discards_request && sigtimedwait(&set, null_mut(), &[0, 0]) == SIGINT {}
        sigprocmask(SIG_UNBLOCK, &set, null_mut());
    }
}

/// The magic block of PostgreSQL 18. Version 14 ends before `abi_extra`, and versions 15 to 17 after it.
#[repr(C)]
pub struct Magic {
    length: c_int,
    version: c_int,
    limits: [c_int; 3],
    float8_by_value: c_int,
    abi_extra: [u8; 32],
    names: [usize; 2],
}

static mut MAGIC: Magic = Magic {
    length: 0,
    version: 0,
    limits: [0; 3],
    float8_by_value: 1,
    abi_extra: *b"PostgreSQL\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
    names: [0; 2],
};

/// A server that is already running loads this as a session library, which must state the server's own limits.
///
/// # Safety
/// Only PostgreSQL calls it.
#[unsafe(no_mangle)]
#[allow(non_snake_case)]
pub unsafe extern "C" fn Pg_magic_func() -> *const Magic {
    // SAFETY: there is one thread, and all versions have these parameters.
    unsafe {
        if let Some(server) = find_server() {
            let number = |name: &CStr| atoi((server.setting)(name.as_ptr(), false, false));
            let version = number(c"server_version_num") / 10_000;
            MAGIC.version = version * 100;
            MAGIC.length = match version {
                ..=14 => 24,
                15..=17 => 56,
                _ => 72,
            };
            let name_bytes = number(c"max_identifier_length") + 1;
            MAGIC.limits = [number(c"max_function_args"), number(c"max_index_keys"), name_bytes];
        }
        &raw const MAGIC
    }
}

/// # Safety
/// Only PostgreSQL calls it.
#[unsafe(no_mangle)]
#[allow(non_snake_case)]
pub unsafe extern "C" fn _PG_init() {
    // SAFETY: the server is running.
    unsafe { install() };
}

#[cfg(not(clippy))]
#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    unsafe extern "C" {
        safe fn abort() -> !;
    }
    abort()
}
